//! Crashes the agent (by dropping its future) or the server (by killing it) in the middle of an operation.
//! A retry must finish the operation, or a rollback must undo it, without losing an acknowledged commit.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use ha::{Lsn, Names, Position, Timeline};
use postgres::command::rewind::{RewindError, is_dirty, rewind};
use postgres::files::durable_file::DurableFile;
use postgres::replication::conflicts::Suspects::AllSessions;
use postgres::server::{Observation, StartCommand, remove_stale_files};
use postgres::steps::{self, StepKind};
use postgres::wal::timeline_history::{History, file_name, planted_files};
use postgres::{failover::seal, failover::standby_mode, settings::reload, wal::diverged_wal};

use crate::common::{
    COPY_TIMEOUT, INSERT, PgLab, PgMember, TIMEOUT, copy_below, each_major, promote, wait_until_unused,
};

/// Drops `work` after it has suspended `waits` times, and then returns `None`. Each suspension counts as one
/// step. For example, `work` suspends to wait for an SQL answer, a flush or a line of a program's output.
async fn cut_short<T>(work: impl Future<Output = T>, waits: usize) -> Option<T> {
    let mut work = pin!(work);
    let mut left = waits;
    poll_fn(move |context| {
        if left == 0 {
            return Poll::Ready(None);
        }
        left -= 1;
        match work.as_mut().poll(context) {
            Poll::Ready(value) => Poll::Ready(Some(value)),
            Poll::Pending if left == 0 => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    })
    .await
}

/// Runs `cut_short` in its own runtime. Dropping the runtime waits for background work such as an fsync, so
/// that no such work can interfere with the next attempt.
fn crash_after<T>(work: impl Future<Output = T>, waits: usize) -> Option<T> {
    tokio::task::block_in_place(|| {
        let agent = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        agent.block_on(cut_short(work, waits))
    })
}

/// If this variable is set, tests crash after every step, not only after a sample of the steps.
/// `cargo xtask test postgres @every-step` sets it, for the tests with `_after_any_step` in their names.
const EVERY_STEP: &str = "MATRIARCH_EVERY_STEP";

/// The most steps that one operation may take. On a busy disk, waiting for a promotion takes many polls.
const MAX_STEPS: usize = 5000;

/// Yields, for each attempt, the number of steps to run before the crash. The number grows ever faster,
/// because an operation's late steps only repeat one loop. With [`EVERY_STEP`], it always grows by one.
struct CrashPoints {
    next: usize,
    every: bool,
}

impl CrashPoints {
    fn new() -> Self {
        Self { next: 0, every: std::env::var_os(EVERY_STEP).is_some() }
    }

    /// The step count for the next attempt. `None` if `done`, which means that the last attempt finished.
    fn after(&mut self, done: bool) -> Option<usize> {
        if done {
            return None;
        }
        let now = self.next;
        assert!(now < MAX_STEPS, "the work is never done");
        self.next += if self.every { 1 } else { 1 + now / 4 };
        Some(now)
    }
}

each_major!(a_seal_that_died_after_any_step_is_finished_by_the_next, async |lab| {
    let (one, mut two) = PgMember::synchronous_pair(&lab).await;
    let client = one.client().await;
    client.batch_execute("CREATE TABLE public.t (x int)").await.unwrap();
    let (mut crash_points, mut done, mut rounds) = (CrashPoints::new(), false, 0);
    while let Some(steps) = crash_points.after(done) {
        rounds += 1;
        client.batch_execute(INSERT).await.unwrap();
        let acknowledged = one.flushed().await;
        let session = two.session().await;
        let work = seal::stop_receiving(&two.layout, &session, &two.settings, AllSessions, TIMEOUT);
        let stopped = crash_after(work, steps).is_some();
        drop(session);
        if rounds % 2 == 0 {
            // Crash the server, too. The seal may already be in effect, so restart without an upstream.
            two.kill().await;
            two.start_standby(None).await;
        }
        let session = two.session().await;
        seal::stop_receiving(&two.layout, &session, &two.settings, AllSessions, TIMEOUT).await.unwrap();
        two.settings.protocol.upstream = None;
        let reader = two.reader().await;
        let mut connection =
            postgres::server::replication_connection::ReplicationConnection::new(&two.layout);
        let work = seal::find_end_of_wal(
            &two.layout,
            &session,
            &mut connection,
            &reader,
            "pg",
            AllSessions,
            TIMEOUT,
        );
        let cut = crash_after(work, steps);
        done = stopped && cut.is_some();
        let end = two.find_end_of_wal().await;
        assert!(end.lsn >= acknowledged, "after {steps} steps: {end} < {acknowledged}");
        assert!(cut.is_none_or(|early| early.unwrap() == end));
        assert!(seal::has_no_walreceiver(&two.layout, &session, "pg").await.unwrap());
        assert_eq!(two.count("t").await, rounds);
        two.follow(&one).await;
        two.wait_streaming().await;
    }
    println!("a seal died after {rounds} different steps");
    assert!(rounds > 3, "nothing was ever cut short");
});

each_major!(a_seal_that_died_after_any_step_is_undone_by_following_again, async |lab| {
    let (one, two) = PgMember::synchronous_pair(&lab).await;
    one.commit("CREATE TABLE public.t (x int)").await;
    let (mut crash_points, mut done) = (CrashPoints::new(), false);
    while let Some(steps) = crash_points.after(done) {
        let session = two.session().await;
        done = crash_after(
            seal::stop_receiving(&two.layout, &session, &two.settings, AllSessions, TIMEOUT),
            steps,
        )
        .is_some();
        drop(session);
        let session = two.session().await;
        standby_mode::follow_upstream(&two.layout, &session, &two.settings, TIMEOUT).await.unwrap();
        let client = one.client().await;
        let insert = client.batch_execute(INSERT);
        tokio::time::timeout(TIMEOUT, insert).await.expect("acknowledged again").unwrap();
        two.wait_replayed(one.flushed().await).await;
    }
});

/// Writes ("plants") history files for the timelines below `target`, so that a promotion chooses `target`.
/// Stores the list of planted timelines before writing the files.
fn plant_files(member: &PgMember, end: Position, target: Timeline) {
    let wal = member.layout.wal();
    let planned = planted_files::plan(&wal, end.timeline, target).unwrap();
    planted_list(member).store(&planned).unwrap();
    planted_files::write(&wal, end, &planned).unwrap();
}

/// Stands in for the member's promise, which lists the planted timelines.
fn planted_list(member: &PgMember) -> DurableFile<Vec<Timeline>> {
    DurableFile::new(member.layout.state_directory().join("planted.json"))
}

/// Restarts a crashed member as a standby, and returns the end of its WAL. If the promotion to `target` did
/// not complete, the planted history files are removed first, as the protocol requires.
async fn start_again(member: &mut PgMember, target: Timeline) -> Position {
    if member.control().await.reached() != target {
        let planted = planted_list(member).load().unwrap().unwrap_or_default();
        planted_files::remove(&member.layout.wal(), &planted).unwrap();
    }
    member.start_standby(None).await;
    assert!(matches!(member.observe().await, Observation::Standby(_)), "it restarted as a primary");
    member.find_end_of_wal().await
}

thread_local! {
    /// The number of file changes left until this thread's simulated crash.
    static FILES_LEFT: Cell<Option<usize>> = const { Cell::new(None) };
}

/// The panic payload of a simulated crash.
struct SimulatedCrash;

/// Runs `work` and crashes it after `files` durable file changes. Returns `None` if it crashed.
fn crash_after_files<T>(files: usize, work: impl FnOnce() -> T) -> Option<T> {
    steps::set_watcher(|kind, _| {
        let Some(left) = FILES_LEFT.get().filter(|_| kind == StepKind::File) else { return };
        FILES_LEFT.set(Some(left - 1).filter(|left| *left > 0));
        if left == 1 {
            resume_unwind(Box::new(SimulatedCrash));
        }
    });
    FILES_LEFT.set(Some(files));
    let done = catch_unwind(AssertUnwindSafe(work));
    FILES_LEFT.set(None);
    done.map_err(|cause| {
        if !cause.is::<SimulatedCrash>() {
            resume_unwind(cause)
        }
    })
    .ok()
}

each_major!(a_planting_that_died_after_any_file_is_undone, async |lab| {
    let (mut one, mut two) = PgMember::pair(&lab).await;
    // Make the WAL end in the middle of a segment. Planting then also writes a copy of that segment.
    one.make_table().await;
    two.wait_replayed(one.flushed().await).await;
    let end = two.seal().await;
    one.kill().await;
    let target = Timeline(6);
    let segment = two.control().await.segment.file_name(Timeline(5), end.lsn);
    for files in 1..=6 {
        let wal = two.layout.wal();
        let planned = planted_files::plan(&wal, end.timeline, target).unwrap();
        assert_eq!(planned.len(), 4, "an earlier one is left: {planned:?}");
        planted_list(&two).store(&planned).unwrap();
        let done = crash_after_files(files, || planted_files::write(&wal, end, &planned).unwrap()).is_some();
        assert_eq!(done, files == 6, "a segment and four histories");
        // The segment is written first, then the history files from the highest timeline down.
        let there = planned.iter().filter(|planted| wal.join(file_name(**planted)).exists());
        assert!(wal.join(&segment).exists());
        assert!(there.eq(planned.iter().skip(5_usize.saturating_sub(files))), "after {files} files");
        two.kill().await;
        assert_eq!(start_again(&mut two, target).await, end, "after {files} files");
    }
    plant_files(&two, end, target);
    two.promote(target).await;
});

each_major!(a_promotion_that_died_after_any_step_is_retried_on_a_new_timeline, async |lab| {
    let (mut one, mut two) = PgMember::synchronous_pair(&lab).await;
    one.commit("CREATE TABLE public.t AS SELECT 1 AS x").await;
    let mut end = two.seal().await;
    one.kill().await;
    let mut target = Timeline(3);
    let (mut crash_points, mut done) = (CrashPoints::new(), false);
    while let Some(steps) = crash_points.after(done) {
        plant_files(&two, end, target);
        two.settings.protocol.names = Names::Placeholder;
        two.settings.write_protocol(&two.layout).await.unwrap();
        let session = two.session().await;
        let work = promote(&session, target);
        done = crash_after(work, steps).is_some();
        two.kill().await;
        let again = start_again(&mut two, target).await;
        assert!(again >= end, "{again} lost what was at {end}");
        assert!(again.timeline == end.timeline || again.timeline == target, "{again}");
        assert!(!done || again.timeline == target, "a promotion that was reported is gone: {again}");
        end = again;
        // A timeline is never tried twice, so the next promotion gets a higher target (P24).
        target = Timeline(target.0 + 3);
    }
    plant_files(&two, end, target);
    let session = two.session().await;
    reload::reload(&two.layout, &session, TIMEOUT).await.unwrap();
    let promoted = promote(&session, target).await.unwrap();
    assert!(promoted.first_record > end.lsn);
    assert_eq!(two.count("t").await, 1);
    let history = History::load(&two.layout.wal(), target).unwrap().unwrap();
    assert_eq!(history.fork_of(end.timeline), Some(end.lsn));
});

/// Returns the killed former primary, the new leader, the position where their WAL diverges, and the end of
/// the former primary's WAL.
async fn diverged_pair(lab: &Arc<PgLab>) -> (PgMember, PgMember, Position, Lsn) {
    let (mut one, mut two) = PgMember::synchronous_pair(lab).await;
    one.commit("CREATE TABLE public.t AS SELECT 1 AS x").await;
    let end = two.seal().await;
    let lost = "SELECT pg_logical_emit_message(true, 'lost', repeat('x', 3000000))";
    one.session().await.rows("diverge", lost, &[]).await.unwrap();
    let written = one.flushed().await;
    one.kill().await;
    two.promote(Timeline(2)).await;
    two.checkpoint().await;
    two.admit(one.incarnation).await;
    (one, two, end, written)
}

each_major!(a_rewind_that_died_after_any_step_is_never_started_half_done, async |lab| {
    let (mut one, two, end, written) = diverged_pair(&lab).await;
    assert!(written > end.lsn);
    one.settings.write(&one.layout).await.unwrap();
    remove_stale_files(&one.layout).unwrap();
    let saved = lab.path().join("saved");
    copy_below(&one.layout.data(), &saved);
    let segment = one.control().await.segment;
    let (mut half, mut mended, mut rebuilt) = (0, 0, 0);
    let (mut crash_points, mut done) = (CrashPoints::new(), false);
    while let Some(steps) = crash_points.after(done) {
        std::fs::remove_dir_all(one.layout.data()).unwrap();
        copy_below(&saved, &one.layout.data());
        one.layout.prepare().unwrap();
        let keep = diverged_wal::keep_aside(&one.layout, segment, Some(end), diverged_wal::LIMIT);
        crash_after(keep, steps.min(1));
        let kept =
            diverged_wal::keep_aside(&one.layout, segment, Some(end), diverged_wal::LIMIT).await.unwrap();
        assert!(kept.is_some());
        assert_eq!(
            diverged_wal::list_kept(&one.layout).await.unwrap().len(),
            1,
            "one copy, however often it was made"
        );

        let upstream = two.upstream();
        let work = rewind(&lab.binaries, &one.layout, &upstream, one.incarnation, COPY_TIMEOUT, |_| {});
        done = crash_after(work, steps).is_some();
        wait_until_unused(&one.layout.data()).await;
        let dirty = is_dirty(&one.layout);
        if dirty {
            half += 1;
            assert!(!done);
            let refused = StartCommand::new(&lab.binaries, &one.layout);
            assert!(refused.is_err(), "a directory that is half rewound would be started");
        }
        match one.rewind_to(&two).await {
            Ok(_) => mended += i32::from(dirty),
            Err(RewindError::Untouched(_) | RewindError::Run(_)) => {
                // The second rewind failed, too. The agent would now save the diverged WAL and clone again.
                rebuilt += 1;
                continue;
            }
            Err(other) => panic!("{other:?}"),
        }
        assert!(!is_dirty(&one.layout));
        one.start_standby(Some(two.upstream())).await;
        one.wait_replayed(two.flushed().await).await;
        one.wait_for_timeline(Timeline(2)).await;
        assert_eq!(one.count("t").await, 1);
        one.kill().await;
    }
    println!("{half} were half done, {mended} of them mended, {rebuilt} beyond mending");
    assert!(half > 0, "none was cut short");
    assert!(mended > 0, "none that was half done could be mended");
});
