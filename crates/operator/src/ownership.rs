//! Owner references and labels, which mark an object as part of a cluster.

use api::{PostgresCluster, names::labels};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::{Resource, ResourceExt as _};

/// The owner reference for a cluster's objects, or `None` if the cluster has no UID.
pub(crate) fn owner_reference(cluster: &PostgresCluster) -> Option<OwnerReference> {
    Some(OwnerReference {
        api_version: PostgresCluster::api_version(&()).into_owned(),
        kind: PostgresCluster::kind(&()).into_owned(),
        name: cluster.name_any(),
        uid: cluster.uid()?,
        controller: Some(true),
        // Not needed, because the operator's finalizer deletes the objects in a safe order. Setting it would
        // require an RBAC permission on the subresource `finalizers`.
        block_owner_deletion: None,
    })
}

pub(crate) fn is_owned_by(object: &impl Resource, uid: Option<&str>) -> bool {
    object.owner_references().iter().any(|owner| Some(owner.uid.as_str()) == uid)
}

pub(crate) fn has_cluster_label(object: &impl Resource, cluster: &str) -> bool {
    object.labels().get(labels::CLUSTER).is_some_and(|name| name == cluster)
}

pub(crate) fn cluster_selector(cluster: &str) -> String {
    format!("{}={cluster}", labels::CLUSTER)
}

/// Selects the pods of all pools.
pub(crate) fn member_selector(cluster: &str) -> String {
    format!("{},{}", cluster_selector(cluster), labels::POOL)
}
