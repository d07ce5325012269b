//! Tests deleting a namespace that contains a cluster, and creating 40 clusters at once in one namespace.

use std::time::Duration;

use anyhow::Result;
use api::PostgresCluster;
use futures::future::try_join_all;
use k8s_openapi::api::core::v1::Namespace;
use kube::api::{Api, DeleteParams, ListParams};
use serde_json::json;

use super::chart::HelmRelease;
use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT, report_duration};
use crate::wait;
use crate::world::E2eWorld;

/// Deletes a namespace that contains a cluster, in two rounds. In the first round, the operator watches all
/// namespaces. In the second, it watches only the namespace under test. The operator's Role is then in that
/// namespace, and is deleted with it.
pub(crate) async fn delete_with_cluster(world: &E2eWorld) -> Result<()> {
    form_and_delete(world, &world.namespace("deleted").await?).await?;
    let (release, namespace) = (HelmRelease::read(world).await?, world.namespace("deleted").await?);
    release.install(world, &world.tree, &json!({"watchNamespaces": [namespace]})).await?;
    let outcome = form_and_delete(world, &namespace).await.and(install_second(world).await);
    release.restore(world).await?;
    outcome
}

/// Installs a second Helm release of the operator as a dry run. Helm fails if the two releases use the same
/// name for a cluster-scoped object.
async fn install_second(world: &E2eWorld) -> Result<()> {
    let chart = world.tree.join("charts/matriarch-operator").display().to_string();
    let values = "--set=matriarch-crds.enabled=false,watchNamespaces={default}";
    world.rig(&["helm", "install", "matriarch", &chart, "--dry-run=server", values]).await.map(drop)
}

async fn form_and_delete(world: &E2eWorld, namespace: &str) -> Result<()> {
    // The `preStop` hook simulates a large database, which stops slowly.
    let slow = json!({"name": "postgres", "lifecycle": {"preStop": {"exec": {"command": ["sleep", "20"]}}}});
    let change =
        json!({"spec": {"deletionPolicy": "Delete", "podTemplate": {"spec": {"containers": [slow]}}}});
    Cluster::minimal(world, namespace, &change).await?.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let all = Api::<Namespace>::all(world.client.clone());
    all.delete(namespace, &DeleteParams::default()).await?;
    let ((), took) = wait::timed("the namespace is gone", HEAL_TIMEOUT, async || {
        Ok(all.get_opt(namespace).await?.map_or(Ok(()), |there| Err(format!("{:?}", there.status))))
    })
    .await?;
    report_duration(world, "namespace deleted", took, Duration::from_secs(60), HEAL_TIMEOUT)
}

/// Creates 40 clusters, and measures how long it takes until all have the conditions `Ready` and `SpecValid`.
/// It does not matter whether these conditions are true or false.
pub(crate) async fn create_many(world: &E2eWorld) -> Result<()> {
    const CLUSTERS: usize = 40;
    let namespace = world.namespace("many").await?;
    let began = std::time::Instant::now();
    let create = async |number| {
        let spec = json!({"instances": 1, "resources": {"requests": {"cpu": "10m", "memory": "256Mi"}}});
        let change = json!({"metadata": {"name": format!("pg{number}")}, "spec": spec});
        Cluster::minimal(world, &namespace, &change).await
    };
    try_join_all((0..CLUSTERS).map(create)).await?;
    for (type_, target) in [("Ready", 5), ("SpecValid", 120)] {
        wait::until("every cluster has the condition", FORM_TIMEOUT, async || {
            let all = world.api::<PostgresCluster>(&namespace).list(&ListParams::default()).await?;
            let conditions =
                all.into_iter().filter_map(|it| it.status).flat_map(|status| status.operator.conditions);
            let count = conditions.filter(|condition| condition.type_ == type_).count();
            wait::when(count == CLUSTERS, || format!("{count} have {type_}"))
        })
        .await?;
        let what = format!("all have a condition {type_}");
        report_duration(world, &what, began.elapsed(), Duration::from_secs(target), FORM_TIMEOUT)?;
    }
    world.remove_namespace(&namespace).await
}
