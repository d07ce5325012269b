//! Applies a StatefulSet, whose claim template cannot change, and grows its claims (K13).

use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::PersistentVolumeClaim};
use kube::{
    Api, ResourceExt as _,
    api::{Patch, PatchParams},
};
use kubernetes::{Calls, FieldManager, bounded, delete::Deletion};

use super::{applier::Applier, error::ApplyError};
use crate::validate::cluster::ValidatedCluster;

/// Returns false if the StatefulSet had to be deleted instead. Its pods stay, and the next reconciliation creates it.
pub(super) async fn apply_stateful_set(
    applier: &Applier,
    cluster: &ValidatedCluster,
    existing: Option<&StatefulSet>,
    wanted: &StatefulSet,
) -> Result<bool, ApplyError> {
    let own = existing.filter(|it| it.owner_references().iter().any(|owner| owner.uid == cluster.uid));
    if let Some(outdated) = own.filter(|own| claim_template_differs(own, wanted)) {
        let deletion = applier.calls().delete(outdated, Deletion::ORPHAN).await;
        return deletion.map(|_| false).map_err(|source| ApplyError::ClaimTemplate { source });
    }
    applier.apply(cluster, wanted).await.map(|_| true)
}

/// Requests this size for a claim. The API server refuses that if the storage class does not allow growth.
pub(super) async fn grow_claim(
    calls: &Calls,
    claim: &PersistentVolumeClaim,
    size: api::Size,
) -> Result<(), ApplyError> {
    let patch = Patch::Merge(serde_json::json!({
        "metadata": {"uid": claim.metadata.uid},
        "spec": {"resources": {"requests": {"storage": size.to_quantity()}}},
    }));
    let api = Api::<PersistentVolumeClaim>::namespaced(
        calls.client().clone(),
        &claim.namespace().unwrap_or_default(),
    );
    let (name, params) = (claim.name_any(), PatchParams::apply(FieldManager::OPERATOR.as_str()));
    let grown = bounded("grow claim", calls.bound(), api.patch(&name, &params, &patch)).await;
    grown.map(drop).map_err(|source| ApplyError::Grow { claim: name, source })
}

/// Whether the claim templates of two `StatefulSet`s differ. Only a new StatefulSet can change its claim
/// template (K13).
fn claim_template_differs(existing: &StatefulSet, wanted: &StatefulSet) -> bool {
    let claim = |set: &StatefulSet| {
        let claim = set.spec.volume_claim_templates.as_ref()?.first()?.spec.clone()?;
        let size = claim.resources?.requests?.get("storage")?.0.parse::<api::Size>().ok()?;
        Some((size, claim.storage_class_name))
    };
    claim(existing).zip(claim(wanted)).is_some_and(|(existing, wanted)| existing != wanted)
}
