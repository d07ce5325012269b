//! Tests that sealing stops the stream and finds the end of WAL, in any state of replay (P8, P9, P13).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ha::Timeline;
use postgres::failover::seal;
use postgres::replication::conflicts::Suspects::AllSessions;
use postgres::server::Observation;
use rustix::process::Signal;

use crate::common::{
    COPY_TIMEOUT, INSERT, PATIENCE, PgMember, ShutdownMode, TIMEOUT, TestQueries, any_of, each_major,
    send_signal, user_parameters, wait_until,
};

each_major!(p08_everything_acknowledged_is_below_the_reported_end, async |lab| {
    let (one, mut two) = PgMember::synchronous_pair(&lab).await;
    let client = one.client().await;
    client.batch_execute("CREATE TABLE public.t (x int, y text)").await.unwrap();
    // Wait for the table: the standby has flushed the commit, but may not have replayed it yet.
    two.wait_replayed(one.flushed().await).await;
    for round in 0..5 {
        let before = two.count("t").await;
        // Seal under load, so that the walreceiver is stopped while it receives WAL.
        let load = tokio::spawn({
            let client = one.client().await;
            async move {
                let mut acknowledged = 0_i64;
                let insert = "INSERT INTO public.t SELECT g, repeat('x', 500) FROM generate_series(1, 50) g";
                while tokio::time::timeout(Duration::from_millis(700), client.execute(insert, &[]))
                    .await
                    .is_ok_and(|r| r.is_ok())
                {
                    acknowledged += 50;
                }
                acknowledged
            }
        });
        tokio::time::sleep(Duration::from_millis(150)).await;
        let start = Instant::now();
        let end = two.seal().await;
        println!("round {round}: sealed in {:?} at {end}", start.elapsed());
        let acknowledged = load.await.unwrap();
        assert!(acknowledged > 0, "the load wrote nothing");
        let there = two.count("t").await - before;
        assert!(there >= acknowledged, "{acknowledged} rows acknowledged, {there} there");
        let session = two.session().await;
        assert!(seal::has_no_walreceiver(&two.layout, &session, "pg").await.unwrap());
        assert_eq!(two.find_end_of_wal().await, end, "the end does not move");
        // Resume streaming, because the last commit of `load` still waits for `two`.
        two.follow(&one).await;
        two.wait_streaming().await;
        two.wait_replayed(one.flushed().await).await;
    }
});

each_major!(p13_a_replay_conflict_does_not_keep_the_stream_alive, async |lab| {
    let mut one = PgMember::primary(&lab, 1).await;
    let mut two = PgMember::new(&lab, 2);
    let endless = [("max_standby_streaming_delay", "-1"), ("max_standby_archive_delay", "-1")];
    two.settings.user = user_parameters(&endless, &[]);
    one.admit(two.incarnation).await;
    two.clone_data_from(&one.upstream(), COPY_TIMEOUT, |_| {}).await.unwrap();
    two.start_standby(Some(one.upstream())).await;
    two.wait_streaming().await;
    one.set_names(any_of(&[&two])).await;
    let client = one.client().await;
    client.batch_execute("CREATE TABLE public.t AS SELECT generate_series(1, 1000) AS x").await.unwrap();
    two.wait_replayed(one.flushed().await).await;
    // A lock on the standby blocks the replay of the exclusive lock that the primary takes next.
    let reader = two.client().await;
    reader.batch_execute("BEGIN; LOCK TABLE public.t IN ACCESS SHARE MODE").await.unwrap();
    client
        .batch_execute("BEGIN; LOCK TABLE public.t; INSERT INTO public.t VALUES (0); COMMIT")
        .await
        .unwrap();
    client.batch_execute("INSERT INTO public.t VALUES (-1)").await.unwrap();
    let acknowledged = one.flushed().await;
    let seen = two.observe_standby().await;
    assert!(seen.replayed < Some(acknowledged), "replay is not held up: {seen:?}");

    let start = Instant::now();
    let end = two.seal().await;
    println!("sealed in {:?}", start.elapsed());
    assert!(end.lsn >= acknowledged, "{end} < {acknowledged}");
    assert_eq!(two.count("t").await, 1002);
});

each_major!(p13_a_frozen_startup_process_is_reported_as_stuck, async |lab| {
    let (_one, mut two) = PgMember::pair(&lab).await;
    let startup = two.process("startup").await;
    send_signal(startup, Signal::STOP);
    let session = two.session().await;
    let timeout = Duration::from_millis(600);
    let error =
        seal::stop_receiving(&two.layout, &session, &two.settings, AllSessions, timeout).await.unwrap_err();
    assert!(matches!(error, seal::SealError::Stuck { .. }), "{error:?}");
    // Recover by killing the server and starting it without an upstream.
    two.kill().await;
    two.start_standby(None).await;
    let end = two.find_end_of_wal().await;
    assert_eq!(end.timeline, Timeline(1));
});

each_major!(p08_a_killed_standby_still_reports_what_it_had_acknowledged, async |lab| {
    let (mut one, mut two) = PgMember::synchronous_pair(&lab).await;
    // Pause replay, so that a lot of WAL is flushed and acknowledged but not replayed.
    let session = two.session().await;
    session.rows("pause", "SELECT pg_wal_replay_pause()", &[]).await.unwrap();
    let client = one.client().await;
    client.batch_execute("CREATE TABLE public.t AS SELECT generate_series(1, 50000) AS x").await.unwrap();
    let acknowledged = one.flushed().await;
    drop(session);
    two.kill().await;
    one.kill().await;
    // After a restart, the receive position does not show the end of WAL. If the upstream sends nothing, the
    // position is the start of a segment. Without an upstream, there is no receive position.
    two.start_standby(Some(one.upstream())).await;
    let asked =
        two.wait_for("request", |o| matches!(o, Observation::Standby(s) if s.received.is_some())).await;
    let Observation::Standby(seen) = asked else { panic!("no standby") };
    let received = seen.received.unwrap();
    assert!(received < acknowledged && received.0 % two.control().await.segment.bytes() == 0, "{seen:?}");
    two.kill().await;
    two.start_standby(None).await;
    let end = two.find_end_of_wal().await;
    let seen = two.observe_standby().await;
    assert_eq!(seen.received, None, "{seen:?}");
    assert!(end.lsn >= acknowledged, "{end} < {acknowledged}");
    assert_eq!(two.count("t").await, 50_000);
});

each_major!(a_paused_replay_is_resumed_by_the_seal, async |lab| {
    let (one, mut two) = PgMember::synchronous_pair(&lab).await;
    let session = two.session().await;
    session.rows("pause", "SELECT pg_wal_replay_pause()", &[]).await.unwrap();
    one.commit("CREATE TABLE public.t AS SELECT 1 AS x").await;
    let acknowledged = one.flushed().await;
    // Connect a client that sends nothing. The seal must not wait for this client's authentication timeout.
    let _silent = tokio::net::TcpStream::connect(("127.0.0.1", two.layout.port())).await.unwrap();
    let start = Instant::now();
    assert!(two.seal().await.lsn >= acknowledged);
    assert!(start.elapsed() < Duration::from_secs(10), "{:?}", start.elapsed());
    assert_eq!(two.count("t").await, 1);
});

each_major!(p23_a_clean_stop_ends_where_the_standby_ends, async |lab| {
    let (mut one, mut two) = PgMember::pair(&lab).await;
    one.sql("CREATE TABLE public.t AS SELECT 1 AS x").await;
    one.stop(ShutdownMode::Fast).await;
    let control = one.control().await;
    // Add empty segments, like preallocated ones, to check that `shutdown_end` gives `pg_waldump` a file
    // name. Without one, `pg_waldump` would read the segment size from any file, and fail on an empty one.
    for number in 0..64 {
        let ahead = one.layout.wal().join(format!("{:08X}{:016X}", 0xFF, number));
        std::fs::write(ahead, [0; 8192]).unwrap();
    }
    let end = one.reader().await.shutdown_end(&control, TIMEOUT).await.unwrap();
    assert!(end.lsn > control.checkpoint);
    assert_eq!(two.seal().await, end, "the fast stop waited for the standby");
    // A killed server has no shutdown checkpoint.
    two.kill().await;
    let control = two.control().await;
    assert!(two.reader().await.shutdown_end(&control, TIMEOUT).await.is_err());
});

each_major!(p19_a_standby_with_too_low_values_restarts_with_those_of_its_log, async |lab| {
    let (mut one, mut two) = PgMember::pair(&lab).await;
    one.stop(ShutdownMode::Fast).await;
    let higher = [
        ("max_connections", 150),
        ("max_locks_per_transaction", 200),
        ("max_prepared_transactions", 5),
        ("max_wal_senders", 25),
        ("max_worker_processes", 12),
    ]
    .map(|(name, value)| (name.to_owned(), value));
    let text = higher.clone().map(|(name, value): (_, u64)| (name, value.to_string()));
    one.settings.user = postgres::settings::UserParameters::new(text, []).unwrap();
    one.start_primary().await;
    one.sql("CREATE TABLE public.t AS SELECT 1 AS x").await;
    two.wait_for("pause", |o| matches!(o, Observation::Standby(s) if s.paused)).await;
    two.kill().await;

    let control = two.control().await;
    let floors = postgres::settings::floors(&control, &two.settings.user.effective(), lab.binaries.major());
    assert_eq!(floors, BTreeMap::from(higher.clone()));
    // `floors` holds the minimum parameter values that the WAL requires. Omitting any one fails the start.
    for (name, value) in higher {
        two.settings.protocol.floors = floors.clone();
        two.settings.protocol.floors.remove(&name);
        two.try_start_standby().await;
        assert!(two.ends_within(TIMEOUT).await, "it runs with a lower {name}\n{}", two.log());
        let log = two.log();
        let last = log.rsplit("recovery aborted because of insufficient parameter settings").next();
        let last = last.unwrap_or_default();
        assert!(last.contains(&format!("{name} = ")), "{name}\n{log}");
        assert!(last.contains(&format!("where its value was {value}")), "{name}\n{log}");
    }
    two.settings.protocol.floors = floors;
    two.start_standby(Some(one.upstream())).await;
    two.wait_replayed(one.flushed().await).await;
    assert_eq!(two.count("t").await, 1);
});

each_major!(p08_a_record_that_is_on_disk_and_not_replayed_is_never_missed, async |lab| {
    let (one, mut two) = PgMember::synchronous_pair(&lab).await;
    let client = one.client().await;
    client.batch_execute("CREATE TABLE public.t (x int)").await.unwrap();
    two.wait_replayed(one.flushed().await).await;
    let startup = two.process("startup").await;
    send_signal(startup, Signal::STOP);
    client.batch_execute(INSERT).await.unwrap();
    let acknowledged = one.flushed().await;
    // Stop the stream by hand, because `stop_receiving` needs the startup process, which is frozen.
    two.settings.protocol.upstream = None;
    two.reload_protocol().await;
    let session = two.session().await;
    send_signal(two.process("walreceiver").await, Signal::TERM);
    wait_until("the walreceiver has exited", async || {
        seal::has_no_walreceiver(&two.layout, &session, "pg").await.unwrap()
    })
    .await;
    let early = two.find_end_of_wal_within(PATIENCE).await;
    assert!(early.lsn >= acknowledged, "{early}, acknowledged {acknowledged}");
    send_signal(startup, Signal::CONT);
    assert_eq!(two.find_end_of_wal().await, early);
    assert_eq!(two.count("t").await, 1);
});

each_major!(p08_a_log_that_ends_with_its_segment_is_measured_at_once, async |lab| {
    let (mut one, mut two) = PgMember::pair(&lab).await;
    let session = one.session().await;
    session.sql("CREATE TABLE public.t AS SELECT 1 AS x").await;
    session.rows("switch", "SELECT pg_switch_wal()::text", &[]).await.unwrap();
    let written = one.flushed().await;
    two.wait_replayed(written).await;
    one.kill().await;
    let start = Instant::now();
    let end = two.seal().await;
    // The seal must tell `pg_waldump` where the files end, or it would wait five seconds for the next one.
    assert!(start.elapsed() < Duration::from_secs(4), "{:?}", start.elapsed());
    assert!(end.lsn >= written, "{end} < {written}");
});
