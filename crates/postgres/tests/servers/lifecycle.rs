//! A member's lifecycle on real servers: `initdb`, clone, promotion to a chosen timeline, rewind and streaming.

use std::time::Duration;

use crate::common::{BOUND, Member, any_of, flushed_by, run, send};
use ha::{Position, Timeline};
use postgres::Session;
use postgres::command::rewind::{self, Rewound};
use postgres::promote;
use postgres::replication::{slots, standbys};
use postgres::server::{Observation, ProbeResult, StopMode, is_process_stopped, probe_connection};
use postgres::timeline_history::{History, planted_files};
use rustix::process::Signal;

#[test]
fn a_clone_streams_and_acknowledges_under_its_own_name() {
    run(module_path!(), "a_clone_streams_and_acknowledges_under_its_own_name", |lab| {
        Box::pin(async move {
            let mut one = Member::primary(&lab, 1).await;
            let Observation::Primary(seen) = one.observe().await else { panic!("no primary") };
            assert_eq!((seen.timeline, seen.control_timeline), (Timeline(1), Timeline(1)));
            assert!(seen.names_shown.contains("matriarch_nobody"), "{}", seen.names_shown);

            let mut two = Member::standby_of(&mut one, 2).await;
            one.set_names(any_of(&[&two])).await;
            let client = one.client().await;
            client.batch_execute("CREATE TABLE public.t (x int)").await.unwrap();
            client.execute("INSERT INTO public.t VALUES (1)", &[]).await.unwrap();

            let flushed = one.flushed().await;
            two.wait_replayed(flushed).await;
            let session = one.session().await;
            let rows = standbys::walsenders(&session).await.unwrap();
            assert_eq!(rows.len(), 1, "{rows:?}");
            assert_eq!(rows[0].member(), Some(two.incarnation));
            let slot = &slots::slots(&session).await.unwrap()[0];
            assert!(slot.active && slot.member == two.incarnation && !slot.is_lost(), "{slot:?}");

            let Observation::Standby(seen) = two.observe().await else { panic!("no standby") };
            assert_eq!(seen.timeline, Timeline(1));
            assert_eq!(seen.upstream_host.as_deref(), Some("pg.test"));
            assert_eq!(two.count("t").await, 1);

            // An active slot is never dropped, even if its member is not listed.
            let nobody = std::collections::BTreeSet::new();
            let outcome = slots::drop_slots_except(&session, &nobody).await.unwrap();
            assert_eq!((outcome.in_use.len(), outcome.dropped.len()), (1, 0), "{outcome:?}");
            two.stop(StopMode::Fast).await;
            assert!(matches!(two.observe().await, Observation::NotListening));
            one.stop(StopMode::Immediate).await;
        })
    });
}

#[test]
fn a_session_goes_on_after_statements_that_ran_at_once_and_not_after_one_that_was_dropped() {
    const NAME: &str =
        "a_session_goes_on_after_statements_that_ran_at_once_and_not_after_one_that_was_dropped";
    run(module_path!(), NAME, |lab| {
        Box::pin(async move {
            let mut one = Member::primary(&lab, 1).await;
            let session = one.session().await;
            let (recovers, flushed) =
                tokio::join!(promote::in_recovery(&session), promote::flush_position(&session));
            assert!(!recovers.unwrap() && flushed.is_ok());
            assert!(session.is_reusable());
            let sleeps = session.batch("sleep", "SELECT pg_sleep(5)");
            assert!(tokio::time::timeout(Duration::from_millis(50), sleeps).await.is_err());
            assert!(!session.is_reusable(), "it may still run");
            one.stop(StopMode::Immediate).await;
        })
    });
}

#[test]
fn p11_p22_a_chosen_timeline_is_reached_and_the_old_primary_rewinds_to_it() {
    run(module_path!(), "p11_p22_a_chosen_timeline_is_reached_and_the_old_primary_rewinds_to_it", |lab| {
        Box::pin(async move {
            let mut one = Member::primary(&lab, 1).await;
            let mut two = Member::standby_of(&mut one, 2).await;
            let mut three = Member::standby_of(&mut one, 3).await;
            one.set_names(any_of(&[&two, &three])).await;
            one.client().await.batch_execute("CREATE TABLE public.t AS SELECT 1 AS x").await.unwrap();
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
            winner.settings.write_protocol(&winner.layout).await.unwrap();
            let session = winner.session().await;
            postgres::reload::reload(&winner.layout, &session, BOUND).await.unwrap();
            let promoted = promote::promote(&session, Timeline(7), BOUND).await.unwrap();
            winner.checkpoint().await;
            assert_eq!(promote::control_timeline(&session).await.unwrap(), Timeline(7));

            let history = History::load(&wal, Timeline(7)).unwrap().unwrap();
            assert_eq!(history.fork_of(Timeline(1)), Some(end.lsn), "{history:?}");

            // The other standby's WAL is a prefix of the winner's, so it needs only a reload to follow.
            winner.admit(other.incarnation).await;
            winner.admit(one.incarnation).await;
            let other_end = other.find_end_of_wal().await;
            let is_prefix = |end: Position| history.fork_of(end.timeline).is_some_and(|fork| end.lsn <= fork);
            assert!(is_prefix(other_end), "{other_end:?}, {history:?}");
            other.settings.protocol.upstream = Some(winner.upstream());
            let other_session = other.session().await;
            postgres::standby_mode::follow_upstream(&other.layout, &other_session, &other.settings, BOUND)
                .await
                .unwrap();
            other.wait_replayed(promoted.first_record).await;
            let on_seven =
                |o: &Observation| matches!(o, Observation::Standby(s) if s.timeline == Timeline(7));
            other.wait_for("timeline 7", on_seven).await;
            let rows = standbys::walsenders(&session).await.unwrap();
            assert!(flushed_by(&rows, promoted.first_record).contains(&other.incarnation), "{rows:?}");

            // The former primary has WAL beyond the fork, so it must rewind before it follows.
            let mut mine = end;
            mine.lsn = written;
            assert!(!is_prefix(mine), "{mine:?}, {history:?}");
            one.settings.write(&one.layout).await.unwrap();
            postgres::server::remove_stale_files(&one.layout).unwrap();
            let found = rewind::rewind(
                &lab.binaries,
                &one.layout,
                &winner.upstream(),
                one.incarnation,
                Duration::from_secs(120),
                |_| {},
            )
            .await
            .unwrap();
            assert!(
                matches!(found, Rewound::From { diverged: Some((Timeline(1), at)) } if at == end.lsn),
                "{found:?}"
            );
            assert!(!rewind::is_dirty(&one.layout));
            one.start_standby(Some(winner.upstream())).await;
            one.wait_replayed(winner.flushed().await).await;
            one.wait_for("timeline 7", on_seven).await;
            assert_eq!(one.count("t").await, 1);
            let fence = promote::fence_xid(&winner.session().await).await.unwrap();
            assert!(fence > 3, "{fence}");
        })
    });
}

/// The agent ends a PostgreSQL whose postmaster is silent, and must not end one that is only full
/// (`crates/agent/src/driver/postmaster_watchdog.rs`).
#[test]
fn a_stopped_postmaster_is_silent_while_its_sessions_go_on_and_a_full_one_answers() {
    run(
        module_path!(),
        "a_stopped_postmaster_is_silent_while_its_sessions_go_on_and_a_full_one_answers",
        |lab| {
            Box::pin(async move {
                const SOON: Duration = Duration::from_millis(500);
                let mut one = Member::primary(&lab, 1).await;
                assert_eq!(probe_connection(&one.layout, BOUND).await, ProbeResult::Answered);

                let session = one.session().await;
                let postmaster = one.pid();
                send(postmaster.cast_signed(), Signal::STOP);
                let start = std::time::Instant::now();
                while !is_process_stopped(postmaster).unwrap() {
                    assert!(start.elapsed() < BOUND, "it goes on");
                    tokio::time::sleep(Duration::from_millis(2)).await;
                }
                assert_eq!(probe_connection(&one.layout, SOON).await, ProbeResult::Silent);
                assert_eq!(
                    session.value::<i32>("ask on", "SELECT 1", &[]).await.unwrap(),
                    1,
                    "nothing is seen here"
                );
                send(postmaster.cast_signed(), Signal::CONT);
                assert_eq!(probe_connection(&one.layout, BOUND).await, ProbeResult::Answered);
                assert!(!is_process_stopped(postmaster).unwrap());

                // Use up all connections (SQLSTATE 53300). The postmaster must still answer the probe.
                let mut clients = Vec::new();
                let full = loop {
                    match Session::open(&one.layout, BOUND).await {
                        Ok(session) => clients.push(session),
                        Err(error) => break error,
                    }
                };
                println!("after {} sessions: {full}", clients.len());
                assert_eq!(probe_connection(&one.layout, BOUND).await, ProbeResult::Answered);
                drop((session, clients));
                one.stop(StopMode::Fast).await;
                assert_eq!(probe_connection(&one.layout, BOUND).await, ProbeResult::Refused);
            })
        },
    );
}
