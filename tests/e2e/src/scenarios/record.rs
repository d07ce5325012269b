//! The Lease with the record is deleted: writes go on, and the record is restored.
//!
//! Turned red when the restored record lacks a member, a new record replaces the old one, the primary steps down, or members
//! reject a record that the agent's `record` command printed as tampered with.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::names::{labels, paths};
use ha::Record;
use k8s_openapi::api::coordination::v1::Lease;
use kube::ResourceExt as _;
use kube::api::PostParams;

use crate::client::{Client, gaps, list};
use crate::cluster::{Cluster, FORM, HEAL};
use crate::faults::{Fault, exec};
use crate::judge;
use crate::scenarios::{control, failover};
use crate::snapshot::Snapshot;
use crate::wait;
use crate::world::{World, now};

/// How long the record stays deleted while the operator is down. This is long enough for the members to notice the
/// loss, and none of them may restore the record.
const LOST: Duration = Duration::from_secs(8);
/// Writes must not be affected, so a longer gap is an error.
const GAP: Duration = Duration::from_secs(5);

/// The operator restores the record from the copies of the members.
pub(crate) async fn deleted(world: &World) -> Result<()> {
    let cluster = world.shared().await?;
    let before = cluster.whole(world, 3, FORM).await?;
    let client = failover::start_bystander(world, &cluster, &before).await?;
    let since = now();
    Fault::RecordDeleted.inject(world, &cluster, before.leader_pod()?).await?;
    ensure_undisturbed(world, &cluster, client, &before, since).await
}

/// Without an operator a user restores the record as the manual describes.
pub(crate) async fn restored_by_hand(world: &World) -> Result<()> {
    let cluster = world.shared().await?;
    let before = cluster.whole(world, 3, FORM).await?;
    let client = failover::start_bystander(world, &cluster, &before).await?;
    let operator = control::find_operator(world).await?;
    let replicas = operator.spec.replicas.unwrap_or(2);
    control::scale(world, &operator, 0).await?;
    let since = now();
    let restored = async {
        Fault::RecordDeleted.inject(world, &cluster, before.leader_pod()?).await?;
        // The fault lasts this long.
        tokio::time::sleep(LOST).await;
        let during = cluster.look(world).await?;
        ensure!(during.record.is_none(), "somebody made a record without the operator: {during}");
        restore(world, &cluster, &before).await
    }
    .await;
    control::scale(world, &operator, replicas).await?;
    restored?;
    ensure_undisturbed(world, &cluster, client, &before, since).await
}

/// Creates the Lease from the newest copy that a member has.
async fn restore(world: &World, cluster: &Cluster, before: &Snapshot) -> Result<()> {
    let mut newest: Option<(Record, Lease)> = None;
    for member in &before.members {
        let pod = &member.name;
        let printed = exec(world, &cluster.namespace, pod, &[paths::AGENT, "record"]).await?;
        let lease: Lease =
            serde_json::from_str(&printed).with_context(|| format!("read what {pod} keeps"))?;
        let text =
            lease.annotations().get(labels::RECORD).with_context(|| format!("{pod} keeps no record"))?;
        let record: Record = serde_json::from_str(text).with_context(|| format!("read {pod}'s record"))?;
        if newest.as_ref().is_none_or(|(known, _)| known.is_older_than(&record)) {
            newest = Some((record, lease));
        }
    }
    let (_, lease) = newest.context("there is no member")?;
    let created = world.api::<Lease>(&cluster.namespace).create(&PostParams::default(), &lease).await;
    created.map(drop).context("create the record")
}

/// Checks that the Lease is back with the same primary and epoch, and that writes went on.
async fn ensure_undisturbed(
    world: &World,
    cluster: &Cluster,
    client: Client,
    before: &Snapshot,
    since: u64,
) -> Result<()> {
    let ((), took) = wait::until("the record is back", HEAL, async || {
        let seen = cluster.look(world).await?;
        wait::when(seen.record.is_some(), || seen.to_string())
    })
    .await?;
    world.say(format!("the record was back within {:.1} s", took.as_secs_f64()));
    let after = judge::wait_for_one_primary(world, cluster, &client, 3, HEAL).await?;
    let epoch = |seen: &Snapshot| seen.record.as_ref().map(|record| record.epoch);
    ensure!(
        after.leader() == before.leader() && epoch(&after) == epoch(before),
        "the roles changed: {before} became {after}"
    );
    let logs = client.between(world, since, now()).await?;
    let (text, longest) = gaps(&logs);
    world.say(format!("longest gap meanwhile: {text}"));
    ensure!(longest < GAP, "writes stopped for {longest:?}: {}", list(&logs));
    client.finish(world, cluster).await?;
    Ok(())
}
