//! The steps that the scenarios of reporting members, spares and shadows share.

mod edits;
mod manual;
mod reporting;
mod shadow;
mod spare;
mod upkeep;

use anyhow::{Context, Result, ensure};
use api::names;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Service};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT, merge};
use crate::snapshot::ClusterSnapshot;
use crate::steps::sql_on;
use crate::wait;
use crate::world::E2eWorld;
pub(crate) use edits::edit;
pub(crate) use manual::follow_manual;
pub(crate) use reporting::{run_long_query, stay_passive};
pub(crate) use shadow::{fill_shadow, hold_shadow};
pub(crate) use spare::use_spare;
pub(crate) use upkeep::{keep_up, replace_authority};

const REPORTING: &str = "pg--reporting-0";
const SPARE: &str = "pg--spare-0";
const SHADOW: &str = "pg--shadow-0";
/// The key of the application's Secret that leads to the reporting pool.
const REPORTING_URI: &str = "pool-reporting-libpq-uri";

fn reporting() -> Value {
    json!({"name": "reporting", "role": "reporting"})
}

fn spare() -> Value {
    json!({"name": "spare", "role": "spare"})
}

fn shadow(delay: &str) -> Value {
    json!({"name": "shadow", "role": "delayed", "delay": delay})
}

fn changed(mut pool: Value, change: &Value) -> Value {
    merge(&mut pool, change);
    pool
}

/// Creates a cluster in a new namespace, and waits until it is whole.
async fn create(world: &E2eWorld, spec: &Value) -> Result<Cluster> {
    let namespace = world.namespace("pools").await?;
    let cluster = Cluster::minimal(world, &namespace, &json!({"spec": spec})).await?;
    whole(world, &cluster).await?;
    Ok(cluster)
}

async fn whole(world: &E2eWorld, cluster: &Cluster) -> Result<ClusterSnapshot> {
    cluster.wait_until_whole(world, cluster.electable(world).await?, FORM_TIMEOUT).await
}

async fn set_pools(world: &E2eWorld, cluster: &Cluster, pools: &[Value]) -> Result<()> {
    cluster.patch(world, &json!({"spec": {"pools": pools}})).await
}

pub(super) async fn wait_for_answer(
    world: &E2eWorld,
    cluster: &Cluster,
    pod: &str,
    query: &str,
    expected: &str,
) -> Result<()> {
    wait::until(&format!("{pod} answers {expected} to {query}"), HEAL_TIMEOUT, async || {
        let answer = sql_on(world, cluster, pod, query).await?;
        wait::when(answer == expected, || answer.clone())
    })
    .await
}

async fn ensure_answer(
    world: &E2eWorld,
    cluster: &Cluster,
    pod: &str,
    query: &str,
    expected: &str,
) -> Result<()> {
    let answer = sql_on(world, cluster, pod, query).await?;
    ensure!(answer == expected, "{pod} answers {answer:?} instead of {expected:?} to {query}");
    Ok(())
}

/// Waits until `pod` has another UID than in `before`, and the cluster is whole.
async fn wait_until_replaced(
    world: &E2eWorld,
    cluster: &Cluster,
    before: &ClusterSnapshot,
    pod: &str,
) -> Result<ClusterSnapshot> {
    let old = &before.member(pod).with_context(|| format!("there is no {pod}: {before}"))?.uid;
    let is_new = |seen: &ClusterSnapshot| seen.member(pod).is_some_and(|new| new.uid != *old);
    cluster.wait_until(world, &format!("{pod} is replaced"), 2 * HEAL_TIMEOUT, is_new).await?;
    whole(world, cluster).await
}

/// The UID of a member's volume claim. Fails if the claim is missing or being deleted.
async fn claim_uid(world: &E2eWorld, cluster: &Cluster, pod: &str) -> Result<String> {
    let claim = world.api::<PersistentVolumeClaim>(&cluster.namespace).get(&names::data_claim(pod)).await?;
    ensure!(claim.metadata.deletion_timestamp.is_none(), "the claim of {pod} is being deleted");
    claim.uid().context("the claim has no UID")
}

async fn wait_until_removed(world: &E2eWorld, cluster: &Cluster, pool: &str) -> Result<()> {
    let (name, namespace) = (names::pool(&cluster.name, pool), &cluster.namespace);
    wait::until(&format!("the objects of {name} are gone"), HEAL_TIMEOUT, async || {
        let left = [
            world.api::<StatefulSet>(namespace).get_opt(&name).await?.is_some(),
            world.api::<Service>(namespace).get_opt(&name).await?.is_some(),
            world.api::<PodDisruptionBudget>(namespace).get_opt(&name).await?.is_some(),
            cluster.snapshot(world).await?.member_status(&format!("{name}-0")).is_some(),
        ];
        wait::when(!left.contains(&true), || format!("StatefulSet, Service, budget, status: {left:?}"))
    })
    .await
}
