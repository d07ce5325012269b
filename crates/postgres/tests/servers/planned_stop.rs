//! Tests how frozen standbys and the archiver delay a planned stop, and how to end the delay (P17).

use std::sync::Arc;
use std::time::{Duration, Instant};

use postgres::command::controldata::ClusterState;
use postgres::replication::standbys::walsenders;
use postgres::settings::ArchiveMode;
use postgres::{Session, server, wal::archiver};
use rustix::process::Signal;

use crate::common::{
    PgLab, PgMember, ShutdownMode, TIMEOUT, TestQueries, any_of, each_major, is_alive, send_signal,
    wait_gone, wait_until,
};

/// Much shorter than [`LONG_TIMEOUT`], which is how long a frozen standby delays a stop.
const SOON: Duration = Duration::from_secs(20);
/// With the usual 5 s, a slow machine drops the frozen standby before the test has looked at it.
const LONG_TIMEOUT: &str = "wal_sender_timeout=10min";

async fn stream_with_long_timeout(primary: &PgMember, standby: &PgMember) {
    let session = primary.session().await;
    let find_stream = async || {
        let senders = walsenders(&session).await.unwrap();
        senders
            .iter()
            .find(|it| it.is_streaming() && it.member() == Some(standby.incarnation))
            .map(|it| it.pid)
    };
    wait_until("a stream", async || find_stream().await.is_some()).await;
    let first = find_stream().await;
    let conninfo: String = standby.session().await.get("SHOW primary_conninfo").await;
    let conninfo = conninfo.replace("wal_sender_timeout=5s", LONG_TIMEOUT).replace('\'', "''");
    standby.override_setting(&format!("primary_conninfo = '{conninfo}'")).await;
    wait_until("a new stream", async || ![None, first].contains(&find_stream().await)).await;
}

each_major!(p17_a_frozen_standby_holds_a_fast_stop_up, async |lab| {
    let (mut one, two) = PgMember::pair(&lab).await;
    stream_with_long_timeout(&one, &two).await;
    let receiver = two.process("walreceiver").await;
    send_signal(receiver, Signal::STOP);
    one.request_stop(ShutdownMode::Fast);
    assert!(!one.ends_within(Duration::from_millis(1500)).await, "nobody waited for the frozen one");
    send_signal(receiver, Signal::CONT);
    assert!(one.ends_within(TIMEOUT).await);
});

/// `one` is the primary, `two` a healthy standby, and `three` a standby with a frozen walreceiver. `good` and
/// `frozen` are the pids of the walsenders for `two` and `three`.
struct FrozenCluster {
    one: PgMember,
    two: PgMember,
    three: PgMember,
    good: i32,
    frozen: i32,
}

async fn frozen(lab: &Arc<PgLab>, statements: &str) -> FrozenCluster {
    let (mut one, two) = PgMember::pair(lab).await;
    let three = PgMember::standby_of(&mut one, 3).await;
    one.set_names(any_of(&[&two, &three])).await;
    stream_with_long_timeout(&one, &two).await;
    stream_with_long_timeout(&one, &three).await;
    send_signal(three.process("walreceiver").await, Signal::STOP);
    one.commit(statements).await;
    let session = one.session().await;
    session.sql("CHECKPOINT").await;
    let streams = walsenders(&session).await.unwrap();
    let of = |member: &PgMember| streams.iter().find(|w| w.member() == Some(member.incarnation)).unwrap().pid;
    let (good, frozen) = (of(&two), of(&three));
    FrozenCluster { one, two, three, good, frozen }
}

/// Waits until the walsender cannot write, even when new WAL wakes it. Socket buffers grow for a while, and a
/// walsender that completes its write after the request to stop holds nothing up.
async fn wait_until_blocked(primary: &PgMember, walsender: i32) {
    let session = primary.session().await;
    let sent = async || {
        session.sql("SELECT pg_logical_emit_message(false, 'x', 'x'); CHECKPOINT").await;
        tokio::time::sleep(Duration::from_millis(500)).await;
        let query = "SELECT sent_lsn::text FROM pg_stat_replication WHERE pid = $1";
        session.rows("sent", query, &[&walsender]).await.unwrap()[0].get::<_, String>(0)
    };
    wait_until("the walsender is blocked", async || sent().await == sent().await).await;
}

// The agent relies on what this test shows. To stop a primary, it watches the walsenders and the control
// file, and then kills the remaining processes (`crates/agent/src/acts/stop.rs`).
each_major!(p17_a_stop_may_be_killed_when_the_good_standbys_walsender_has_ended, async |lab| {
    let FrozenCluster { mut one, mut two, good, frozen, three: _three } =
        frozen(&lab, "CREATE TABLE public.t (x int)").await;
    let checkpointer = server::checkpointer_pid(&one.session().await).await.unwrap();
    one.request_stop(ShutdownMode::Fast);
    wait_gone(good, SOON).await;
    assert_eq!(
        is_alive(checkpointer),
        lab.binaries.major() >= postgres::Major(18),
        "since 18, the checkpointer waits for all walsenders"
    );
    // The walsender for `two` exits only after the control file is updated and `two` has flushed all WAL.
    let control = one.control().await;
    assert_eq!(control.state, ClusterState::ShutDown);
    assert!(is_alive(frozen) && !one.ends_within(Duration::ZERO).await, "nobody waits for the frozen one");
    one.kill().await;
    let end = one.reader().await.shutdown_end(&control, TIMEOUT).await.unwrap();
    assert_eq!(two.seal().await, end, "the target has the whole log");
});

each_major!(p17_a_walsender_in_the_middle_of_a_write_holds_up_the_shutdown_checkpoint_itself, async |lab| {
    // Write more WAL than fits into the socket buffers of the frozen standby's connection.
    let statements = "CREATE TABLE public.t AS SELECT repeat('x', 1000) AS x FROM generate_series(1, 20000)";
    let FrozenCluster { mut one, mut two, good, frozen, three: _three } = frozen(&lab, statements).await;
    wait_until_blocked(&one, frozen).await;
    one.request_stop(ShutdownMode::Fast);
    tokio::time::sleep(Duration::from_millis(700)).await;
    assert_ne!(one.control().await.state, ClusterState::ShutDown, "the checkpoint did not wait");
    assert!(is_alive(good), "its standby would lack the last record");
    // Terminate the frozen standby's walsender, which would otherwise wait for `wal_sender_timeout`. Repeat
    // the signal, because a single SIGTERM does not end a walsender that is blocked in a write.
    let start = Instant::now();
    while is_alive(frozen) {
        assert!(start.elapsed() < SOON, "it does not end\n{}", one.log());
        send_signal(frozen, Signal::TERM);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    println!("ended after {:?}", start.elapsed());
    assert!(one.ends_within(SOON).await, "{}", one.log());
    println!("stopped after {:?}", start.elapsed());
    let end = one.reader().await.shutdown_end(&one.control().await, TIMEOUT).await.unwrap();
    assert_eq!(two.seal().await, end, "the target has the whole log");
});

async fn wait_for_archive_command(session: &Session) {
    let running =
        "SELECT wait_event = 'ArchiveCommand' FROM pg_stat_activity WHERE backend_type = 'archiver'";
    wait_until("archive_command runs", async || session.get::<Option<bool>>(running).await == Some(true))
        .await;
}

each_major!(p17_a_slow_archive_command_holds_a_stop_up_unless_it_is_held, async |lab| {
    let mut one = PgMember::primary(&lab, 1).await;
    let session = one.session().await;
    // `archiver::suspend` does nothing while archiving is off.
    archiver::suspend(&one.layout, &session, &one.settings, TIMEOUT).await.unwrap();
    drop(session);
    one.stop(ShutdownMode::Fast).await;
    one.settings.protocol.archive = ArchiveMode::Command("/bin/sleep 300 && false".to_owned());
    one.start_primary().await;
    let session = one.session().await;
    session.sql("SELECT pg_logical_emit_message(false, 'x', 'x')").await;
    session.rows("switch", "SELECT pg_switch_wal()::text", &[]).await.unwrap();
    wait_for_archive_command(&session).await;
    archiver::suspend(&one.layout, &session, &one.settings, TIMEOUT).await.unwrap();
    let shown = "SELECT current_setting('archive_mode') || current_setting('archive_command')";
    assert_eq!(one.session().await.get::<String>(shown).await, "always");
    drop(session);
    one.request_stop(ShutdownMode::Fast);
    assert!(one.ends_within(SOON).await, "the command holds the stop up\n{}", one.log());

    // The restart resumes archiving. Without `suspend`, the stop waits for the unarchived segment.
    one.start_primary().await;
    let session = one.session().await;
    wait_for_archive_command(&session).await;
    drop(session);
    one.request_stop(ShutdownMode::Fast);
    assert!(!one.ends_within(Duration::from_millis(1500)).await, "nobody waited for the command");
});

each_major!(long_an_archiver_that_was_ended_twice_returns_once_the_postmaster_is_woken, async |lab| {
    const ARCHIVER: &str = "SELECT max(pid) FROM pg_stat_activity WHERE backend_type = 'archiver'";
    let mut one = PgMember::primary(&lab, 1).await;
    one.stop(ShutdownMode::Fast).await;
    one.settings.protocol.archive = ArchiveMode::Command("exec /bin/sleep 300".to_owned());
    one.start_primary().await;
    let session = one.session().await;
    session.sql("SELECT pg_logical_emit_message(false, 'x', 'x')").await;
    session.rows("switch", "SELECT pg_switch_wal()::text", &[]).await.unwrap();
    let find_archiver = async || session.get::<Option<i32>>(ARCHIVER).await;
    // PostgreSQL replaces the archiver at once only if that one has run for 10 s.
    for _ in 0..2 {
        let Some(archiver) = find_archiver().await else { break };
        wait_for_archive_command(&session).await;
        let command = std::fs::read_to_string(format!("/proc/{archiver}/task/{archiver}/children")).unwrap();
        archiver::terminate_command(command.trim().parse().unwrap()).unwrap();
        wait_until("the archiver ends", async || find_archiver().await != Some(archiver)).await;
    }
    assert_eq!(find_archiver().await, None);
    archiver::wake_postmaster(one.layout.clone()).await;
    wait_for_archive_command(&session).await;
});
