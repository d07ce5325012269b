//! Volumes that hang, fail or are slow. The leader must change only if that helps.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use api::VolumeFault;
use api::health::Kind;
use futures::future::try_join_all;
use serde_json::json;

use super::DiskTrial;
use crate::client::gaps;
use crate::cluster::{HANG_LIMIT, HEAL_TIMEOUT, report_duration};
use crate::faults::MemberDisk;
use crate::snapshot::ClusterSnapshot;
use crate::world::{E2eWorld, now};

const MAX_GAP: Duration = Duration::from_secs(30);
/// Twice the default of `failover.volumeTimeout`.
const STALL: Duration = Duration::from_secs(40);
/// How long after a stall the standbys count as unsteady. A late failover would come then.
const AFTERMATH: Duration = Duration::from_secs(20);
const SLOW_MIB_PER_SECOND: u32 = 2;

pub(crate) async fn hang_leader(world: &E2eWorld) -> Result<()> {
    let trial = DiskTrial::start(world).await?;
    let since = now();
    MemberDisk::of(world, &trial.leader).await?.hang(world).await?;
    expect_failover(&trial, since).await?;
    trial.expect_fault(&trial.leader, VolumeFault::Stalled).await?;
    trial.finish().await
}

pub(crate) async fn fail_leader(world: &E2eWorld) -> Result<()> {
    let trial = DiskTrial::start(world).await?;
    let since = now();
    MemberDisk::of(world, &trial.leader).await?.fail(world).await?;
    expect_failover(&trial, since).await?;
    let message = trial.expect_fault(&trial.leader, VolumeFault::IoError).await?;
    ensure!(message.contains("I/O error"), "the condition does not name the error: {message}");
    let status = json!(trial.cluster.snapshot(world).await?.status()).to_string();
    ensure!(!status.contains("is gone"), "the status says that data is gone: {status}");

    let old = trial.before.leader_pod()?;
    let is_deleted =
        |seen: &ClusterSnapshot| seen.member(&old.name).is_none_or(|it| it.terminating || it.uid != old.uid);
    trial.cluster.wait_until(world, "the pod is deleted", HEAL_TIMEOUT, is_deleted).await?;
    // On the rig, only a reboot mounts the volume again, so the fault outlasts the pod.
    tokio::time::sleep(Duration::from_secs(5)).await;
    let seen = trial.cluster.snapshot(world).await?;
    ensure!(
        seen.condition(Kind::VolumeFaulty).is_some_and(|it| it.status == "True"),
        "the fault is forgotten: {seen}"
    );
    trial.finish().await
}

pub(crate) async fn hang_all(world: &E2eWorld) -> Result<()> {
    let trial = DiskTrial::start(world).await?;
    let copies = trial.identify_copies().await?;
    let disks = try_join_all(trial.members().map(|member| MemberDisk::of(world, member))).await?;
    try_join_all(disks.iter().map(|disk| disk.hang(world))).await?;
    tokio::time::sleep(STALL).await;
    trial.expect_fault(&trial.leader, VolumeFault::Stalled).await?;
    trial.heal().await?;
    tokio::time::sleep(AFTERMATH).await;
    ensure_undisturbed(&trial, &copies).await?;
    trial.finish().await
}

/// Only the leader is slow, so that its standbys could take over.
pub(crate) async fn load_slow_leader(world: &E2eWorld) -> Result<()> {
    let trial = DiskTrial::start(world).await?;
    let copies = trial.identify_copies().await?;
    MemberDisk::of(world, &trial.leader).await?.slow_down(world, SLOW_MIB_PER_SECOND).await?;
    let start = Instant::now();
    // About 50 MB of WAL. The load runs in the background, because it outlasts the limit of a command.
    let load = "CREATE TABLE bulk AS SELECT repeat('x', 1000) FROM generate_series(1, 50000)";
    let script =
        r#"psql -U postgres app -c "$0" -c CHECKPOINT -c 'CREATE TABLE loaded ()' >/dev/null 2>&1 &"#;
    trial.exec(&trial.leader, &["sh", "-c", script, load]).await?;
    tokio::time::sleep(STALL / 2).await;
    let (standby, is_loaded) = (&trial.standbys[0], "SELECT to_regclass('loaded') IS NOT NULL");
    ensure!(trial.sql(standby, is_loaded).await? == "f", "the disk is not slow");
    trial.wait_for_answer(standby, is_loaded, "t").await?;
    world.say(format!("the load took {:.0?}", start.elapsed()));
    trial.wait_for_answer(standby, "SELECT count(*) FROM bulk", "50000").await?;
    ensure_undisturbed(&trial, &copies).await?;
    trial.finish().await
}

async fn expect_failover(trial: &DiskTrial<'_>, since: u64) -> Result<()> {
    let DiskTrial { world, cluster, client, before, .. } = trial;
    cluster.wait_until(world, "another leader", HANG_LIMIT, |seen| seen.leader() != before.leader()).await?;
    trial.wait_for_rows().await?;
    let (_, longest) = gaps(&client.between(world, since, now()).await?);
    report_duration(world, "longest gap", longest, MAX_GAP, MAX_GAP)
}

async fn ensure_undisturbed(trial: &DiskTrial<'_>, copies: &[String]) -> Result<()> {
    trial.heal().await?.ensure_untouched_since(&trial.before)?;
    let now = trial.identify_copies().await?;
    ensure!(now == copies, "a member was cloned: {copies:?} became {now:?}");
    Ok(())
}
