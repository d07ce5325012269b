//! Applies a StatefulSet and expands its volume claims.

use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::PersistentVolumeClaim};
use kube::ResourceExt as _;
use kubernetes::{Calls, delete::Deletion};

use super::{applier::Applier, error::ApplyError};
use crate::{ownership::is_owned_by, validate::cluster::ValidatedCluster, writes::merge_patch};

/// Kubernetes does not allow changing a claim template. So if the template is outdated, this deletes the
/// StatefulSet and returns false. The pods keep running, and the next reconciliation recreates the
/// StatefulSet (K13).
pub(super) async fn apply_stateful_set(
    applier: &Applier,
    cluster: &ValidatedCluster,
    existing: Option<&StatefulSet>,
    wanted: &StatefulSet,
) -> Result<bool, ApplyError> {
    let own = existing.filter(|set| is_owned_by(*set, Some(&cluster.uid)));
    if let Some(outdated) = own.filter(|own| claim_template_differs(own, wanted)) {
        let deletion = applier.calls().delete(outdated, Deletion::ORPHAN).await;
        deletion.map_err(ApplyError::failed_to("replace the StatefulSet to change its claim template"))?;
        return Ok(false);
    }
    applier.apply(cluster, wanted).await.map(|_| true)
}

pub(super) async fn grow_claim(
    calls: &Calls,
    claim: &PersistentVolumeClaim,
    size: api::Size,
) -> Result<(), ApplyError> {
    let patch = serde_json::json!({
        "metadata": {"uid": claim.metadata.uid},
        "spec": {"resources": {"requests": {"storage": size.to_quantity()}}},
    });
    let grown = merge_patch(calls, "grow claim", claim, &patch).await;
    grown.map_err(|source| ApplyError::Grow { claim: claim.name_any(), source })
}

fn claim_template_differs(existing: &StatefulSet, wanted: &StatefulSet) -> bool {
    let claim = |set: &StatefulSet| {
        let claim = set.spec.volume_claim_templates.as_ref()?.first()?.spec.clone()?;
        let size = claim.resources?.requests?.get("storage")?.0.parse::<api::Size>().ok()?;
        Some((size, claim.storage_class_name))
    };
    claim(existing).zip(claim(wanted)).is_some_and(|(existing, wanted)| existing != wanted)
}
