//! Tests a shadow's spool: what is received, how much of it is released, and what a server then shows.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use ha::{Lsn, Position, Timeline};
use jiff::Timestamp;
use postgres::catalog::roles;
use postgres::command::initdb::Initdb;
use postgres::replication::spool::receiver::Receiver;
use postgres::replication::spool::search::{Rest, Search};
use postgres::replication::spool::{Spool, replay};
use postgres::wal::timeline_history::{History, file_name, planted_files};

use crate::common::{
    COPY_TIMEOUT, INSERT, PgLab, PgMember, TestQueries, each_major, user_parameters, wait_until,
};

const NO_LIMIT: Lsn = Lsn(u64::MAX);
/// A record that spans several segments of 1 MiB.
const LONG_RECORD: &str = "SELECT pg_logical_emit_message(false, 'x', repeat('x', 2500000))";
const PARAMETERS: [(&str, &str); 6] = [
    ("shared_buffers", "16MB"),
    ("max_worker_processes", "4"),
    ("wal_keep_size", "256MB"),
    ("max_prepared_transactions", "2"),
    ("autovacuum", "off"),
    ("timezone", "Asia/Kolkata"),
];

struct Shadow {
    member: PgMember,
    spool: Spool,
    search: Search,
}

/// A primary with segments of 1 MiB and the empty table `t`.
async fn primary(lab: &Arc<PgLab>) -> PgMember {
    let mut member = PgMember::new(lab, 1);
    let initdb = Initdb { wal_segment_mib: Some(1), ..Initdb::default() };
    initdb.run(&lab.binaries, &member.layout, COPY_TIMEOUT).await.unwrap();
    member.settings.user = user_parameters(&PARAMETERS, &[]);
    member.start_primary().await;
    roles::ensure_member_group(&member.session().await).await.unwrap();
    member.make_table().await;
    member
}

async fn clone_of(leader: &mut PgMember, number: u64) -> PgMember {
    let mut member = PgMember::new(&leader.lab, number);
    member.settings.user = user_parameters(&PARAMETERS, &[]);
    leader.admit(member.incarnation).await;
    member.clone_data_from(&leader.upstream(), COPY_TIMEOUT, |_| {}).await.unwrap();
    member
}

async fn open(member: &PgMember) -> Spool {
    Spool::open(&member.lab.binaries, &member.layout, &member.control().await).await.unwrap()
}

impl Shadow {
    async fn of(leader: &mut PgMember, number: u64) -> Self {
        let mut member = clone_of(leader, number).await;
        let spool = open(&member).await;
        member.settings.protocol.is_fed = true;
        member.start_standby(None).await;
        Self { member, spool, search: Search::default() }
    }

    /// Receives everything that `leader` has written.
    async fn receive(&mut self, leader: &PgMember) {
        let session = leader.session().await;
        let idle = "SELECT NOT EXISTS (SELECT FROM pg_stat_replication WHERE application_name ~ '^s_')";
        wait_until("the last stream has ended", async || session.get(idle).await).await;
        let (binaries, upstream) = (&self.member.lab.binaries, leader.upstream());
        let start = Receiver::start(binaries, &mut self.spool, &upstream, self.member.incarnation);
        let mut receiver = start.await.unwrap();
        let written = "SELECT EXISTS (SELECT FROM pg_stat_replication
            WHERE application_name ~ '^s_' AND write_lsn >= pg_current_wal_flush_lsn())";
        tokio::select! {
            error = receiver.wait() => panic!("{error}"),
            () = wait_until("all WAL is received", async || session.get(written).await) => {}
        }
        receiver.stop().await.unwrap();
        self.spool.refresh(&[Timeline(1), Timeline(4)]).unwrap();
    }

    /// Releases and replays what is due. Returns what follows, and the number of steps.
    async fn advance(&mut self, target: Timestamp, limit: Lsn) -> (Rest, usize) {
        for steps in 1..100 {
            let step = self.search.step(&self.member.lab.binaries, &self.spool, target, limit);
            let (point, rest) = step.await.unwrap();
            self.spool.release(point).unwrap();
            if rest != Rest::Unread {
                self.replay().await;
                return (rest, steps);
            }
        }
        panic!("the search does not end");
    }

    async fn replay(&self) {
        let (session, released) = (self.member.session().await, self.spool.point().position.lsn);
        replay::wake(&self.member.layout, "pg").await.unwrap();
        let replayed = async || replay::progress(&session).await.unwrap().replayed;
        wait_until("the released WAL is replayed", async || replayed().await >= Some(released)).await;
        assert_eq!(replayed().await, Some(released));
    }

    fn segments(&self) -> Vec<std::path::PathBuf> {
        let files = std::fs::read_dir(self.member.layout.spool()).unwrap();
        files.map(|entry| entry.unwrap().path()).filter(|path| path.is_file()).collect()
    }
}

each_major!(a_shadow_shows_the_moment_before_a_drop_also_after_a_crash, async |lab| {
    let mut one = primary(&lab).await;
    let mut shadow = Shadow::of(&mut one, 2).await;
    one.sql(INSERT).await;
    let first = Timestamp::now();
    one.sql(&format!("BEGIN; {INSERT}; {LONG_RECORD}; PREPARE TRANSACTION 'p'")).await;
    let prepared = Timestamp::now();
    one.sql("COMMIT PREPARED 'p'").await;
    let before_drop = Timestamp::now();
    one.sql("DROP TABLE public.t").await;
    shadow.receive(&one).await;

    for target in [first, prepared] {
        assert_eq!(shadow.advance(target, NO_LIMIT).await.0, Rest::LaterCommit);
        assert_eq!((shadow.member.count("t").await, shadow.spool.point().shows), (1, target));
    }

    // A crash comes after the point is stored and before any WAL has reached `pg_wal`.
    shadow.member.kill().await;
    let (layout, kept) = (shadow.member.layout.clone(), lab.path().join("kept"));
    std::fs::create_dir(&kept).unwrap();
    let directories = [(layout.wal(), kept.join("wal")), (layout.spool(), kept.join("spool"))];
    for (from, to) in &directories {
        crate::common::copy_below(from, to);
    }
    let (point, _) = shadow.search.step(&lab.binaries, &shadow.spool, before_drop, NO_LIMIT).await.unwrap();
    shadow.spool.release(point).unwrap();
    for (place, copy) in directories {
        std::fs::remove_dir_all(&place).unwrap();
        std::fs::rename(copy, place).unwrap();
    }
    (shadow.spool, shadow.search) = (open(&shadow.member).await, Search::default());
    assert_eq!(shadow.spool.point(), point);
    shadow.member.start_standby(None).await;
    shadow.replay().await;
    assert_eq!(shadow.member.count("t").await, 2, "the table is neither locked nor dropped");
    assert_eq!(shadow.segments().len(), 1, "{:?}", shadow.segments());

    assert_eq!(shadow.advance(first, NO_LIMIT).await.0, Rest::LaterCommit);
    assert_eq!(shadow.spool.point(), point, "the point never goes back");
    assert!(matches!(shadow.advance(Timestamp::now(), NO_LIMIT).await.0, Rest::NoCommit { .. }));
    assert!(shadow.member.session().await.get::<bool>("SELECT to_regclass('public.t') IS NULL").await);
});

each_major!(a_shadow_reads_in_steps_and_releases_old_segments_without_a_commit, async |lab| {
    let mut one = primary(&lab).await;
    let mut shadow = Shadow::of(&mut one, 2).await;
    let start = shadow.spool.point().position.lsn;
    let longer_than_a_step = "SELECT pg_logical_emit_message(false, 'x', repeat('x', 18000000))";
    one.sql(longer_than_a_step).await;
    for _ in 0..8 {
        one.sql(LONG_RECORD).await;
    }
    let before_commit = Timestamp::now();
    one.sql(INSERT).await;
    // A killed `pg_receivewal` may leave a file that is too short.
    let next = one.control().await.segment.file_name(Timeline(1), start);
    std::fs::write(shadow.member.layout.spool().join(format!("{next}.partial")), [0; 100]).unwrap();
    shadow.receive(&one).await;

    let (rest, steps) = shadow.advance(before_commit, NO_LIMIT).await;
    assert!(rest == Rest::LaterCommit && steps >= 3, "{rest:?} after {steps} steps");
    assert_eq!(shadow.spool.point().position.lsn, start, "WAL that has just arrived waits for a commit");
    assert_eq!(shadow.advance(before_commit, NO_LIMIT).await.1, 1, "nothing is read twice");

    for path in shadow.segments() {
        let file = std::fs::File::options().write(true).open(path).unwrap();
        file.set_modified(SystemTime::now() - Duration::from_secs(3600)).unwrap();
    }
    // Only records that end in a complete segment are due, so the last long one stays.
    shadow.advance(before_commit, NO_LIMIT).await;
    assert_eq!(shadow.member.count("t").await, 0);
    assert!(shadow.segments().len() <= 5, "{:?}", shadow.segments());
});

each_major!(a_shadow_leaves_diverged_wal_out_and_follows_over_skipped_timelines, async |lab| {
    let mut one = primary(&lab).await;
    let mut two = clone_of(&mut one, 2).await;
    two.start_standby(Some(one.upstream())).await;
    let mut shadow = Shadow::of(&mut one, 3).await;
    let (member, session) =
        (std::collections::BTreeSet::from([shadow.member.incarnation]), two.session().await);
    postgres::replication::slots::ensure_slots(&session, &member).await.unwrap();
    one.sql(INSERT).await;
    two.wait_replayed(one.flushed().await).await;
    let fork = two.seal().await;
    one.sql("INSERT INTO public.t SELECT generate_series(1, 50000)").await;
    shadow.receive(&one).await;
    one.kill().await;
    planted_files::write(&two.layout.wal(), fork, &[Timeline(2), Timeline(3)]).unwrap();
    // The standby notices the planted files, so the history gets a timeline without any record.
    two.wait_for_log("new target timeline is 3").await;
    two.promote(Timeline(4)).await;
    two.admit(shadow.member.incarnation).await;
    two.sql(INSERT).await;
    two.sql(LONG_RECORD).await;
    let before_last = Timestamp::now();
    two.sql(INSERT).await;

    assert!(matches!(shadow.advance(Timestamp::now(), fork.lsn).await.0, Rest::NoCommit { .. }));
    assert_eq!(shadow.member.count("t").await, 1);
    assert!(shadow.spool.trim(Lsn(1)).is_err(), "released WAL cannot be trimmed");
    assert!(shadow.spool.resumes_at() > fork.lsn);
    shadow.spool.trim(fork.lsn).unwrap();
    assert_eq!(shadow.spool.end(), Position { timeline: Timeline(1), lsn: fork.lsn });

    shadow.search = Search::default();
    shadow.receive(&two).await;
    for (target, rows) in [(before_last, 2), (Timestamp::now(), 3)] {
        shadow.advance(target, NO_LIMIT).await;
        assert_eq!(shadow.member.count("t").await, rows);
    }
    assert_eq!(shadow.spool.point().position.timeline, Timeline(4));
    let older = |path: &std::path::PathBuf| path.extension().is_none_or(|it| it != "history");
    assert_eq!(shadow.segments().into_iter().filter(older).count(), 1, "{:?}", shadow.segments());
});

each_major!(a_spool_begins_where_and_when_the_wal_from_an_archive_ends, async |lab| {
    let mut one = primary(&lab).await;
    let mut two = clone_of(&mut one, 2).await;
    two.start_standby(Some(one.upstream())).await;
    let copy = clone_of(&mut one, 3).await;
    one.sql(&format!("BEGIN; {LONG_RECORD}; {INSERT}; COMMIT")).await;
    two.wait_replayed(one.flushed().await).await;
    two.seal().await;
    one.kill().await;
    two.promote(Timeline(2)).await;
    let before_last = Timestamp::now();
    two.sql(INSERT).await;
    let (after_last, written) = (Timestamp::now(), two.flushed().await);
    two.kill().await;

    // An archive has each segment under one name only.
    let (wal, control) = (two.layout.wal(), copy.control().await);
    let (history, size) = (History::load(&wal, Timeline(2)).unwrap().unwrap(), control.segment);
    let segments = size.segment(control.redo)..=size.segment(written);
    for name in segments.map(|number| history.segment_name(number, size)).chain([file_name(Timeline(2))]) {
        std::fs::copy(wal.join(&name), copy.layout.wal().join(name)).unwrap();
    }
    let point = open(&copy).await.point();
    assert!(point.position >= Position { timeline: Timeline(2), lsn: written }, "{point:?}");
    assert!((before_last..=after_last).contains(&point.shows), "{point:?}");
});
