//! Tests a member's lifecycle: `initdb`, clone, promotion to a chosen timeline, rewind and streaming.

use std::time::Duration;

use ha::{Position, Timeline};
use postgres::command::rewind::{self, Rewound};
use postgres::replication::{slots, standbys};
use postgres::server::{Observation, ProbeResult, is_process_stopped, probe_connection};
use postgres::wal::timeline_history::{History, planted_files};
use postgres::{Session, failover::promote};
use rustix::process::Signal;

use crate::common::{
    INSERT, PgMember, ShutdownMode, TIMEOUT, TestQueries, any_of, control_timeline, each_major, flushed_by,
    promote, send_signal, wait_until,
};

each_major!(a_clone_streams_and_acknowledges_under_its_own_name, async |lab| {
    let mut one = PgMember::primary(&lab, 1).await;
    let Observation::Primary(seen) = one.observe().await else { panic!("no primary") };
    assert_eq!((seen.timeline, seen.control_timeline), (Timeline(1), Timeline(1)));
    assert!(seen.names_shown.contains("matriarch_nobody"), "{}", seen.names_shown);

    let mut two = PgMember::standby_of(&mut one, 2).await;
    one.set_names(any_of(&[&two])).await;
    let client = one.client().await;
    client.batch_execute("CREATE TABLE public.t (x int)").await.unwrap();
    client.execute(INSERT, &[]).await.unwrap();

    let flushed = one.flushed().await;
    two.wait_replayed(flushed).await;
    let session = one.session().await;
    let rows = standbys::walsenders(&session).await.unwrap();
    assert_eq!(rows.len(), 1, "{rows:?}");
    assert_eq!(rows[0].member(), Some(two.incarnation));
    let slot = &slots::slots(&session).await.unwrap()[0];
    assert!(slot.active && slot.member == two.incarnation && !slot.is_lost(), "{slot:?}");

    let seen = two.observe_standby().await;
    assert_eq!(seen.timeline, Timeline(1));
    assert_eq!(seen.upstream_host.as_deref(), Some("pg.test"));
    assert_eq!(two.count("t").await, 1);

    // An active slot is never dropped, even if the set of members to keep is empty.
    let nobody = std::collections::BTreeSet::new();
    let outcome = slots::drop_slots_except(&session, &nobody).await.unwrap();
    assert_eq!((outcome.in_use.len(), outcome.dropped.len()), (1, 0), "{outcome:?}");
    two.stop(ShutdownMode::Fast).await;
    assert!(matches!(two.observe().await, Observation::NotListening));
    one.stop(ShutdownMode::Immediate).await;
});

each_major!(a_session_is_reusable_after_concurrent_statements_but_not_after_a_dropped_one, async |lab| {
    let mut one = PgMember::primary(&lab, 1).await;
    let session = one.session().await;
    let (recovers, flushed) = tokio::join!(promote::in_recovery(&session), promote::flush_position(&session));
    assert!(!recovers.unwrap() && flushed.is_ok());
    assert!(session.is_reusable());
    let sleeps = session.batch("sleep", "SELECT pg_sleep(5)");
    assert!(tokio::time::timeout(Duration::from_millis(50), sleeps).await.is_err());
    assert!(!session.is_reusable(), "it may still run");
    one.stop(ShutdownMode::Immediate).await;
});

each_major!(p11_p22_a_chosen_timeline_is_reached_and_the_old_primary_rewinds_to_it, async |lab| {
    let (mut one, mut two) = PgMember::pair(&lab).await;
    let mut three = PgMember::standby_of(&mut one, 3).await;
    one.set_names(any_of(&[&two, &three])).await;
    one.commit("CREATE TABLE public.t AS SELECT 1 AS x").await;
    let acknowledged = one.flushed().await;

    let two_end = two.seal().await;
    let three_end = three.seal().await;
    let end = two_end.max(three_end);
    assert!(end.lsn >= acknowledged, "{end} does not hold {acknowledged}");
    // Write WAL that is never acknowledged, which the rewind must discard.
    let diverging = one.client().await;
    let never = tokio::spawn(async move {
        let _ = diverging.batch_execute("INSERT INTO public.t SELECT generate_series(2, 1000)").await;
    });
    while one.flushed().await <= end.lsn {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let written = one.flushed().await;
    one.kill().await;
    never.await.unwrap();

    let (mut winner, mut other) = if two_end >= three_end { (two, three) } else { (three, two) };
    let wal = winner.layout.wal();
    let planted = planted_files::plan(&wal, end.timeline, Timeline(7)).unwrap();
    assert_eq!(planted.len(), 5);
    planted_files::write(&wal, end, &planted).unwrap();
    winner.settings.protocol.names = any_of(&[&other]);
    winner.reload_protocol().await;
    let session = winner.session().await;
    let promoted = promote(&session, Timeline(7)).await.unwrap();
    winner.checkpoint().await;
    assert_eq!(control_timeline(&session).await, Timeline(7));

    let history = History::load(&wal, Timeline(7)).unwrap().unwrap();
    assert_eq!(history.fork_of(Timeline(1)), Some(end.lsn), "{history:?}");

    // The WAL of `other` is a prefix of the WAL of `winner`, so a reload is enough for `other` to follow.
    winner.admit(other.incarnation).await;
    winner.admit(one.incarnation).await;
    let other_end = other.find_end_of_wal().await;
    let is_prefix = |end: Position| history.fork_of(end.timeline).is_some_and(|fork| end.lsn <= fork);
    assert!(is_prefix(other_end), "{other_end:?}, {history:?}");
    other.follow(&winner).await;
    other.wait_replayed(promoted.first_record).await;
    other.wait_for_timeline(Timeline(7)).await;
    let rows = standbys::walsenders(&session).await.unwrap();
    assert!(flushed_by(&rows, promoted.first_record).contains(&other.incarnation), "{rows:?}");

    // The former primary has WAL beyond the fork, so it must rewind before it follows.
    let diverged = Position { lsn: written, ..end };
    assert!(!is_prefix(diverged), "{diverged:?}, {history:?}");
    one.settings.write(&one.layout).await.unwrap();
    postgres::server::remove_stale_files(&one.layout).unwrap();
    let found = one.rewind_to(&winner).await.unwrap();
    assert!(
        matches!(found, Rewound::From { diverged: Some((Timeline(1), at)) } if at == end.lsn),
        "{found:?}"
    );
    assert!(!rewind::is_dirty(&one.layout));
    one.start_standby(Some(winner.upstream())).await;
    one.wait_replayed(winner.flushed().await).await;
    one.wait_for_timeline(Timeline(7)).await;
    assert_eq!(one.count("t").await, 1);
    let fence = promote::fence_xid(&winner.session().await).await.unwrap();
    assert!(fence > 3, "{fence}");
});

// The agent's watchdog stops a server whose postmaster does not answer. The watchdog must not stop a server
// that has merely run out of connections (`crates/agent/src/server/postmaster_watchdog.rs`).
each_major!(a_frozen_postmaster_is_silent_and_a_full_one_answers, async |lab| {
    const SOON: Duration = Duration::from_millis(500);
    let mut one = PgMember::primary(&lab, 1).await;
    assert_eq!(probe_connection(&one.layout, TIMEOUT).await, ProbeResult::Answered);

    let session = one.session().await;
    let postmaster = one.pid();
    send_signal(postmaster.cast_signed(), Signal::STOP);
    wait_until("the postmaster is frozen", async || is_process_stopped(postmaster).unwrap()).await;
    assert_eq!(probe_connection(&one.layout, SOON).await, ProbeResult::Silent);
    assert_eq!(session.get::<i32>("SELECT 1").await, 1, "an open session still works");
    send_signal(postmaster.cast_signed(), Signal::CONT);
    assert_eq!(probe_connection(&one.layout, TIMEOUT).await, ProbeResult::Answered);
    assert!(!is_process_stopped(postmaster).unwrap());

    // Use up all connections (SQLSTATE 53300).
    let mut clients = Vec::new();
    let full = loop {
        match Session::open(&one.layout, TIMEOUT).await {
            Ok(session) => clients.push(session),
            Err(error) => break error,
        }
    };
    println!("after {} sessions: {full}", clients.len());
    assert_eq!(probe_connection(&one.layout, TIMEOUT).await, ProbeResult::Answered);
    drop((session, clients));
    one.stop(ShutdownMode::Fast).await;
    assert_eq!(probe_connection(&one.layout, TIMEOUT).await, ProbeResult::Refused);
});
