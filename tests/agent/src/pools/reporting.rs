//! Tests of a reporting member. Those that need no second standby leave `pg-1` out.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use api::names::ports;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tokio::time::sleep;
use tokio_postgres::Client;

use super::checks::{
    connect, holds, readers, wait_for_label, wait_for_status, wait_for_writes, wait_until_current,
    wait_until_holds,
};
use crate::member::LocalMember;
use crate::strangers::get;
use crate::test_cluster::{TestCluster, WAIT_TIMEOUT, until};

pub(crate) const MEMBER: &str = "pg--reporting-0";
const SUM: &str = "SELECT sum(amount) FROM orders";
const IS_BLOCKED: &str = "SELECT wait_event = 'RecoveryConflictSnapshot' FROM pg_stat_activity
    WHERE backend_type = 'startup'";

/// Starts `pg-0` and the reporting member.
async fn start_without_standby(cluster: &TestCluster) -> anyhow::Result<(&LocalMember, &LocalMember)> {
    cluster.change_settings(&json!({"members": {"pg-1": null}}));
    cluster.member("pg-0").start();
    cluster.wait_for_roles("the first leader", "pg-0", None).await?;
    Ok((cluster.member("pg-0"), start_member(cluster).await?))
}

async fn start_with_standby(cluster: &TestCluster) -> anyhow::Result<&LocalMember> {
    cluster.change_settings(&json!({"failover": {"detectionMs": 2000}}));
    cluster.start_both().await?;
    start_member(cluster).await
}

async fn start_member(cluster: &TestCluster) -> anyhow::Result<&LocalMember> {
    // Periodic acts, such as the check of a pause, are logged only at this level.
    cluster.member(MEMBER).start_with(&[("RUST_LOG", "info,agent::driver::ended_act=debug".to_owned())]);
    wait_for_status(cluster, MEMBER, "streaming", true).await?;
    wait_until_current(cluster, cluster.member(MEMBER)).await?;
    Ok(cluster.member(MEMBER))
}

/// Returns a session on the reporting member whose open transaction blocks replay, because `pg-0` has updated
/// and vacuumed the table that it reads.
async fn block_replay(cluster: &TestCluster) -> anyhow::Result<Client> {
    let (primary, member) = (cluster.member("pg-0"), cluster.member(MEMBER));
    let writer = connect(primary).await?;
    writer.batch_execute("CREATE TABLE orders AS SELECT 1 AS amount FROM generate_series(1, 1000)").await?;
    wait_until_holds(member, "SELECT count(*) = 1000 FROM public.orders").await?;
    let report = connect(member).await?;
    report.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ").await?;
    report.batch_execute(SUM).await?;
    // Feedback would reach the primary within this time.
    sleep(Duration::from_millis(1500)).await;
    writer.batch_execute("UPDATE orders SET amount = 2; SELECT pg_stat_force_next_flush()").await?;
    // An insert of the test's client may keep the rows for a moment.
    for _ in 0..20 {
        writer.batch_execute("VACUUM orders").await?;
        let is_clean =
            "SELECT n_dead_tup = 0 AND n_tup_upd = 1000 FROM pg_stat_user_tables WHERE relname = 'orders'";
        if holds(primary, is_clean).await? {
            wait_until_holds(member, IS_BLOCKED).await?;
            return Ok(report);
        }
        sleep(Duration::from_millis(250)).await;
    }
    anyhow::bail!("VACUUM leaves dead rows on the primary")
}

async fn sum(report: &Client) -> anyhow::Result<i64> {
    Ok(report.query_one(SUM, &[]).await?.get(0))
}

/// With the cluster's parameters, the query would keep dead rows on the primary, or be cancelled.
pub(super) async fn a_query_outlasts_vacuum(cluster: &TestCluster) -> anyhow::Result<()> {
    cluster.change_settings(&json!({
        "postgres": {"parameters": {"hot_standby_feedback": "on", "max_standby_streaming_delay": "10ms"}},
        "pools": {"reporting": {"parameters": {"work_mem": "7MB"}}},
    }));
    let (primary, member) = start_without_standby(cluster).await?;
    let report = block_replay(cluster).await?;
    sleep(Duration::from_secs(1)).await;
    ensure!(sum(&report).await? == 1000, "the query sees the update");
    report.batch_execute("COMMIT").await?;
    wait_until_holds(member, "SELECT sum(amount) = 2000 FROM public.orders").await?;

    let has_own_value = "SELECT current_setting('work_mem') = '7MB'";
    ensure!(holds(member, has_own_value).await? && !holds(primary, has_own_value).await?);
    let is_passive = "SELECT application_name = 's' || substr(slot_name, 2) AND usename = slot_name
        AND sync_state = 'async' AND slot.xmin IS NULL
        FROM pg_stat_replication JOIN pg_replication_slots AS slot ON active_pid = pid";
    ensure!(holds(primary, is_passive).await?, "it streams like a standby");
    ensure!(holds(member, "SELECT count(*) = 0 FROM pg_replication_slots").await?, "it keeps slots");
    wait_for_status(cluster, MEMBER, "pool", "reporting").await?;
    wait_for_label(cluster, MEMBER, Some("replica")).await?;
    ensure!(readers(cluster).is_empty(), "pgread routes to it");
    cluster.record_with_roles("pg-0", None).map(drop).map_err(anyhow::Error::msg)
}

/// The role in the pod's environment counts, even if the settings call the member electable.
pub(super) async fn it_neither_acknowledges_nor_leads(cluster: &TestCluster) -> anyhow::Result<()> {
    let member = start_with_standby(cluster).await?;
    cluster.change_settings(&json!({
        "durability": {"whenShort": "block"},
        "members": {MEMBER: {"electable": true, "servesReads": true}},
    }));
    wait_for_writes(cluster).await?;
    cluster.member("pg-1").kill();
    let writer = connect(cluster.member("pg-0")).await?;
    let commit = tokio::time::timeout(Duration::from_secs(6), writer.batch_execute("CREATE TABLE alone ()"));
    ensure!(commit.await.is_err(), "a commit ends without a standby");
    wait_until_holds(member, "SELECT to_regclass('public.alone') IS NOT NULL").await?;
    ensure!(!readers(cluster).contains(&MEMBER.to_owned()), "pgread routes to it");

    let before = cluster.record_with_roles("pg-0", Some("pg-1")).map_err(anyhow::Error::msg)?;
    cluster.member("pg-0").kill();
    sleep(Duration::from_secs(8)).await;
    ensure!(cluster.record() == Some(before), "the record has changed: {:?}", cluster.record());
    ensure!(connect(member).await?.query_one("SELECT pg_is_in_recovery()", &[]).await?.get::<_, bool>(0));

    cluster.member("pg-0").start();
    cluster.member("pg-1").start();
    wait_until_current(cluster, member).await
}

pub(super) async fn it_follows_a_new_leader(cluster: &TestCluster) -> anyhow::Result<()> {
    let member = start_with_standby(cluster).await?;
    let (idle, report) = (connect(member).await?, block_replay(cluster).await?);
    // The standby keeps WAL for both of its peers.
    wait_until_holds(cluster.member("pg-1"), "SELECT count(restart_lsn) = 2 FROM pg_replication_slots")
        .await?;
    cluster.member("pg-0").kill();
    cluster.wait_for_roles("the failover", "pg-1", None).await?;
    wait_until_current(cluster, member).await?;
    ensure!(sum(&report).await.is_err(), "the query has survived");
    ensure!(sum(&idle).await.context("an idle session was ended")? == 2000);

    // A query that blocks nothing survives a change of the leader.
    cluster.member("pg-0").start();
    cluster.wait_for_roles("the standby's return", "pg-1", Some("pg-0")).await?;
    idle.batch_execute("BEGIN; SELECT 1").await?;
    cluster.change_settings(&json!({"handoverAway": ["pg-1"]}));
    until("the switchover", || cluster.status_from("pg-0").map(drop)).await?;
    wait_until_current(cluster, member).await?;
    idle.batch_execute("COMMIT").await.context("a transaction that blocked nothing was ended")
}

pub(super) async fn it_stays_ready_without_its_stream(cluster: &TestCluster) -> anyhow::Result<()> {
    let (primary, member) = start_without_standby(cluster).await?;
    let report = block_replay(cluster).await?;
    ensure!(holds(primary, "SELECT bool_and(pg_terminate_backend(pid)) FROM pg_stat_replication").await?);
    wait_for_status(cluster, MEMBER, "streaming", false).await?;
    // Longer than another standby stays ready.
    sleep(Duration::from_secs(12)).await;
    let answer = get(member.address, ports::HTTP, "/readyz").await?;
    ensure!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    ensure!(sum(&report).await? == 1000);
    report.batch_execute("COMMIT").await?;
    wait_for_status(cluster, MEMBER, "streaming", true).await?;
    wait_until_current(cluster, member).await
}

pub(super) async fn it_restarts_for_parameters(cluster: &TestCluster) -> anyhow::Result<()> {
    let (primary, member) = start_without_standby(cluster).await?;
    let change = |connections: &str| json!({"postgres": {"parameters": {"max_connections": connections}}, "restart": ["pg-0"]});
    let successes = |act: &str| member.log(true).matches(&format!(r#"succeeded","act":"{act}""#)).count();

    // Following a leader resumes replay, which ends PostgreSQL if it has paused for a parameter. The query
    // keeps replay from that pause until the member follows the restarted primary.
    let report = block_replay(cluster).await?;
    let before = successes("follow");
    cluster.change_settings(&change("40"));
    until("the restarted primary", || if successes("follow") > before { Ok(()) } else { Err("none".into()) })
        .await?;
    report.batch_execute("COMMIT").await?;
    // Nobody asks the member to restart, but it cannot replay otherwise.
    wait_until_holds(member, "SELECT current_setting('max_connections') = '40'").await?;
    ensure!(successes("restart") == 1, "its agent has not restarted it");
    wait_until_current(cluster, member).await?;

    // A user's pause is no reason for a restart. It is repeated, because the member may still begin to follow.
    let session = connect(member).await?;
    let (before, start) = (successes("check-pause"), Instant::now());
    while successes("check-pause") < before + 2 {
        ensure!(start.elapsed() < WAIT_TIMEOUT, "the pause is not checked");
        ensure!(holds(member, "SELECT pg_wal_replay_pause() IS NOT NULL").await?);
        sleep(Duration::from_millis(500)).await;
    }
    session.batch_execute("SELECT 1").await.context("it has restarted")?;

    cluster.change_settings(&json!({"pools": {"reporting": {"parameters": {"shared_buffers": "17MB"}}}}));
    wait_for_status(cluster, MEMBER, "pendingRestart", true).await?;
    cluster.change_settings(&json!({"restart": [MEMBER]}));
    wait_until_holds(member, "SELECT current_setting('shared_buffers') = '17MB'").await?;

    // The primary's restart does not wait for it.
    member.kill();
    wait_for_status(cluster, MEMBER, "streaming", false).await?;
    // The leader's next agent has never heard the member.
    primary.kill_agent();
    cluster.change_settings(&change("50"));
    wait_until_holds(primary, "SELECT current_setting('max_connections') = '50'").await
}

/// In asynchronous mode, a stop waits for every walsender that is left.
pub(super) async fn no_switchover_waits_for_it(cluster: &TestCluster) -> anyhow::Result<()> {
    cluster.change_settings(&json!({"durability": {"mode": "async"}}));
    let primary = cluster.member("pg-0");
    primary.start();
    wait_for_writes(cluster).await?;
    cluster.member("pg-1").start();
    wait_for_status(cluster, "pg-1", "streaming", true).await?;
    let member = start_member(cluster).await?;

    let receiver = member.process(": walreceiver").and_then(Pid::from_raw).context("no walreceiver")?;
    cluster.change_settings(&json!({"handoverAway": ["pg-0"]}));
    kill_process(receiver, Signal::STOP)?;
    until("the switchover", || cluster.status_from("pg-1").map(drop)).await?;
    let log = primary.log(true);
    let has_waited = log.contains("due to replication timeout") || log.contains("killed, it took too long");
    ensure!(!has_waited, "the stop has waited for the frozen member");
    // The member's agent may have ended the process already.
    let _ = kill_process(receiver, Signal::CONT);
    wait_until_current(cluster, member).await
}

/// `fill` leaves less than a tenth of the member's volume.
pub(crate) async fn it_ends_queries_before_its_volume_is_full(
    cluster: &TestCluster,
    fill: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (_, member) = start_without_standby(cluster).await?;
    let report = block_replay(cluster).await?;
    fill()?;
    wait_until_current(cluster, member).await?;
    ensure!(sum(&report).await.is_err(), "the query has survived");
    until("the warning", || {
        let is_warned = member.log(true).contains("Raise storage.size of the pool reporting");
        if is_warned { Ok(()) } else { Err("none".to_owned()) }
    })
    .await
}
