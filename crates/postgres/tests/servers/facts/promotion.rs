//! Tests promotions: the choice of timeline, the duration, and the effect on sessions (P11, P17, P18, P21).

use std::time::{Duration, Instant};

use ha::{Names, Position, Timeline};
use postgres::failover::promote::PromoteError;
use postgres::server::Observation;
use postgres::wal::timeline_history::{History, file_name};
use rustix::process::Signal;

use crate::common::{INSERT, PgMember, TIMEOUT, TestQueries, each_major, promote, send_signal, wait_until};

/// Promotes the server and returns the timeline that PostgreSQL chose.
async fn promote_to_any_timeline(member: &PgMember) -> Timeline {
    let session = member.session().await;
    match promote(&session, Timeline(999)).await {
        Err(PromoteError::WrongTimeline { found, .. }) => found,
        other => panic!("{other:?}"),
    }
}

each_major!(p11_two_promotions_from_one_point_choose_the_same_timeline, async |lab| {
    let (mut one, mut two) = PgMember::pair(&lab).await;
    let mut three = PgMember::standby_of(&mut one, 3).await;
    one.kill().await;
    let (left, right) = (two.seal().await, three.seal().await);
    assert_eq!((left.timeline, right.timeline), (Timeline(1), Timeline(1)));
    assert_eq!(promote_to_any_timeline(&two).await, Timeline(2));
    assert_eq!(promote_to_any_timeline(&three).await, Timeline(2));
});

each_major!(p11_a_gap_is_chosen_and_an_empty_file_stops_the_server, async |lab| {
    let (mut one, mut two) = PgMember::pair(&lab).await;
    let mut three = PgMember::standby_of(&mut one, 3).await;
    let end = two.seal().await;
    let plant = |member: &PgMember, timeline: u32, end: Position| {
        let history = History::first().child(Timeline(timeline), end.lsn);
        let path = member.layout.wal().join(file_name(Timeline(timeline)));
        std::fs::write(path, history.render()).unwrap();
    };
    plant(&two, 2, end);
    plant(&two, 4, end);
    assert_eq!(promote_to_any_timeline(&two).await, Timeline(3), "the gap");

    three.seal().await;
    three.kill().await;
    let empty = three.layout.wal().join(file_name(Timeline(2)));
    std::fs::write(&empty, "").unwrap();
    three.try_start_standby().await;
    // With an empty history file, the server searches for its checkpoint forever.
    assert!(!three.ends_within(Duration::from_secs(1)).await);
    assert!(matches!(three.observe().await, Observation::Starting { .. }), "it runs with an empty history");
    three.kill().await;
    std::fs::remove_file(empty).unwrap();
    three.start_standby(None).await;
    three.find_end_of_wal().await;
});

each_major!(p17_a_slow_restore_command_adds_its_run_time_to_a_promotion, async |lab| {
    let (mut one, mut two) = PgMember::pair(&lab).await;
    let mut three = PgMember::standby_of(&mut one, 3).await;
    one.kill().await;
    let mut times = Vec::new();
    for (member, command) in [(&mut two, "/bin/sleep 0.7; false"), (&mut three, "")] {
        member.override_setting(&format!("restore_command = '{command}'")).await;
        let start = Instant::now();
        promote_to_any_timeline(member).await;
        times.push(start.elapsed());
    }
    println!("promoted in {times:?}");
    // A promotion calls `restore_command` for the new timeline's history file and for the last WAL segment.
    assert!(times[0] >= Duration::from_millis(700), "{times:?}");
    assert!(times[1] < times[0], "{times:?}");
});

each_major!(p18_waiting_inside_the_server_polls_at_a_tenth_of_a_second, async |lab| {
    let (_one, two) = PgMember::pair(&lab).await;
    // Freeze the startup process, so that the promotion cannot finish before all clients are waiting.
    // `pg_promote` polls every 100 ms. Start 8 clients 13 ms apart, to spread their polls over those 100 ms.
    let startup = two.process("startup").await;
    send_signal(startup, Signal::STOP);
    let session = two.session().await;
    let mut waiters = Vec::new();
    for _ in 0..8 {
        let client = two.client().await;
        waiters.push(tokio::spawn(async move {
            let wait =
                "SELECT CASE WHEN pg_promote(true, 20) THEN extract(epoch FROM clock_timestamp())::float8 END";
            client.query_one(wait, &[]).await.unwrap().get::<_, f64>(0)
        }));
        tokio::time::sleep(Duration::from_millis(13)).await;
    }
    let waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'Promote'";
    wait_until("all clients wait", async || session.get::<i64>(waiting).await >= 8).await;
    send_signal(startup, Signal::CONT);
    let mut noticed = Vec::new();
    for waiter in waiters {
        noticed.push(tokio::time::timeout(TIMEOUT, waiter).await.expect("an answer").unwrap());
    }
    // Measure the time from the end of recovery, as the server logged it, until the last client returned.
    // Without polling, every client would return at once. So a late client proves that `pg_promote` polls.
    //
    // The test cannot rely on the clients returning at different times. On PostgreSQL 19, a signal early in
    // the promotion wakes all of them. From then on they poll in step, and so they return together.
    let log = two.log();
    let complete = log.lines().find(|line| line.contains("archive recovery complete")).expect("it says so");
    let ended: f64 = complete.split('|').nth(1).unwrap().parse().unwrap();
    let last = noticed.iter().copied().fold(ended, f64::max) - ended;
    println!("noticed within {:.0} ms", last * 1000.0);
    assert!(last >= 0.05, "they did not poll: {ended}, {noticed:?}");
});

each_major!(p21_a_session_open_on_a_hot_standby_survives_its_promotion_and_writes, async |lab| {
    let (mut one, mut two) = PgMember::synchronous_pair(&lab).await;
    one.commit("CREATE TABLE public.t (x int)").await;
    two.wait_replayed(one.flushed().await).await;
    two.set_names(Names::Alone).await;
    let client = two.client().await;
    let refused = client.execute(INSERT, &[]).await.expect_err("read only");
    assert_eq!(refused.code().unwrap().code(), "25006");
    one.kill().await;
    assert_eq!(promote_to_any_timeline(&two).await, Timeline(2));
    assert_eq!(client.execute(INSERT, &[]).await.unwrap(), 1, "the same session");
});
