//! Reads the sizes and the state of volume claims.

pub use api::volume_deletion::{keeps_diverged_wal, member_of as pod_of};
use api::{Size, names::labels};
use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::PersistentVolumeClaim};
use kube::ResourceExt as _;
use kubernetes::FieldManager;

use super::{ObservedCluster, facts::is_bound, pool_id::PoolId};

impl ObservedCluster {
    /// The size of a new member's volume. It must hold a copy of what the largest existing volume holds.
    /// Only the default pool counts, because the volumes of other pools are larger for reasons of their own.
    pub fn new_volume_size(&self) -> Size {
        self.new_volume_size_in(&PoolId::Default, self.cluster.spec.storage.size)
    }

    pub fn new_volume_size_in(&self, pool: &PoolId, least: Size) -> Size {
        let existing = self.objects.claims_of(&self.facts.cluster, pool).filter(|_| self.has_data());
        existing.filter(|claim| !is_retired(claim)).filter_map(capacity).fold(least, Size::max)
    }
}

/// Whether the claim is to be replaced, so that it neither grows nor counts for the size of others.
pub fn is_retired(claim: &PersistentVolumeClaim) -> bool {
    claim.annotations().contains_key(labels::RETIRED)
}

/// The size that the claim asks for.
pub fn request(claim: &PersistentVolumeClaim) -> Option<Size> {
    claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.get("storage")?.0.parse().ok()
}

/// Whether the operator was the last to change the size that the claim asks for.
pub fn is_requested_by_operator(claim: &PersistentVolumeClaim) -> bool {
    let entries = claim.metadata.managed_fields.iter().flatten();
    entries
        .filter(|entry| entry.manager.as_deref() == Some(FieldManager::OPERATOR.as_str()))
        .filter_map(|entry| entry.fields_v1.as_ref())
        .any(|fields| fields.0.pointer("/f:spec/f:resources/f:requests/f:storage").is_some())
}

/// The size that the claim's volume has.
pub fn capacity(claim: &PersistentVolumeClaim) -> Option<Size> {
    claim.status.as_ref()?.capacity.as_ref()?.get("storage")?.0.parse().ok()
}

pub fn storage_class(claim: &PersistentVolumeClaim) -> Option<&String> {
    claim.spec.as_ref()?.storage_class_name.as_ref()
}

pub fn claim_template(set: &StatefulSet) -> Option<&PersistentVolumeClaim> {
    set.spec.volume_claim_templates.as_ref()?.first()
}

/// Whether a claim predates the current claim template. To change that template, the operator recreates the
/// StatefulSet. So a claim counts as outdated if it is older than the StatefulSet (K13).
pub fn is_outdated(claim: &PersistentVolumeClaim, set: Option<&StatefulSet>) -> bool {
    let made = claim.metadata.creation_timestamp.as_ref();
    let set = set.and_then(|set| set.metadata.creation_timestamp.as_ref());
    made.zip(set).is_some_and(|(made, set)| made.0 < set.0)
}

/// Whether the claim waits for an empty volume. A claim with a source or a selector may be waiting for data.
pub fn awaits_empty_volume(claim: &PersistentVolumeClaim) -> bool {
    let is_plain = claim.spec.as_ref().is_some_and(|spec| {
        spec.data_source.is_none() && spec.data_source_ref.is_none() && spec.selector.is_none()
    });
    is_plain && !is_bound(claim) && capacity(claim).is_none()
}

/// Whether the claim waits for an empty volume of a size or class that `template` no longer asks for.
///
/// A claim does not show whether it got its class by default. So if `template` names none, a class counts as
/// withdrawn if the pool has volumes among `all`, and none is of that class.
pub fn awaits_withdrawn_volume(
    claim: &PersistentVolumeClaim,
    template: &PersistentVolumeClaim,
    all: &[PersistentVolumeClaim],
) -> bool {
    let is_larger = request(claim).zip(request(template)).is_some_and(|(asked, wanted)| asked > wanted);
    let of_pool = all.iter().filter(|it| it.labels().get(labels::POOL) == claim.labels().get(labels::POOL));
    let in_use: Vec<_> = of_pool.filter(|it| is_bound(it)).map(storage_class).collect();
    let is_other_class = match storage_class(template) {
        Some(class) => storage_class(claim) != Some(class),
        None => !in_use.is_empty() && !in_use.contains(&storage_class(claim)),
    };
    awaits_empty_volume(claim) && (is_larger || is_other_class)
}

/// Whether the storage driver has failed to expand the claim's volume.
pub fn fails_to_grow(claim: &PersistentVolumeClaim) -> bool {
    let Some(status) = &claim.status else { return false };
    let resize = status.allocated_resource_statuses.as_ref().and_then(|all| all.get("storage"));
    resize.is_some_and(|resize| resize == "ControllerResizeInfeasible")
        || status
            .conditions
            .iter()
            .flatten()
            .any(|it| it.type_ == "ControllerResizeError" && it.status == "True")
}
