//! Tests that the agent waits for work that is slow but makes progress, and abandons work that has stalled.

use std::sync::Arc;
use std::time::Instant;

use postgres::command::basebackup::CloneError;
use postgres::command::process_work::ProcessWork;
use postgres::command::program::ProgramError;
use postgres::command::stall::{Sample, run_unless_stalled};
use postgres::replication::standbys::{WalsenderRow, walsenders};
use postgres::server::Observation;
use postgres::server::checkpoint::{CheckpointError, checkpoint};
use rustix::process::Signal;
use throttle::Throttle;
use tokio::sync::oneshot;

use crate::common::{PATIENCE, PgLab, PgMember, TIMEOUT, each_major, send_signal, wait_for_child};

/// Writes a few megabytes of WAL. The records are small, so that replay is slow. Replay must not finish
/// before a test's [`Throttle`] takes effect, even on a busy machine.
const WRITE_WAL: &str =
    "CREATE TABLE public.log (x int); INSERT INTO public.log SELECT generate_series(1, 300000)";

fn server_progress(member: &PgMember) -> impl FnMut() -> Sample + use<> {
    let postmaster = member.pid().cast_signed();
    move || Sample {
        position: ProcessWork::of_server(postmaster).map(|work| work.run_time),
        patience: PATIENCE,
    }
}

each_major!(a_recovery_that_moves_is_waited_for_and_a_frozen_one_is_not, async |lab| {
    let mut one = PgMember::primary(&lab, 1).await;
    one.sql(WRITE_WAL).await;
    one.kill().await;

    one.try_start_standby().await;
    let start = Instant::now();
    let throttle = Throttle::process(one.startup().await, 8 << 20);
    let answers = |o: &Observation| matches!(o, Observation::Standby(_));
    run_unless_stalled(one.wait_for("an answer", answers), server_progress(&one)).await.unwrap();
    assert!(start.elapsed() > PATIENCE, "it was not slow");
    drop(throttle);
    one.kill().await;

    one.try_start_standby().await;
    send_signal(one.startup().await, Signal::STOP);
    assert!(run_unless_stalled(one.wait_for("an answer", answers), server_progress(&one)).await.is_err());
});

// `tests/agent` covers the opposite case: the agent waits for a slow checkpoint that makes progress.
each_major!(a_frozen_checkpoint_is_given_up, async |lab| {
    let one = PgMember::primary(&lab, 1).await;
    checkpoint(&one.layout, server_progress(&one)).await.unwrap();
    send_signal(one.process("checkpointer").await, Signal::STOP);
    let frozen = checkpoint(&one.layout, server_progress(&one)).await;
    assert!(matches!(frozen, Err(CheckpointError::Stalled(_))), "{frozen:?}");
});

each_major!(the_end_of_wal_is_found_long_before_it_is_replayed, async |lab| {
    let (mut one, mut two) = PgMember::synchronous_pair(&lab).await;
    let startup = two.process("startup").await;
    send_signal(startup, Signal::STOP);
    one.sql(WRITE_WAL).await;
    one.commit("CREATE TABLE public.t (x int)").await;
    let acknowledged = one.flushed().await;
    // Stop the stream by hand, because `stop_receiving` needs the startup process, which is frozen.
    one.kill().await;
    two.settings.protocol.upstream = None;
    two.reload_protocol().await;

    let throttle = Throttle::process(startup, 1 << 20);
    let end = two.find_end_of_wal_within(PATIENCE).await;
    let seen = two.observe_standby().await;
    assert!(end.lsn >= acknowledged, "{end}, acknowledged {acknowledged}");
    assert!(seen.replayed < Some(end.lsn), "{end} is replayed: it was not slow");
    drop(throttle);
    two.wait_replayed(end.lsn).await;
    assert_eq!(two.find_end_of_wal().await, end, "replay ends there, too");
});

/// A primary with enough data that a clone takes a moment.
async fn large_primary(lab: &Arc<PgLab>) -> PgMember {
    let one = PgMember::primary(lab, 1).await;
    let fill = "CREATE TABLE public.t AS SELECT repeat('x', 1000) AS x FROM generate_series(1, 200000)";
    one.sql(fill).await;
    one
}

each_major!(a_clone_with_a_slow_disk_outlasts_wal_sender_timeout, async |lab| {
    let mut one = large_primary(&lab).await;
    let two = PgMember::new(&lab, 2);
    one.admit(two.incarnation).await;
    one.override_setting("wal_sender_timeout = '500ms'").await;
    let (upstream, session) = (one.upstream(), one.session().await);
    let cloning = two.clone_data_from(&upstream, TIMEOUT, |_| {});
    let freezing = async {
        let target = two.layout.unfinished_data().to_string_lossy().into_owned();
        let program = wait_for_child(std::process::id(), &target).await;
        let receiver = wait_for_child(program.cast_unsigned(), &target).await;
        while !walsenders(&session).await.unwrap().iter().any(WalsenderRow::is_streaming) {}
        send_signal(receiver, Signal::STOP);
        tokio::time::sleep(PATIENCE).await;
        send_signal(receiver, Signal::CONT);
    };
    let (cloned, ()) = tokio::join!(cloning, freezing);
    cloned.unwrap();
});

each_major!(a_clone_from_a_frozen_source_is_given_up, async |lab| {
    let mut one = large_primary(&lab).await;
    let two = PgMember::new(&lab, 2);
    one.admit(two.incarnation).await;
    let (begun, begins) = oneshot::channel();
    let (mut begun, session) = (Some(begun), one.session().await);
    let upstream = one.upstream();
    let cloning = two.clone_data_from(&upstream, PATIENCE, |seen| {
        if let Some(begun) = begun.take_if(|_| seen.copied > 0) {
            begun.send(()).unwrap();
        }
    });
    let freezing = async {
        let source = "SELECT pid FROM pg_stat_progress_basebackup";
        let source: i32 = loop {
            if let [row] = session.rows("find the source", source, &[]).await.unwrap().as_slice() {
                break row.get(0);
            }
        };
        // `pg_basebackup` reports progress only once per second. Slow the source's walsender down, so that
        // the clone cannot finish before the first report.
        let throttle = Throttle::process(source, 64 << 20);
        begins.await.unwrap();
        drop(throttle);
        send_signal(source, Signal::STOP);
    };
    let (cloned, ()) = tokio::join!(cloning, freezing);
    assert!(matches!(cloned, Err(CloneError::Run(ProgramError::Timeout { .. }))), "{cloned:?}");
    assert!(!two.layout.has_data());
});
