//! Takes one cluster of three members from its creation to its deletion.

use std::future::ready;

use anyhow::{Context, Result};
use api::Phase;
use api::requests::{Request as _, Restart};
use serde_json::{Value, json};

use super::catalog::{ADD_MEMBER, CREATE, DELETE, Group, Operation, RESTART, STOP_AND_START};
use super::data::{FIRST_WRITE, Input, Rows, flush_members};
use super::round::Round;
use super::{plugin, resources};
use crate::cluster::{Cluster, merge};
use crate::snapshot::ClusterSnapshot;
use crate::steps::sql;
use crate::world::now;

const MEMBERS: usize = 3;

pub(super) async fn measure(round: &Round<'_>) -> Result<()> {
    let world = round.world;
    let namespace = world.namespace("operations").await?;
    let cluster = create(round, CREATE, &namespace, MEMBERS, &json!({})).await?;
    if round.pending_of(Group::Lifecycle).is_empty() {
        return Ok(());
    }
    let rows = Input::whole(round).load(round, &cluster, "app").await?;
    Box::pin(plugin::measure_readings(round, &namespace, Group::Lifecycle)).await?;
    if round.wants(ADD_MEMBER) {
        let work = scale(round, &cluster, MEMBERS + 1);
        round.measure(ADD_MEMBER, &namespace, work, rows.expect_on(round, &cluster, 3)).await?;
        scale(round, &cluster, MEMBERS).await?;
    }
    Box::pin(resources::measure(round, &cluster)).await?;
    flush_members(round, &cluster).await?;
    if round.wants(RESTART) {
        let before = cluster.snapshot(world).await?;
        let work = restart(round, &cluster, &before);
        round.measure(RESTART, &namespace, work, expect_service(round, &cluster, &rows)).await?;
    }
    if round.wants(STOP_AND_START) {
        let work = stop_and_start(round, &cluster);
        round.measure(STOP_AND_START, &namespace, work, expect_service(round, &cluster, &rows)).await?;
    }
    if round.wants(DELETE) {
        round.measure(DELETE, &namespace, delete(round, &cluster), ready(Ok(()))).await?;
    }
    Ok(())
}

/// A spec with room for the large input, whose volumes are deleted with the cluster. `change` is added.
pub(super) fn spec_with(change: &Value) -> Value {
    let mut spec = json!({"storage": {"size": "50Gi"}, "deletionPolicy": "Delete"});
    merge(&mut spec, change);
    spec
}

/// Times a creation until the cluster is whole.
pub(super) async fn create(
    round: &Round<'_>,
    operation: Operation,
    namespace: &str,
    instances: usize,
    change: &Value,
) -> Result<Cluster> {
    let mut manifest = json!({"spec": spec_with(change)});
    manifest["spec"]["instances"] = json!(instances);
    let mut created = None;
    let work = async {
        let began = now();
        let cluster = Cluster::minimal(round.world, namespace, &manifest).await?;
        round.wait_until_whole(&cluster, instances).await?;
        let period = began..now();
        sql(round.world, &cluster, FIRST_WRITE).await?;
        created = Some(cluster);
        anyhow::Ok(period)
    };
    round.record(operation, namespace, work).await?;
    created.context("no cluster was created")
}

async fn scale(round: &Round<'_>, cluster: &Cluster, instances: usize) -> Result<()> {
    cluster.patch(round.world, &json!({"spec": {"instances": instances}})).await?;
    round.wait_until_whole(cluster, instances).await
}

async fn restart(round: &Round<'_>, cluster: &Cluster, before: &ClusterSnapshot) -> Result<()> {
    cluster.patch(round.world, &Restart(now().to_string()).patch()).await?;
    round.wait_until_replaced(cluster, before).await
}

async fn stop_and_start(round: &Round<'_>, cluster: &Cluster) -> Result<()> {
    cluster.patch(round.world, &json!({"spec": {"instances": 0}})).await?;
    let is_stopped = |seen: &ClusterSnapshot| {
        seen.pods().next().is_none()
            && seen.status().is_some_and(|it| it.operator.phase == Some(Phase::Stopped))
    };
    round.wait_until(cluster, "the cluster is stopped", is_stopped).await?;
    round.note("the start is requested".to_owned());
    scale(round, cluster, MEMBERS).await
}

async fn delete(round: &Round<'_>, cluster: &Cluster) -> Result<()> {
    cluster.delete(round.world).await?;
    let is_gone = |seen: &ClusterSnapshot| seen.pods().next().is_none() && seen.cluster.is_none();
    round.wait_until(cluster, "the cluster and its pods are gone", is_gone).await
}

/// Fails unless the cluster accepts a write, and has its rows.
async fn expect_service(round: &Round<'_>, cluster: &Cluster, rows: &Rows) -> Result<()> {
    sql(round.world, cluster, FIRST_WRITE).await?;
    rows.expect_on(round, cluster, 0).await
}
