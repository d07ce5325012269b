//! Planned work under load needs no human: a drain of every node, a roll-out, a stop and a start.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use api::health::Kind;
use api::names;
use api::requests::{Request as _, Restart};
use futures::TryStreamExt as _;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::{LogParams, WatchEvent, WatchParams};
use serde_json::json;

use super::lifecycle::request_instances;
use crate::client::{ClientOptions, ClientPod};
use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::faults;
use crate::judge;
use crate::snapshot::{ClusterSnapshot, MemberPod, record_of};
use crate::steps::{expect_condition, sql};
use crate::world::{E2eWorld, now};

/// With this column, each row says for which standbys its commit was to wait. Polling could miss a moment.
const NOTE_STANDBY_NAMES: &str =
    "ALTER TABLE t ADD standby_names text DEFAULT current_setting('synchronous_standby_names')";
const ROWS_WITHOUT_STANDBY: &str = "SELECT count(*) FROM t WHERE standby_names = ''";
const GAP_TARGET: Duration = Duration::from_secs(3);

/// Fails if a commit of three members with default settings is ever on one volume.
pub(crate) async fn with_defaults(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let alone = tokio::select! {
        alone = Box::pin(maintain(world, &cluster, 3)) => alone?,
        Err(error) = Box::pin(watch_electorates(world, &cluster)) => return Err(error),
    };
    ensure!(alone == 0, "{alone} rows were committed without a standby");
    Ok(())
}

/// While one of two members is away, `whenShort: continue` lets the other commit alone.
pub(crate) async fn with_two_members(world: &E2eWorld) -> Result<()> {
    let spec = json!({"spec": {"instances": 2, "durability": {"whenShort": "continue"}}});
    let cluster = Cluster::minimal(world, &world.namespace("pair").await?, &spec).await?;
    cluster.wait_until_whole(world, 2, FORM_TIMEOUT).await?;
    let alone = Box::pin(maintain(world, &cluster, 2)).await?;
    ensure!(alone > 0, "no row was committed alone, so the rows do not show such commits");
    Ok(())
}

/// Returns the number of rows that were committed without a standby.
async fn maintain(world: &E2eWorld, cluster: &Cluster, instances: usize) -> Result<u64> {
    let options =
        ClientOptions { all_workloads: true, cancels: true, is_calm: true, ..ClientOptions::default() };
    let client = ClientPod::start(world, cluster, &options).await?;
    sql(world, cluster, NOTE_STANDBY_NAMES).await?;

    // Only the disruption budget makes a drain wait for the member that the previous one has evicted.
    for node in world.nodes().await? {
        let since = now();
        faults::drain(world, &node).await?;
        client.wait_until_resumed(world, now()).await?;
        client.report_gap(world, &format!("{node} drained"), since, GAP_TARGET).await?;
        faults::end_all(world).await?;
    }

    let before = cluster.wait_until_whole(world, instances, HEAL_TIMEOUT).await?;
    let since = now();
    cluster.patch(world, &Restart(since.to_string()).patch()).await?;
    let is_new = |member: &MemberPod| before.members.iter().all(|old| old.uid != member.uid);
    let is_done =
        |seen: &ClusterSnapshot| seen.members.iter().all(is_new) && seen.deficiency(instances).is_none();
    cluster.wait_until(world, "all members are replaced", 2 * HEAL_TIMEOUT, is_done).await?;
    client.report_gap(world, "rolled out", since, GAP_TARGET).await?;

    Box::pin(stop_and_start(world, cluster, instances)).await?;
    client.wait_until_resumed(world, now()).await?;
    judge::wait_for_one_primary(world, cluster, &client, instances, HEAL_TIMEOUT).await?;
    client.finish_on_every_member(world, cluster).await?;
    let alone = sql(world, cluster, ROWS_WITHOUT_STANDBY).await?.parse()?;
    world.say(format!("{alone} rows were committed without a standby"));
    Ok(alone)
}

/// Fails unless the primary has shut down cleanly, according to both the record and PostgreSQL.
async fn stop_and_start(world: &E2eWorld, cluster: &Cluster, instances: usize) -> Result<()> {
    request_instances(world, cluster, 0).await?;
    expect_condition(world, cluster, Kind::Ready, "False", "spec.instances is 0").await?;
    let is_empty = |seen: &ClusterSnapshot| seen.pods().next().is_none();
    let stopped = cluster.wait_until(world, "all pods are gone", HEAL_TIMEOUT, is_empty).await?;
    let leader = stopped.record.as_ref().and_then(|record| record.leader.as_ref());
    let leader = leader.filter(|it| it.stopped).with_context(|| format!("no clean stop: {stopped}"))?;

    request_instances(world, cluster, instances).await?;
    cluster.wait_until_whole(world, instances, HEAL_TIMEOUT).await?;
    let of_server = LogParams { container: Some(names::CONTAINER.to_owned()), ..LogParams::default() };
    let log = world.api::<Pod>(&cluster.namespace).logs(&leader.name.0, &of_server).await?;
    let first_start = log.lines().find(|line| line.contains("database system was"));
    ensure!(
        first_start.is_some_and(|line| line.contains("database system was shut down at")),
        "{} has started with {first_start:?}",
        leader.name
    );
    Ok(())
}

/// Sees every version of the record, and fails at the first in which the leader needs no standby.
async fn watch_electorates(world: &E2eWorld, cluster: &Cluster) -> Result<Infallible> {
    let (leases, name) = (world.api::<Lease>(&cluster.namespace), names::lease(&cluster.name));
    let only_record = WatchParams::default().fields(&format!("metadata.name={name}"));
    let mut version = leases.get(&name).await?.resource_version().unwrap_or_default();
    // The API server ends each watch after some minutes, and the next goes on from the same version.
    loop {
        let mut events = Box::pin(leases.watch(&only_record, &version).await?);
        while let Some(event) = events.try_next().await? {
            match event {
                WatchEvent::Modified(lease) => {
                    let electorates = record_of(Some(&lease))?.context("the record is gone")?.electorates;
                    let needs_standby = !electorates.is_empty() && electorates.iter().all(|it| it.acks > 0);
                    ensure!(needs_standby, "the record lets a leader commit alone: {electorates:?}");
                    version = lease.resource_version().unwrap_or_default();
                }
                WatchEvent::Bookmark(mark) => version = mark.metadata.resource_version,
                other => bail!("the watch of the record got {other:?}"),
            }
        }
    }
}
