//! The steps of `docs/delete.md`, which several entries share. Each step outlasts a stopped API server.

use anyhow::Result;
use api::PostgresCluster;
use api::names::{self, labels};
use futures::future::join_all;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Secret};
use kube::ResourceExt;
use kube::api::{DeleteParams, ListParams};
use serde_json::Value;

use crate::cluster::merge;
use crate::faults::Fault;
use crate::life::expected::CLUSTER;
use crate::life::{Life, setup};
use crate::steps::delete_if_present;
use crate::wait;

/// Deletes the PostgresCluster, and waits until its pods are gone. The volumes and the Lease stay.
pub(super) async fn delete_cluster(life: &Life<'_>, site: usize) -> Result<()> {
    let cluster = life.cluster_at(site);
    life.say(format!("deleting the cluster in {}", cluster.namespace));
    let clusters = life.world.api::<PostgresCluster>(&cluster.namespace);
    life.retry("the deletion is requested", async || delete_if_present(&clusters, CLUSTER).await).await?;
    life.until("the cluster and its pods are gone", async || {
        let seen = cluster.snapshot(life.world).await?;
        wait::when(seen.cluster.is_none() && seen.pods().next().is_none(), || seen.to_string())
    })
    .await
}

/// Like [`delete_cluster`], but the members are killed first, so that they do not archive their last WAL.
pub(super) async fn lose_cluster(life: &Life<'_>, site: usize) -> Result<()> {
    life.expect(|expected| expected.round.has_fault = true);
    let cluster = life.cluster_at(site);
    let seen = life.retry("the members are listed", async || cluster.snapshot(life.world).await).await?;
    // A kill that fails has found its member stopped by the round's other entry.
    join_all(seen.pods().map(|member| Box::pin(Fault::Container.inject(life.world, &cluster, member)))).await;
    delete_cluster(life, site).await
}

/// Deletes the volumes and the Lease that a deleted cluster has left.
pub(super) async fn delete_data(life: &Life<'_>, site: usize) -> Result<()> {
    let namespace = life.cluster_at(site).namespace;
    let claims = life.world.api::<PersistentVolumeClaim>(&namespace);
    let of_cluster = ListParams::default().labels(&format!("{}={CLUSTER}", labels::CLUSTER));
    life.until("the volumes and the Lease are gone", async || {
        claims.delete_collection(&DeleteParams::default(), &of_cluster).await?;
        delete_if_present(&life.world.api::<Lease>(&namespace), &names::lease(CLUSTER)).await?;
        let left: Vec<String> = claims.list(&of_cluster).await?.iter().map(ResourceExt::name_any).collect();
        wait::when(left.is_empty(), || left.join(", "))
    })
    .await
}

/// Deletes the passwords and the certificate authority that a deleted cluster has left.
pub(super) async fn delete_secrets(life: &Life<'_>, site: usize) -> Result<()> {
    let secrets = life.world.api::<Secret>(&life.cluster_at(site).namespace);
    for name in [names::app_secret(CLUSTER), names::superuser_secret(CLUSTER), names::ca_secret(CLUSTER)] {
        life.retry("a Secret is deleted", async || delete_if_present(&secrets, &name).await).await?;
    }
    Ok(())
}

/// Applies the manifest of a deleted cluster, with this merge patch for its spec.
pub(super) async fn apply_again(life: &Life<'_>, site: usize, change: &Value) -> Result<()> {
    life.say(format!("applying the manifest in {} with {change}", life.cluster_at(site).namespace));
    life.expect(|expected| merge(&mut expected.sites[site].manifest["spec"], change));
    life.retry("the manifest is applied", async || setup::apply_site(life, site).await).await
}
