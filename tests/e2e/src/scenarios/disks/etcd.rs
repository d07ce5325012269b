//! etcd is restored from a snapshot whose record is older than the members' copies. The volumes stay as they are.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use api::health::Kind;
use ha::Record;

use super::{DiskTrial, is_healthy};
use crate::cluster::{HANG_LIMIT, HEAL_TIMEOUT};
use crate::faults;
use crate::scenarios::failover::switch_over;
use crate::snapshot::ClusterSnapshot;
use crate::world::E2eWorld;

/// How the manual says to restore.
const AS_ADVISED: &[&str] = &["--bump"];
/// Resource versions go back.
const PLAINLY: &[&str] = &[];

pub(crate) async fn restore_and_reboot(world: &E2eWorld) -> Result<()> {
    let trial = start_and_save(world).await?;
    let newest = change_leader(&trial).await?;
    trial.cut_all_power().await?;
    faults::restore_etcd(world, PLAINLY).await?;
    expect_repair(&trial, &newest).await?;
    Box::pin(fail_over_and_finish(trial)).await
}

pub(crate) async fn restore_under_pods(world: &E2eWorld) -> Result<()> {
    let trial = start_and_save(world).await?;
    let newest = change_leader(&trial).await?;
    faults::restore_etcd(world, PLAINLY).await?;
    expect_repair(&trial, &newest).await?;
    Box::pin(fail_over_and_finish(trial)).await
}

/// Clients notice nothing here, but an outdated record would block the next election.
pub(crate) async fn restore_with_same_leader(world: &E2eWorld) -> Result<()> {
    let trial = start_and_save(world).await?;
    let saved = trial.cluster.snapshot(world).await?.record.context("there is no record")?;
    faults::freeze(world, &trial.standbys[1]).await?;
    let has_changed = |seen: &ClusterSnapshot| seen.record.as_ref().is_some_and(|it| saved.is_older_than(it));
    trial.cluster.wait_until(world, "the record changes", HEAL_TIMEOUT, has_changed).await?;
    let newest = trial.heal().await?.record.context("there is no record")?;
    faults::restore_etcd(world, AS_ADVISED).await?;
    expect_repair(&trial, &newest).await?.ensure_no_failover_since(&trial.before)?;
    Box::pin(fail_over_and_finish(trial)).await
}

/// The silent member could have the newest copy, so no record may be rebuilt without it.
pub(crate) async fn restore_with_silent_member(world: &E2eWorld) -> Result<()> {
    let trial = start_and_save(world).await?;
    let newest = change_leader(&trial).await?;
    let copies = trial.identify_copies().await?;
    let silent = &trial.standbys[1];
    faults::cut_power(world, &silent.node).await?;
    faults::restore_etcd(world, AS_ADVISED).await?;
    let waits = |seen: &ClusterSnapshot| {
        let mut conditions = seen.status().into_iter().flat_map(|status| &status.operator.conditions);
        seen.record.is_none() && !is_healthy(seen) && conditions.any(|it| it.message.contains(&silent.pod))
    };
    trial.cluster.wait_until(world, "the status names the silent member", HEAL_TIMEOUT, waits).await?;
    tokio::time::sleep(Duration::from_secs(10)).await;
    let seen = trial.cluster.snapshot(world).await?;
    ensure!(waits(&seen), "the operator has not waited for {}: {seen}", silent.pod);
    world.say(format!("{:?}", seen.condition(Kind::Ready)));
    expect_repair(&trial, &newest).await?;
    ensure!(trial.identify_copies().await? == copies, "a member was cloned");
    trial.finish().await
}

/// The restored record and the first leader's own copy agree that it still leads.
pub(crate) async fn restore_with_stale_leader(world: &E2eWorld) -> Result<()> {
    let trial = start_and_save(world).await?;
    faults::cut_power(world, &trial.leader.node).await?;
    trial.wait_for_rows().await?;
    let newest = trial.cluster.snapshot(world).await?.record.context("there is no record")?;
    trial.cut_all_power().await?;
    faults::restore_etcd(world, PLAINLY).await?;
    expect_repair(&trial, &newest).await?;
    trial.finish().await
}

async fn start_and_save(world: &E2eWorld) -> Result<Box<DiskTrial<'_>>> {
    let trial = DiskTrial::start(world).await?;
    trial.heal().await?;
    world.rig(&["etcd", "save"]).await?;
    Ok(trial)
}

async fn change_leader(trial: &DiskTrial<'_>) -> Result<Record> {
    let after = switch_over(trial.world, &trial.cluster, Some(trial.standbys[0].pod.clone())).await?;
    trial.wait_for_rows().await?;
    after.record.context("there is no record")
}

async fn expect_repair(trial: &DiskTrial<'_>, newest: &Record) -> Result<ClusterSnapshot> {
    let (world, start) = (trial.world, Instant::now());
    faults::end_all(world).await?;
    let is_current =
        |seen: &ClusterSnapshot| seen.record.as_ref().is_some_and(|it| !it.is_older_than(newest));
    trial.cluster.wait_until(world, "the record is current again", HEAL_TIMEOUT, is_current).await?;
    trial.wait_for_rows().await?;
    world.say(format!("a current record and writes after {:.0?}", start.elapsed()));
    trial.heal().await
}

async fn fail_over_and_finish(trial: Box<DiskTrial<'_>>) -> Result<()> {
    let (world, cluster) = (trial.world, &trial.cluster);
    let before = cluster.snapshot(world).await?;
    cluster.delete_pod(world, &before.leader_pod()?.name, Some(0)).await?;
    cluster.wait_until(world, "a later epoch", HANG_LIMIT, |seen| seen.epoch() > before.epoch()).await?;
    trial.finish().await
}
