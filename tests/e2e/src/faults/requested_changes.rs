//! Changes that a user requests. They are not faults, but they let a second fault hit while the operator is working.

use anyhow::{Context, Result};
use api::PostgresCluster;
use api::conditions::{reasons, types};
use api::names::labels;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use super::Victim;
use crate::cluster::{HEAL, clusters};
use crate::wait;
use crate::world::{World, now};

/// A requested change, and how to revert it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RequestedChange {
    namespace: String,
    cluster: String,
    /// The number of members before the change, when it changed.
    instances: Option<i32>,
}

/// Requests one more member, which is cloned from the primary.
pub(super) async fn add_member(world: &World, victim: &Victim) -> Result<RequestedChange> {
    let found = find(world, victim).await?;
    let instances = found.spec.instances;
    change(world, victim, &json!({"spec": {"instances": instances + 1}})).await?;
    requested_change(victim, Some(instances))
}

/// Changes a parameter that needs a restart of every PostgreSQL: when it grows, the standbys restart first (P19).
pub(super) async fn restart_all(world: &World, victim: &Victim) -> Result<RequestedChange> {
    const PARAMETER: &str = "max_connections";
    let found = find(world, victim).await?;
    let present = serde_json::to_value(found.spec.postgres.parameters.get(PARAMETER))?;
    let next = if present == json!("120") { "110" } else { "120" };
    change(world, victim, &json!({"spec": {"postgres": {"parameters": {PARAMETER: next}}}})).await?;
    requested_change(victim, None)
}

/// Requests a new certificate authority. Everybody must trust it before it signs anything (K10).
pub(super) async fn replace_authority(world: &World, victim: &Victim) -> Result<()> {
    let value = now().to_string();
    change(world, victim, &json!({"metadata": {"annotations": {labels::ROTATE_CA: value}}})).await
}

/// Reverts the change if possible, and waits until the operator has finished.
pub(super) async fn revert(world: &World, asked: &RequestedChange) -> Result<()> {
    if let Some(instances) = asked.instances {
        let change = json!({"spec": {"instances": instances}});
        let changed = clusters(world, &asked.namespace)
            .patch(&asked.cluster, &PatchParams::default(), &Patch::Merge(&change))
            .await;
        changed.with_context(|| format!("go back to {instances} members"))?;
    }
    let resources: Api<PostgresCluster> = world.api(&asked.namespace);
    wait::until("the operator has nothing left to do", HEAL, async || {
        let found = resources.get(&asked.cluster).await?;
        let status = found.status.unwrap_or_default();
        let told = status.conditions.iter().find(|condition| condition.type_ == types::PROGRESSING);
        let settled = told.is_some_and(|told| {
            told.reason == reasons::SETTLED && told.observed_generation == found.metadata.generation
        });
        wait::when(settled, || format!("{told:?}"))
    })
    .await
    .map(drop)
}

fn requested_change(victim: &Victim, instances: Option<i32>) -> Result<RequestedChange> {
    let cluster = victim.objects()?.cluster.clone();
    Ok(RequestedChange { namespace: victim.namespace.clone(), cluster, instances })
}

async fn find(world: &World, victim: &Victim) -> Result<PostgresCluster> {
    let name = &victim.objects()?.cluster;
    world.api::<PostgresCluster>(&victim.namespace).get(name).await.with_context(|| format!("read {name}"))
}

async fn change(world: &World, victim: &Victim, change: &Value) -> Result<()> {
    let name = &victim.objects()?.cluster;
    let resources = clusters(world, &victim.namespace);
    let changed = resources.patch(name, &PatchParams::default(), &Patch::Merge(change)).await;
    changed.map(drop).with_context(|| format!("change {name} by {change}"))
}
