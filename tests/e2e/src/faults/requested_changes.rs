//! Requests cluster changes as a user would, to keep the operator busy during a fault.

use anyhow::{Context, Result};
use api::PostgresCluster;
use api::health::{Kind, Reason};
use api::names::labels;
use kube::Api;
use serde_json::{Value, json};

use super::Victim;
use crate::cluster::{HEAL_TIMEOUT, clusters};
use crate::wait;
use crate::world::{E2eWorld, merge_patch, now};

/// A requested change, and how to revert it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RequestedChange {
    namespace: String,
    cluster: String,
    /// The original number of members, if the request changed it.
    instances: Option<i32>,
}

/// Requests one more member, which is cloned from the primary.
pub(super) async fn add_member(world: &E2eWorld, victim: &Victim) -> Result<RequestedChange> {
    let found = find(world, victim).await?;
    let instances = found.spec.instances;
    change(world, victim, &json!({"spec": {"instances": instances + 1}})).await?;
    requested_change(victim, Some(instances))
}

/// Toggles `max_connections` between 110 and 120, which restarts every PostgreSQL. When the value grows, the
/// standbys restart first, because a standby's value must not be lower than the primary's (P19).
pub(super) async fn restart_all(world: &E2eWorld, victim: &Victim) -> Result<RequestedChange> {
    const PARAMETER: &str = "max_connections";
    let found = find(world, victim).await?;
    let present = serde_json::to_value(found.spec.postgres.parameters.get(PARAMETER))?;
    let next = if present == json!("120") { "110" } else { "120" };
    change(world, victim, &json!({"spec": {"postgres": {"parameters": {PARAMETER: next}}}})).await?;
    requested_change(victim, None)
}

/// Requests a new certificate authority (CA). The new CA signs nothing until all members trust it (K10).
pub(super) async fn replace_authority(world: &E2eWorld, victim: &Victim) -> Result<()> {
    let value = now().to_string();
    change(world, victim, &json!({"metadata": {"annotations": {labels::ROTATE_CA: value}}})).await
}

/// Restores the original number of members, if it was changed. Then waits until the operator has finished.
pub(super) async fn revert(world: &E2eWorld, asked: &RequestedChange) -> Result<()> {
    if let Some(instances) = asked.instances {
        let change = json!({"spec": {"instances": instances}});
        let changed = merge_patch(&clusters(world, &asked.namespace), &asked.cluster, &change).await;
        changed.with_context(|| format!("go back to {instances} members"))?;
    }
    let resources: Api<PostgresCluster> = world.api(&asked.namespace);
    wait::until("the operator has nothing left to do", HEAL_TIMEOUT, async || {
        let found = resources.get(&asked.cluster).await?;
        let status = found.status.unwrap_or_default();
        let progressing =
            status.operator.conditions.iter().find(|condition| condition.type_ == Kind::Progressing);
        let settled = progressing.is_some_and(|progressing| {
            progressing.reason == Reason::Settled
                && progressing.observed_generation == found.metadata.generation
        });
        wait::when(settled, || format!("{progressing:?}"))
    })
    .await
}

fn requested_change(victim: &Victim, instances: Option<i32>) -> Result<RequestedChange> {
    let cluster = victim.objects()?.cluster.clone();
    Ok(RequestedChange { namespace: victim.namespace.clone(), cluster, instances })
}

async fn find(world: &E2eWorld, victim: &Victim) -> Result<PostgresCluster> {
    let name = &victim.objects()?.cluster;
    world.api::<PostgresCluster>(&victim.namespace).get(name).await.with_context(|| format!("read {name}"))
}

async fn change(world: &E2eWorld, victim: &Victim, change: &Value) -> Result<()> {
    let name = &victim.objects()?.cluster;
    let changed = merge_patch(&clusters(world, &victim.namespace), name, change).await;
    changed.map(drop).with_context(|| format!("change {name} by {change}"))
}
