//! Builds the StatefulSet of one pool's members.
//!
//! Pods start in parallel, so that a broken member does not block others. The update strategy is `OnDelete`,
//! because the order of a roll-out depends on which member is the leader. The StatefulSet always retains
//! volume claims, because only the operator may delete a claim, and only by its UID (K13).

use api::names::{self, labels};
use k8s_openapi::{
    api::{
        apps::v1::{
            StatefulSet, StatefulSetPersistentVolumeClaimRetentionPolicy, StatefulSetSpec,
            StatefulSetUpdateStrategy,
        },
        core::v1::{
            PersistentVolumeClaim, PersistentVolumeClaimSpec, PodTemplateSpec, VolumeResourceRequirements,
        },
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};

use super::metadata;
use crate::{
    liveness::{self, ProbeTimes},
    validate::{cluster::ValidatedCluster, pool::ValidatedPool},
};

pub fn build(
    cluster: &ValidatedCluster,
    pool: &ValidatedPool,
    replicas: u32,
    mut template: PodTemplateSpec,
) -> StatefulSet {
    let mut metadata = metadata::owned(cluster, pool.id.stateful_set(&cluster.name));
    // This note outlasts the loss of the ConfigMaps.
    let oldest_agent = cluster.choices.oldest_agent().to_string();
    metadata.annotations.get_or_insert_default().insert(labels::AGENT_REVISION.to_owned(), oldest_agent);
    let mut claim = claim(cluster, pool);
    // The stored templates and their hashes lack these entries, so a change starts no roll-out.
    for part in [&mut metadata, &mut claim.metadata, template.metadata.get_or_insert_default()] {
        cluster.spec.common_metadata.add_to(part);
    }
    // Nor do they depend on the mode, so a rollback cannot bring back the wrong probe.
    if let Some(pod) = template.spec.as_mut().filter(|_| !liveness::has_users_times(&cluster.spec)) {
        let can_lead = !pool.role.is_some_and(api::PoolRole::is_passive);
        let times = if cluster.may_be_async && can_lead { ProbeTimes::QUICK } else { ProbeTimes::PATIENT };
        times.set_in(pod);
    }
    StatefulSet {
        metadata,
        spec: StatefulSetSpec {
            replicas: i32::try_from(replicas).ok(),
            service_name: Some(names::headless_service(&cluster.name)),
            pod_management_policy: Some("Parallel".to_owned()),
            update_strategy: Some(StatefulSetUpdateStrategy {
                type_: Some("OnDelete".to_owned()),
                ..StatefulSetUpdateStrategy::default()
            }),
            selector: metadata::pool_selector(cluster, &pool.id),
            persistent_volume_claim_retention_policy: Some(StatefulSetPersistentVolumeClaimRetentionPolicy {
                when_deleted: Some("Retain".to_owned()),
                when_scaled: Some("Retain".to_owned()),
            }),
            volume_claim_templates: Some(vec![claim]),
            template,
            ..StatefulSetSpec::default()
        },
        ..StatefulSet::default()
    }
}

fn claim(cluster: &ValidatedCluster, pool: &ValidatedPool) -> PersistentVolumeClaim {
    let mut claim_labels = labels::of_cluster(&cluster.name);
    claim_labels.extend(labels::pool_selector(&cluster.name, pool.id.name()));
    claim_labels.insert(labels::CLUSTER_UID.to_owned(), cluster.identity.clone());
    PersistentVolumeClaim {
        metadata: ObjectMeta {
            name: Some(names::DATA_CLAIM.to_owned()),
            labels: Some(claim_labels),
            ..ObjectMeta::default()
        },
        spec: Some(claim_spec(pool.volume_size, pool.storage.storage_class.clone())),
        ..PersistentVolumeClaim::default()
    }
}

pub(super) fn claim_spec(size: api::Size, storage_class: Option<String>) -> PersistentVolumeClaimSpec {
    PersistentVolumeClaimSpec {
        access_modes: Some(vec!["ReadWriteOnce".to_owned()]),
        storage_class_name: storage_class,
        resources: Some(VolumeResourceRequirements {
            requests: Some([("storage".to_owned(), size.to_quantity())].into()),
            ..VolumeResourceRequirements::default()
        }),
        ..PersistentVolumeClaimSpec::default()
    }
}
