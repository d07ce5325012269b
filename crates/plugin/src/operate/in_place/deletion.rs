//! Deletes the stopped cluster, its volumes and its Lease.
//!
//! A finalizer holds the deleted PostgresCluster meanwhile. Kubernetes therefore collects none of its objects yet,
//! and nobody can create another cluster on a part of the volumes.

use anyhow::{Result, ensure};
use api::PostgresCluster;
use api::names::{self, labels};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use kube::api::{DeleteParams, PatchParams};
use serde_json::json;

use super::journal::{Journal, Place, Stage, deletion_of};
use super::original::{list_claims, read_lease, record_of};
use super::{is_deleted, kept, present, volumes};
use crate::operate::follow::Progress;
use crate::rights::{CallError, Right};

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
    if read_lease(place).await?.is_some() {
        DELETE_LEASE.call(place.api::<Lease>().delete(&names::lease(&place.name), &dry_run)).await?;
    }
    kept::release_all(place, cluster, &PatchParams::default().dry_run()).await.map(drop)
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
        if kept::release_all(&place, cluster, &PatchParams::default()).await? {
            return Ok(Progress::Step(format!(
                "keeping the Services, ServiceAccounts and PostgresBackups of {name}"
            )));
        }
    }
    if let Some(progress) = Box::pin(delete_data(journal, there.as_ref())).await? {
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

/// Says why these volumes must stay. The answer is good for one deletion.
fn find_objection(
    journal: &Journal,
    cluster: &PostgresCluster,
    claims: &[PersistentVolumeClaim],
) -> Option<String> {
    let intact = claims.iter().filter(|claim| is_intact(claim));
    volumes::find_objection(cluster, intact, |claim| journal.state.gives_up_wal_of(claim))
        .or_else(|| present::why_check_is_outdated(journal))
}

async fn delete_cluster(journal: &mut Journal, cluster: &PostgresCluster) -> Result<Progress> {
    let place = journal.place.clone();
    // With the same generation, the cluster has not run since its archive was judged, and still has `Retain`.
    if journal.original()?.edits_until(cluster) != Some(0) {
        return journal
            .give_up(format!("somebody has edited or started {} after its stop", place.name))
            .await;
    }
    let claims = noted_claims(journal).await?;
    if let Some(why) = find_objection(journal, cluster, &claims) {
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
async fn delete_data(journal: &mut Journal, cluster: Option<&PostgresCluster>) -> Result<Option<Progress>> {
    let place = &journal.place.clone();
    let original = journal.original()?;
    let lease = read_lease(place).await?.filter(|it| it.metadata.uid.as_ref() == Some(&original.lease_uid));
    let claims = noted_claims(journal).await?;
    let record = lease.as_ref().and_then(record_of);
    if lease.is_some() {
        ensure!(
            record.as_ref().map_or(0, |record| record.epoch.0) == original.epoch,
            "{0} has run again since its stop, so its volumes are not deleted; remove its finalizer {1}, apply its \
            manifest, which the ConfigMap {0}-restore has, and end this restore with --in-place --cancel",
            place.name,
            labels::IN_PLACE_RESTORE
        );
    }
    // The last leader's volume goes last, because the cluster can be put back on that one alone.
    let of_leader = record.and_then(|record| record.leader).map(|leader| names::data_claim(&leader.name.0));
    let is_leaders = |claim: &PersistentVolumeClaim| claim.metadata.name == of_leader;
    let mut intact: Vec<_> = claims.iter().filter(|claim| is_intact(claim)).collect();
    intact.sort_by_key(|claim| is_leaders(claim));
    if let Some(claim) = intact.first() {
        let noted: PostgresCluster = serde_json::from_value(original.object.clone())?;
        if let Some(why) = find_objection(journal, cluster.unwrap_or(&noted), &claims) {
            let names: Vec<String> = intact.iter().map(|claim| claim.name_any()).collect();
            ensure!(
                intact.len() == original.claims.len() || intact.iter().any(|claim| is_leaders(claim)),
                "the last primary's volume is gone, and the others may now be the only copies of some data ({why}); \
                make sure that you do not need them, run `kubectl delete pvc {}`, and repeat the command",
                names.join(" ")
            );
            let line = "the restore cannot go on, and is taken back".to_owned();
            return journal.step(Stage::PutBack { why }, line).await.map(Some);
        }
        // This fails if another command has begun to put the cluster back.
        journal.save().await?;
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
