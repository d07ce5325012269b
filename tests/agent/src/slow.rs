//! Tests that operations on a large database or slow disk are not interrupted while they make progress.
//!
//! The agent aborts a start or stop of PostgreSQL after a timeout without progress. Each operation here takes
//! longer than that timeout.

use std::time::{Duration, Instant};

use postgres::Session;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use throttle::Throttle;

use crate::crash_scenarios::{CrashScenario, advance_restartpoint, open_many_savepoints};
use crate::dirty_pages::start_with_dirty_pages;
use crate::objects::{DEFAULT_SETTINGS, TestSettings};
use crate::test_cluster::{TestCluster, has_roles};

const TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const SLOW_RECOVERY: Duration = Duration::from_secs(30);
const SLOW_CHECKPOINT: Duration = Duration::from_secs(70);
const SLOW_STOP: Duration = Duration::from_secs(30);
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn scenario(cluster: &TestCluster) -> anyhow::Result<()> {
    CrashScenario::Bootstrap.run(cluster, None, None).await?;
    CrashScenario::Clone.run(cluster, None, None).await?;
    follow_with_new_parameters(cluster).await?;
    recover_with_new_parameters(cluster).await
}

/// Changes `shared_buffers`, which needs a restart, and waits until the standby's agent has saved the value.
async fn change_buffers(cluster: &TestCluster, buffers: &str) -> anyhow::Result<()> {
    cluster.apply_settings(TestSettings { buffers, ..DEFAULT_SETTINGS });
    let accepted = cluster.member("pg-1").layout.volume().join("matriarch/kept/parameters.json");
    until("new parameters", async || {
        std::fs::read_to_string(&accepted).is_ok_and(|it| it.contains(buffers)).then_some(())
    })
    .await
}

async fn read_buffers(cluster: &TestCluster) -> anyhow::Result<String> {
    until("an answer", async || {
        let session = Session::open(&cluster.member("pg-1").layout, STATEMENT_TIMEOUT).await.ok()?;
        session.value("look at a parameter", "SHOW shared_buffers", &[]).await.ok()
    })
    .await
}

/// An open transaction with many savepoints on the primary keeps a restarted standby from accepting
/// connections. The standby must stream anyway, even if it started with new parameters. Otherwise it would
/// never learn that the transaction has ended (P29).
async fn follow_with_new_parameters(cluster: &TestCluster) -> anyhow::Result<()> {
    let standby = cluster.member("pg-1");
    change_buffers(cluster, "20MB").await?;
    let open = open_many_savepoints(cluster, "pg-0").await?;
    advance_restartpoint(cluster, "pg-0", "pg-1").await?;
    let before = standby.process(": walreceiver");
    standby.kill();
    standby.start();
    until("a new stream", async || standby.process(": walreceiver").filter(|pid| Some(*pid) != before))
        .await?;
    anyhow::ensure!(
        Session::open(&standby.layout, STATEMENT_TIMEOUT).await.is_err(),
        "it accepts connections"
    );
    open.batch("end the transaction", "COMMIT").await?;
    open.batch("log that no such transaction runs", "CHECKPOINT").await?;
    let buffers = read_buffers(cluster).await?;
    anyhow::ensure!(buffers == "20MB", "the new parameters were given up: {buffers}");
    Ok(())
}

/// A standby keeps its new parameters even if its first start with them needs a long recovery.
async fn recover_with_new_parameters(cluster: &TestCluster) -> anyhow::Result<()> {
    let (leader, standby) = (cluster.member("pg-0"), cluster.member("pg-1"));
    change_buffers(cluster, "24MB").await?;
    // Pause the checkpointer to prevent restartpoints, so that the standby has a lot of WAL to replay.
    let checkpointer = until("a checkpointer", async || standby.process(": checkpointer")).await?;
    kill_process(Pid::from_raw(checkpointer).unwrap(), Signal::STOP)?;
    let session = Session::open(&leader.layout, STATEMENT_TIMEOUT).await?;
    // Write a lot of WAL, then fill a table so large that the standby must flush some of its pages. After a
    // restart, the standby rejects connections until it has replayed all WAL up to those pages' changes.
    let write =
        "SELECT pg_logical_emit_message(false, 'x', repeat('x', 1000000)) FROM generate_series(1, 80);
                 CREATE TABLE public.pages (x text);
                 INSERT INTO public.pages SELECT repeat('x', 1000) FROM generate_series(1, 20000)";
    session.batch("write much", write).await?;
    let written = postgres::failover::promote::flush_position(&session).await?;
    until("all of it on the standby", async || {
        let replayed = "SELECT pg_last_wal_replay_lsn()::text";
        let session = Session::open(&standby.layout, STATEMENT_TIMEOUT).await.ok()?;
        let replayed: String = session.value("look at the log", replayed, &[]).await.ok()?;
        replayed.parse::<ha::Lsn>().is_ok_and(|replayed| replayed >= written).then_some(())
    })
    .await?;
    standby.kill();
    standby.start();
    // Poll often, because an unthrottled replay takes only a fraction of a second.
    let startup = poll("a recovery", Duration::from_millis(2), async || standby.process(": startup")).await?;
    // Allow only 100 KiB/s, so that recovery is slow even if most of the WAL has been replayed by now.
    let throttle = Throttle::process(startup, 100 << 10);
    let early = tokio::time::timeout(SLOW_RECOVERY, read_buffers(cluster)).await;
    drop(throttle);
    anyhow::ensure!(early.is_err(), "the recovery was not slow, or was given up: {early:?}");
    let buffers = read_buffers(cluster).await?;
    anyhow::ensure!(buffers == "24MB", "the new parameters were given up: {buffers}");
    until("the standby's return", async || {
        cluster.record().is_some_and(|record| has_roles(&record, "pg-0", Some("pg-1"))).then_some(())
    })
    .await
}

/// In a switchover, the leader serves clients until most of its dirty pages are written, then stops cleanly.
pub(crate) async fn switch_over_with_dirty_pages(cluster: &TestCluster) -> anyhow::Result<()> {
    // The throttle cannot cut a time slice short, in which the checkpointer writes megabytes. These outlast them.
    start_with_dirty_pages(cluster, 512, 10).await?;
    let leader = cluster.member("pg-0");
    let checkpointer = until("a checkpointer", async || leader.process(": checkpointer")).await?;
    let throttle = Throttle::process(checkpointer, 200 << 10);
    cluster.change_settings(&json!({"handoverAway": ["pg-0"]}));
    let switchover =
        || until("the switchover", async || cluster.record()?.leader.filter(|it| it.name.0 == "pg-1"));
    for _ in 0..2 {
        let before = cluster.writer.acknowledged();
        let early = tokio::time::timeout(SLOW_CHECKPOINT / 2, switchover()).await;
        anyhow::ensure!(early.is_err(), "the checkpoint was not slow, or was given up");
        anyhow::ensure!(cluster.writer.acknowledged() > before + 100, "clients were not served meanwhile");
    }
    drop(throttle);
    switchover().await?;
    anyhow::ensure!(!leader.log(true).contains("killed, it took too long"), "the stop was given up");
    Ok(())
}

/// Only the shutdown checkpoint writes the pages of an unlogged table. So the stop itself is slow.
pub(crate) async fn stop_with_dirty_pages(cluster: &TestCluster) -> anyhow::Result<()> {
    cluster.change_settings(&json!({"postgres": {"parameters": {"shared_buffers": "600MB"}}}));
    cluster.start_both().await?;
    let leader = cluster.member("pg-0");
    let session = Session::open(&leader.layout, TIMEOUT).await?;
    let fill = "CREATE UNLOGGED TABLE public.dirty (x text) WITH (fillfactor = 10);
                INSERT INTO public.dirty SELECT repeat('x', 1000) FROM generate_series(1, 65536)";
    session.batch("write much", fill).await?;
    session.batch("write all other pages", "CHECKPOINT").await?;
    let checkpointer = until("a checkpointer", async || leader.process(": checkpointer")).await?;
    let throttle = Throttle::process(checkpointer, 200 << 10);
    cluster.change_settings(&json!({"handoverAway": ["pg-0"]}));
    until("the stop", async || session.batch("stay connected", "SELECT").await.err()).await?;
    tokio::time::sleep(SLOW_STOP).await;
    anyhow::ensure!(
        leader.process(": checkpointer") == Some(checkpointer),
        "the stop was not slow, or was given up"
    );
    drop(throttle);
    cluster.wait_for_roles("the switchover", "pg-1", None).await?;
    anyhow::ensure!(!leader.log(true).contains("killed, it took too long"), "the stop was given up");
    cluster.writer.verify_rows(&cluster.member("pg-1").layout, None).await
}

async fn until<T>(what: &str, check: impl AsyncFn() -> Option<T>) -> anyhow::Result<T> {
    poll(what, POLL_INTERVAL, check).await
}

async fn poll<T>(what: &str, pause: Duration, check: impl AsyncFn() -> Option<T>) -> anyhow::Result<T> {
    let start = Instant::now();
    loop {
        if let Some(found) = check().await {
            return Ok(found);
        }
        anyhow::ensure!(start.elapsed() < TIMEOUT, "timed out waiting for {what}");
        tokio::time::sleep(pause).await;
    }
}
