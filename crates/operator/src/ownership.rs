//! Owner references and labels, which mark an object as part of a cluster.

use api::{PostgresCluster, names::labels};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::{Resource, ResourceExt as _};

/// The owner reference for a cluster's objects, or `None` if the cluster has no UID. It lacks `blockOwnerDeletion`,
/// which needs a right to the subresource `finalizers`; the operator's finalizer deletes objects in a safe order.
pub(crate) fn owner_reference(cluster: &PostgresCluster) -> Option<OwnerReference> {
    cluster.controller_owner_ref(&())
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
