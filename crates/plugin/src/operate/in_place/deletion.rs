//! Deletes the stopped cluster, its volumes and its Lease, and keeps its Services.
//!
//! A finalizer holds the deleted PostgresCluster meanwhile. Kubernetes therefore collects none of its objects yet,
//! and nobody can create another cluster on a part of the volumes.

use anyhow::{Result, ensure};
use api::PostgresCluster;
use api::names::{self, labels};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Service};
use kube::ResourceExt as _;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams};
use serde_json::json;

use super::is_deleted;
use super::journal::{Journal, Place, Stage, deletion_of};
use super::original::{epoch_of, list_claims, read_lease};
use crate::operate::follow::Progress;
use crate::rights::{CallError, Right};

/// After a longer interruption, the repository may have lost what the stopping primary saw there.
const REPORT_HOLDS: SignedDuration = SignedDuration::from_mins(15);
const DELETE_CLUSTER: Right = Right("delete postgresclusters");
const DELETE_CLAIM: Right = Right("delete persistentvolumeclaims");
const DELETE_LEASE: Right = Right("delete leases");

/// Makes each kind of write of this module as a dry run, so that a missing right or a policy shows before the first.
pub(super) async fn try_rights(place: &Place, cluster: &PostgresCluster) -> Result<(), CallError> {
    let dry_run = DeleteParams::default().dry_run();
    DELETE_CLUSTER.call(place.api::<PostgresCluster>().delete(&place.name, &dry_run)).await?;
    for claim in list_claims(place, &place.name).await? {
        DELETE_CLAIM.call(place.api::<PersistentVolumeClaim>().delete(&claim.name_any(), &dry_run)).await?;
    }
    DELETE_LEASE.call(place.api::<Lease>().delete(&names::lease(&place.name), &dry_run)).await?;
    if let Some(service) = find_owned_service(place, cluster).await? {
        release_service(place, cluster, &service, &PatchParams::default().dry_run()).await?;
    }
    Ok(())
}

pub(super) async fn advance(journal: &mut Journal) -> Result<Progress> {
    let place = journal.place.clone();
    let name = &place.name;
    let there = place.cluster().await?;
    if let Some(cluster) = &there {
        ensure!(
            cluster.metadata.uid.as_ref() == Some(&journal.state.old_uid),
            "somebody has created {name} again, so nothing more is deleted; end this restore with --in-place --cancel"
        );
        if !is_deleted(cluster) {
            return delete_cluster(journal, cluster).await;
        }
        if cluster.finalizers().iter().any(|it| it == names::FINALIZER) {
            return Ok(Progress::Unseen);
        }
        if let Some(service) = find_owned_service(&place, cluster).await? {
            release_service(&place, cluster, &service, &PatchParams::default()).await?;
            return Ok(Progress::Step(format!("keeping the Service {}", service.name_any())));
        }
    }
    if let Some(progress) = delete_data(journal).await? {
        return Ok(progress);
    }
    match there {
        Some(cluster) => release_name(&place, &cluster).await,
        None => journal.step(Stage::Create, format!("the former {name} is gone")).await,
    }
}

/// Lets the deleted cluster vanish.
pub(super) async fn release_name(place: &Place, cluster: &PostgresCluster) -> Result<Progress> {
    if is_held(cluster) {
        return set_finalizer(place, cluster, false).await;
    }
    let finalizers = cluster.finalizers().join(", ");
    Ok(Progress::Running(format!("waiting for the finalizers of {}: {finalizers}", place.name)))
}

pub(super) fn is_held(cluster: &PostgresCluster) -> bool {
    cluster.finalizers().iter().any(|it| it == labels::IN_PLACE_RESTORE)
}

/// Says why the stopping primary's check of the archive no longer counts.
fn why_check_is_outdated(journal: &Journal) -> Option<String> {
    let checked_at = journal.state.present.as_ref().map_or(Timestamp::MIN, |present| present.checked_at);
    (Timestamp::now().duration_since(checked_at) > REPORT_HOLDS).then(|| {
        format!("the archive was last checked at {checked_at}, which is too long ago; begin again with the target {}", journal.target())
    })
}

async fn delete_cluster(journal: &mut Journal, cluster: &PostgresCluster) -> Result<Progress> {
    let place = journal.place.clone();
    // With the same generation, the cluster has not run since its archive was judged, and still has `Retain`.
    if journal.original()?.edits_until(cluster) != Some(0) {
        return journal
            .give_up(format!("somebody has edited or started {} after its stop", place.name))
            .await;
    }
    if let Some(why) = why_check_is_outdated(journal) {
        return journal.give_up(why).await;
    }
    if !is_held(cluster) {
        return set_finalizer(&place, cluster, true).await;
    }
    DELETE_CLUSTER
        .call(place.api::<PostgresCluster>().delete(&place.name, &deletion_of(&cluster.metadata, true)))
        .await?;
    Ok(Progress::Step(format!("deleting the PostgresCluster {}", place.name)))
}

pub(super) async fn set_finalizer(
    place: &Place,
    cluster: &PostgresCluster,
    is_wanted: bool,
) -> Result<Progress> {
    let others = cluster.finalizers().iter().map(String::as_str).filter(|it| *it != labels::IN_PLACE_RESTORE);
    let finalizers: Vec<&str> = others.chain(is_wanted.then_some(labels::IN_PLACE_RESTORE)).collect();
    let metadata = json!({"resourceVersion": cluster.resource_version(), "finalizers": finalizers});
    place.handle(cluster.clone()).patch(json!({"metadata": metadata})).await?;
    Ok(Progress::Step(format!(
        "{} the name {}",
        if is_wanted { "reserving" } else { "releasing" },
        place.name
    )))
}

async fn find_owned_service(place: &Place, cluster: &PostgresCluster) -> Result<Option<Service>, CallError> {
    let of_cluster = ListParams::default().labels(&format!("{}={}", labels::CLUSTER, place.name));
    let services = Right("list services").call(place.api::<Service>().list(&of_cluster)).await?;
    let is_owned =
        |service: &Service| service.owner_references().iter().any(|it| Some(it.uid.clone()) == cluster.uid());
    Ok(services.items.into_iter().find(is_owned))
}

/// The next cluster of this name adopts a Service that has its label and no owner.
async fn release_service(
    place: &Place,
    cluster: &PostgresCluster,
    service: &Service,
    params: &PatchParams,
) -> Result<(), CallError> {
    let others: Vec<_> =
        service.owner_references().iter().filter(|it| Some(it.uid.clone()) != cluster.uid()).collect();
    let patch = Patch::Merge(
        json!({"metadata": {"resourceVersion": service.resource_version(), "ownerReferences": others}}),
    );
    Right("patch services")
        .call(place.api::<Service>().patch(&service.name_any(), params, &patch))
        .await
        .map(drop)
}

/// The volume claims of the old cluster that still exist.
pub(super) async fn noted_claims(journal: &Journal) -> Result<Vec<PersistentVolumeClaim>> {
    let noted = &journal.original()?.claims;
    let mut claims = list_claims(&journal.place, &journal.place.name).await?;
    claims.retain(|claim| noted.get(&claim.name_any()) == claim.metadata.uid.as_ref());
    Ok(claims)
}

pub(super) fn is_intact(claim: &PersistentVolumeClaim) -> bool {
    claim.metadata.deletion_timestamp.is_none()
}

/// Returns `None` once the noted volumes and the Lease are gone. The Lease goes last, because it shows whether a
/// primary has run since the stop.
async fn delete_data(journal: &mut Journal) -> Result<Option<Progress>> {
    let place = &journal.place.clone();
    let original = journal.original()?;
    let lease = read_lease(place).await?.filter(|it| it.metadata.uid.as_ref() == Some(&original.lease_uid));
    let claims = noted_claims(journal).await?;
    if let Some(lease) = &lease {
        ensure!(
            epoch_of(lease.clone())? == original.epoch,
            "{0} has run again since its stop, so its volumes are not deleted; remove its finalizer {1}, apply its \
            manifest, which the ConfigMap {0}-restore has, and end this restore with --in-place --cancel",
            place.name,
            labels::IN_PLACE_RESTORE
        );
    }
    if claims.iter().filter(|it| is_intact(it)).count() == original.claims.len() {
        if let Some(why) = why_check_is_outdated(journal) {
            let line = "the restore cannot go on, and is taken back".to_owned();
            return journal.step(Stage::PutBack { why }, line).await.map(Some);
        }
        // This fails if another command has begun to put the cluster back.
        journal.save().await?;
    }
    if let Some(claim) = claims.iter().find(|it| is_intact(it)) {
        let name = claim.name_any();
        DELETE_CLAIM
            .call(place.api::<PersistentVolumeClaim>().delete(&name, &deletion_of(&claim.metadata, false)))
            .await?;
        return Ok(Some(Progress::Step(format!("deleting the volume {name}"))));
    }
    if let Some(claim) = claims.first() {
        let name = claim.name_any();
        return Ok(Some(Progress::Running(format!(
            "waiting until {name} is gone; if that lasts, see `kubectl describe pvc {name}`"
        ))));
    }
    let Some(lease) = lease else { return Ok(None) };
    DELETE_LEASE
        .call(place.api::<Lease>().delete(&lease.name_any(), &deletion_of(&lease.metadata, false)))
        .await?;
    Ok(Some(Progress::Step(format!("deleting the Lease {}", lease.name_any()))))
}
