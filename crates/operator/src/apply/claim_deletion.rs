//! Deletes the volume claim of a member that is to be cloned again. This destroys one copy of the data (K14).
//!
//! Right before the deletion, this module rereads the facts that led to the decision. If any fact has
//! changed, the claim is kept and the next reconciliation decides again (S6).

use api::names;
use k8s_openapi::api::core::v1::Pod;
use kubernetes::{
    CallError, Calls,
    delete::{Deleted, Deletion},
    record::{RecordRead, RecordStore},
};

use crate::{
    build::plan::{
        actions::PodDeletion,
        replacement::{Cause, ClaimDeletion},
    },
    dereference::{
        facts::{VolumeLocation, is_unscheduled, pod_phase},
        objects::ObservedObjects,
    },
    validate::cluster::ValidatedCluster,
};

/// Deletes the claim with this name and UID. Returns false and keeps the claim in these cases:
/// - The claim or the record has changed since `observed` was read.
/// - The member's pod has been deleted or replaced, or it has been scheduled although that was the `cause`.
/// - `observed` shows the volume's node as gone or out of service, but a fresh read does not confirm that.
pub async fn delete_claim(
    calls: &Calls,
    cluster: &ValidatedCluster,
    observed: &ObservedObjects,
    ClaimDeletion { name, uid, cause }: &ClaimDeletion,
    pod: &PodDeletion,
) -> Result<bool, CallError> {
    let claim = observed.claims.iter().find(|claim| claim.metadata.name.as_ref() == Some(name));
    let Some(claim) = claim.filter(|claim| claim.metadata.uid.as_ref() == Some(uid)) else {
        return Ok(false);
    };
    let store = RecordStore::new(calls.clone(), &cluster.namespace, names::lease(&cluster.name));
    let (RecordRead::Known(now), RecordRead::Known(then)) = (store.read().await, &observed.record) else {
        return Ok(false);
    };
    if now.record() != then.record() {
        return Ok(false);
    }
    if let Some((host, seen)) = observed.hosts.get(name)
        && VolumeLocation::new(&host.name, seen).is_lost()
        && !VolumeLocation::new(&host.name, &calls.get_node_by_host(host).await).is_lost()
    {
        return Ok(false);
    }
    let is_unchanged = |now: &Pod| {
        now.metadata.uid.as_ref() == Some(&pod.uid)
            && now.metadata.deletion_timestamp.is_none()
            && (*cause == Cause::Requested || (pod_phase(now) == Some("Pending") && is_unscheduled(now)))
    };
    if !calls.get::<Pod>(&cluster.namespace, &pod.pod).await?.as_ref().is_some_and(is_unchanged) {
        return Ok(false);
    }
    tracing::warn!(
        cluster = cluster.name,
        claim = name,
        uid,
        "deleting the volume claim of a member that is cloned anew"
    );
    Ok(calls.delete(claim, Deletion::UNCHANGED).await? == Deleted::Accepted)
}
