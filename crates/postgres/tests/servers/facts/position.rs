//! Tests the meaning of the WAL positions that PostgreSQL reports (P8, P9, P23).

use std::time::{Duration, Instant};

use postgres::settings::ArchiveMode;
use rustix::process::Signal;

use crate::common::{
    INSERT, PgMember, ShutdownMode, TIMEOUT, TestQueries, each_major, send_signal, wait_gone,
};

each_major!(p08_the_startup_process_sleeps_while_acknowledged_log_is_unread, async |lab| {
    const LONG_RETRY_INTERVAL: &str = "wal_retrieve_retry_interval = '1min'";
    let (one, mut two) = PgMember::synchronous_pair(&lab).await;
    let client = one.client().await;
    client.batch_execute("CREATE TABLE public.t (x text)").await.unwrap();
    two.override_setting(LONG_RETRY_INTERVAL).await;
    // The startup process sleeps only if streaming fails twice in a retry interval. Make it fail once now.
    let first = two.process("walreceiver").await;
    send_signal(first, Signal::TERM);
    wait_gone(first, TIMEOUT).await;
    two.wait_streaming().await;
    client.batch_execute("INSERT INTO public.t VALUES ('x')").await.unwrap();
    two.wait_replayed(one.flushed().await).await;

    // Two events wake the startup process: new WAL and the walreceiver's exit. Freeze the process during
    // both, so that it wakes only once. It then sees the exit first, and sleeps without reading the WAL.
    let startup = two.process("startup").await;
    send_signal(startup, Signal::STOP);
    let much = "INSERT INTO public.t SELECT repeat('x', 1000) FROM generate_series(1, 1000)";
    client.batch_execute(much).await.unwrap();
    let acknowledged = one.flushed().await;
    two.settings.protocol.upstream = None;
    two.settings.write_protocol(&two.layout).await.unwrap();
    two.override_setting(LONG_RETRY_INTERVAL).await;
    let receiver = two.process("walreceiver").await;
    send_signal(receiver, Signal::TERM);
    wait_gone(receiver, TIMEOUT).await;
    send_signal(startup, Signal::CONT);

    let session = two.session().await;
    let event = "SELECT coalesce(wait_event, '') FROM pg_stat_activity WHERE backend_type = 'startup'";
    let start = Instant::now();
    let mut asleep = 0;
    while start.elapsed() < Duration::from_secs(2) {
        let event: String = session.get(event).await;
        asleep += i32::from(event == "RecoveryRetrieveRetryInterval");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let seen = two.observe_standby().await;
    assert!(asleep > 10 && !seen.has_upstream && !seen.streaming, "asleep {asleep} times: {seen:?}");
    assert!(seen.received >= Some(acknowledged), "{seen:?}, acknowledged {acknowledged}");
    let unread = acknowledged.0 - seen.replayed.unwrap().0;
    assert!(unread > 1_000_000, "{unread} bytes unread");
    // The unread WAL is on disk, so the startup process replays it as soon as a signal wakes the process.
    send_signal(startup, Signal::HUP);
    two.wait_replayed(acknowledged).await;
});

each_major!(p09_a_partial_record_keeps_the_receive_position_above_the_replay_position, async |lab| {
    let mut one = PgMember::with_small_buffers(&lab, 1).await;
    let mut two = PgMember::standby_of(&mut one, 2).await;
    one.kill_in_a_record(&two).await;
    let end = two.seal().await;
    let seen = two.observe_standby().await;
    assert!(seen.received > Some(end.lsn), "the whole record arrived: {seen:?}, end {end}");
    assert_eq!(seen.replayed, Some(end.lsn));
    assert_eq!(two.find_end_of_wal().await, end, "and stays so");
});

each_major!(p23_archiving_switches_the_segment_at_a_shutdown, async |lab| {
    let mut one = PgMember::primary(&lab, 1).await;
    one.make_table().await;
    one.stop(ShutdownMode::Fast).await;
    let plain = one.control().await;
    assert!(plain.checkpoint.0 % plain.segment.bytes() > 8192, "in the middle of a segment");
    one.settings.protocol.archive = ArchiveMode::Command("/bin/true".to_owned());
    one.start_primary().await;
    one.sql(INSERT).await;
    one.stop(ShutdownMode::Fast).await;
    let archived = one.control().await;
    assert!(archived.checkpoint.0 % archived.segment.bytes() < 8192, "{}", archived.checkpoint);
    let end = one.reader().await.shutdown_end(&archived, TIMEOUT).await.unwrap();
    assert!(end.lsn > archived.checkpoint, "the end is behind the start that the control file gives");
});
