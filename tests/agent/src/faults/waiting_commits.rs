//! With default settings, no commit is acknowledged or visible before a standby has it, and a commit that waits
//! hinders neither the agent nor a stop.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use libtest_mimic::Trial;
use postgres::Session;
use postgres::command::controldata;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_postgres::{Config, NoTls};

use crate::member::LocalMember;
use crate::objects::LONG_TIMEOUT;
use crate::pools::checks::{connect, holds, wait_for_writes, wait_until_holds};
use crate::suite::{NETWORK, trial, unless_hanging};
use crate::test_cluster::{TestCluster, postgres_binaries, until};

const CREATE: &str = "CREATE TABLE IF NOT EXISTS public.waiting ()";
const INSERT: &str = "INSERT INTO public.waiting DEFAULT VALUES";
const IS_WAITING: &str = "SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE '%public.waiting%'";
/// Several times `shrinkAfterMs`, and longer than the primary tolerates a silent standby.
const OUTAGE: Duration = Duration::from_secs(7);

pub(crate) fn trials() -> Vec<Trial> {
    vec![
        on_three("cancelled", a_cancelled_commit_is_not_lost),
        on_three("no-standby", nothing_commits_without_a_standby),
        // With pgBackRest, a stop pauses archiving, and so rewrites the file that holds the standby names.
        on_three("busy-stop", a_busy_cluster_stops_cleanly).with_kind("backup-tools"),
        on_three("stop-during-change", a_stop_waits_for_the_standby_names).with_kind("backup-tools"),
        on_three("hanging-stop", a_stop_acknowledges_nothing).with_kind("long"),
        on_three("no-connection", a_standby_joins_while_commits_hold_all_connections).with_kind("long"),
    ]
}

fn on_three(name: &str, test: impl AsyncFnOnce(&TestCluster) -> Result<()> + Send + 'static) -> Trial {
    trial(&format!("waiting-commits::{name}"), async |binaries| {
        let cluster = TestCluster::with_members(NETWORK, binaries, 3).await;
        unless_hanging(test(&cluster)).await.inspect_err(|_| cluster.print_logs())
    })
}

async fn a_cancelled_commit_is_not_lost(cluster: &TestCluster) -> Result<()> {
    let leader = start(cluster, 3).await?;
    let session = Session::open(&leader.layout, LONG_TIMEOUT).await?;
    let senders: Vec<i32> = session
        .value("list", "SELECT array_agg(pid) FROM pg_stat_replication WHERE sync_state = 'quorum'", &[])
        .await?;
    senders.into_iter().filter_map(Pid::from_raw).try_for_each(|pid| kill_process(pid, Signal::STOP))?;
    let insert = begin_waiting(leader).await?;
    for function in ["pg_cancel_backend", "pg_terminate_backend"] {
        let signal = format!("SELECT {function}(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'");
        session.batch("signal", &signal).await?;
        sleep(Duration::from_millis(300)).await;
        ensure!(!insert.is_finished() && rows(leader).await? == 0, "{function} has ended the wait");
    }
    // The frozen supervisor leaves the orphaned sessions time to notice the postmaster's death.
    let reader = connect(leader).await?;
    let postmaster = postgres::server::postmaster_pid(&leader.layout).and_then(Pid::from_raw);
    let supervisor = leader.supervisor().and_then(|pid| Pid::from_raw(pid.cast_signed()));
    kill_process(supervisor.context("no supervisor")?, Signal::STOP)?;
    kill_process(postmaster.context("no postmaster")?, Signal::KILL)?;
    sleep(Duration::from_millis(100)).await;
    let seen = reader.query("TABLE public.waiting", &[]).await;
    ensure!(seen.is_ok_and(|rows| rows.is_empty()), "the postmaster's death has reached a session");
    leader.kill();
    cluster.change_settings(&json!({"failover": {"detectionMs": 2000}}));
    ensure!(insert.await?.is_err(), "the commit was acknowledged");
    until("a new leader", || cluster.status_from("pg-1").or(cluster.status_from("pg-2")).map(drop)).await?;
    wait_for_writes(cluster).await?;
    cluster.writer.verify_rows(&cluster.member("pg-1").layout, Some(LONG_TIMEOUT)).await
}

async fn nothing_commits_without_a_standby(cluster: &TestCluster) -> Result<()> {
    let leader = start(cluster, 3).await?;
    for member in &cluster.members {
        let is_guarded = "SELECT setting LIKE '%/commit_guard.so' AND NOT pending_restart FROM pg_settings
                           WHERE name = 'shared_preload_libraries'";
        ensure!(holds(member, is_guarded).await?, "{} lacks the guard", member.name);
    }
    signal_receivers(cluster, Signal::STOP)?;
    let mut insert = begin_waiting(leader).await?;
    let acknowledged = cluster.writer.acknowledged();
    let early = timeout(OUTAGE, &mut insert).await;
    ensure!(early.is_err(), "{early:?} for a commit that no standby has");
    // One commit of the writer may have been on its way.
    ensure!(rows(leader).await? == 0 && cluster.writer.acknowledged() <= acknowledged + 1);
    signal_receivers(cluster, Signal::CONT)?;
    timeout(LONG_TIMEOUT, insert).await.context("the commit still waits")???;
    ensure!(rows(leader).await? == 1);
    Ok(())
}

async fn a_busy_cluster_stops_cleanly(cluster: &TestCluster) -> Result<()> {
    start(cluster, 3).await?;
    stop_under_load(cluster).await
}

/// A standby's end makes the leader change the names, and the leader's pod is deleted during that change.
async fn a_stop_waits_for_the_standby_names(cluster: &TestCluster) -> Result<()> {
    let leader = start(cluster, 3).await?;
    keep_inserting(leader).await?;
    // A reload reads this view, so the lock holds the change up.
    let locker = Session::open(&leader.layout, LONG_TIMEOUT).await?;
    locker.batch("lock", "BEGIN; LOCK TABLE pg_file_settings").await?;
    cluster.member("pg-1").terminate();
    let is_changing = "SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'relation'";
    wait_until_holds(leader, is_changing).await?;
    leader.terminate();
    // This gives a leader that does not wait for the change time to begin its stop.
    sleep(Duration::from_secs(1)).await;
    locker.batch("unlock", "ROLLBACK").await?;
    ensure_clean_end(leader).await
}

/// Deletes all pods, the leader's last, and fails unless each server stops cleanly.
pub(crate) async fn stop_under_load(cluster: &TestCluster) -> Result<()> {
    keep_inserting(cluster.member("pg-0")).await?;
    cluster.members.iter().rev().for_each(LocalMember::terminate);
    for member in &cluster.members {
        ensure_clean_end(member).await?;
    }
    Ok(())
}

async fn keep_inserting(leader: &LocalMember) -> Result<()> {
    connect(leader).await?.batch_execute(CREATE).await?;
    for _ in 0..8 {
        let client = connect(leader).await?;
        tokio::spawn(async move { while client.batch_execute(INSERT).await.is_ok() {} });
    }
    wait_until_holds(leader, IS_WAITING).await
}

async fn ensure_clean_end(member: &LocalMember) -> Result<()> {
    wait_for_end(member).await?;
    ensure!(is_clean(member).await?, "{} has not stopped cleanly", member.name);
    Ok(())
}

async fn a_stop_acknowledges_nothing(cluster: &TestCluster) -> Result<()> {
    let leader = start(cluster, 3).await?;
    cluster.members[1..].iter().for_each(LocalMember::kill);
    let insert = begin_waiting(leader).await?;
    leader.terminate();
    wait_for_end(leader).await?;
    ensure!(insert.await?.is_err(), "the commit was acknowledged");
    ensure!(!is_clean(leader).await?, "something has ended the wait");
    leader.kill();
    cluster.members.iter().for_each(LocalMember::start);
    cluster.change_settings(&json!({"failover": {"detectionMs": 2000}}));
    wait_for_writes(cluster).await?;
    cluster.writer.verify_rows(&leader.layout, Some(LONG_TIMEOUT)).await
}

/// The agent restarts when an application has filled the server. Superusers then take the reserved connections.
async fn a_standby_joins_while_commits_hold_all_connections(cluster: &TestCluster) -> Result<()> {
    const MOST: usize = 30;
    let leader = start(cluster, 2).await?;
    cluster.writer.stop();
    cluster.member("pg-1").kill();
    let leave = async |config: &Config| {
        for _ in 0..MOST {
            let Ok((client, connection)) = config.connect(NoTls).await else { return Ok(()) };
            let insert = async { tokio::join!(connection, client.batch_execute(INSERT)) };
            ensure!(timeout(Duration::from_millis(200), insert).await.is_err(), "a commit has not waited");
        }
        anyhow::bail!("the connections are not used up")
    };
    leave(Config::new().host(leader.address.to_string()).user("app").dbname("app")).await?;
    leader.kill_agent();
    let probes = "SELECT count(*) = 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND application_name = 'matriarch'";
    wait_until_holds(leader, probes).await?;
    leave(Config::new().host_path(leader.layout.socket_directory()).user("postgres").dbname("app")).await?;
    let are_released = "SELECT count(*) = 0 FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    cluster.member("pg-2").start();
    wait_until_holds(leader, are_released).await?;
    ensure!(holds(leader, "SELECT current_setting('synchronous_standby_names') <> ''").await?);
    Ok(())
}

/// Returns the leader.
async fn start(cluster: &TestCluster, count: usize) -> Result<&LocalMember> {
    cluster.start_both().await?;
    let leader = cluster.member("pg-0");
    if count == 3 {
        cluster.member("pg-2").start();
        cluster.wait_for_two_voters().await?;
        wait_until_holds(leader, "SELECT count(*) = 2 FROM pg_stat_replication WHERE sync_state = 'quorum'")
            .await?;
    }
    wait_for_writes(cluster).await?;
    connect(leader).await?.batch_execute(CREATE).await?;
    Ok(leader)
}

async fn begin_waiting(leader: &LocalMember) -> Result<JoinHandle<Result<(), tokio_postgres::Error>>> {
    let client = connect(leader).await?;
    let insert = tokio::spawn(async move { client.batch_execute(INSERT).await });
    wait_until_holds(leader, IS_WAITING).await?;
    Ok(insert)
}

async fn rows(member: &LocalMember) -> Result<i64> {
    Ok(connect(member).await?.query_one("SELECT count(*) FROM public.waiting", &[]).await?.get(0))
}

fn signal_receivers(cluster: &TestCluster, signal: Signal) -> Result<()> {
    cluster.members[1..].iter().try_for_each(|standby| {
        let receiver = standby.process(": walreceiver").and_then(Pid::from_raw).context("no walreceiver")?;
        Ok(kill_process(receiver, signal)?)
    })
}

async fn wait_for_end(member: &LocalMember) -> Result<()> {
    until("the pod's end", || if member.has_processes() { Err(member.name.clone()) } else { Ok(()) }).await
}

async fn is_clean(member: &LocalMember) -> Result<bool> {
    Ok(controldata::read(&postgres_binaries(), &member.layout.data(), LONG_TIMEOUT).await?.state.is_clean())
}
