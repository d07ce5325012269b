//! Deletes a cluster's objects in a safe order, while a finalizer keeps the PostgresCluster (K15).
//!
//! Session proxies are told to end before the members, so that they let their clients go.
//!
//! Pods stop first, because they need the RBAC Role, the Secrets and the record while they shut down. With
//! `deletionPolicy: Delete`, the operator then deletes the volume claims, the record, and the Secrets that
//! hold the passwords and the certificate authority. With `Retain`, these objects stay, and a new cluster of
//! the same name adopts them. The backup key and the backup volume always stay. Kubernetes garbage-collects
//! all other objects, because the PostgresCluster owns them.

use api::{
    DeletionPolicy, PostgresCluster,
    names::{self, FINALIZER},
};
use futures::future::try_join_all;
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    coordination::v1::Lease,
    core::v1::{PersistentVolumeClaim, Pod, Secret},
};
use kube::ResourceExt as _;
use kubernetes::{CallError, Calls, delete::Deletion};

use crate::{
    dereference::{pool_id::PoolId, proxy},
    ownership::{cluster_selector, has_cluster_label, is_owned_by, member_selector},
};

#[derive(Debug)]
pub enum DeletionProgress {
    /// All steps are done and the finalizer is removed.
    Done,
    /// What the deletion waits for, and what a user can do about it.
    Waiting(String),
}

/// Takes the next step of a deletion.
pub async fn continue_deletion(
    calls: &Calls,
    cluster: &PostgresCluster,
) -> Result<DeletionProgress, CallError> {
    if !cluster.finalizers().iter().any(|there| there == FINALIZER) {
        return Ok(DeletionProgress::Done);
    }
    let (namespace, name) = (cluster.namespace().unwrap_or_default(), cluster.name_any());
    if let Some(deployment) = proxy::read_deployment(calls, cluster).await? {
        calls.delete(&deployment, Deletion::SAME).await?;
    }
    let mut sets = calls.list::<StatefulSet>(&namespace, &cluster_selector(&name)).await?;
    sets.retain(|set| matches!(PoolId::of_stateful_set(&name, &set.name_any()), Some(PoolId::Named(_))));
    sets.extend(calls.get::<StatefulSet>(&namespace, &names::stateful_set(&name)).await?);
    // Leave an unrelated StatefulSet alone, even if it has the same name.
    sets.retain(|set| is_owned_by(set, cluster.metadata.uid.as_deref()));
    for set in sets.iter().filter(|set| set.metadata.deletion_timestamp.is_none()) {
        calls.delete(set, Deletion::SAME).await?;
    }
    if !sets.is_empty() {
        return Ok(DeletionProgress::Waiting(format!(
            "the deletion waits for the end of the StatefulSets {}; if that lasts, see their pods and finalizers",
            names_of(&sets)
        )));
    }
    let pods: Vec<Pod> = calls.list(&namespace, &member_selector(&name)).await?;
    if !pods.is_empty() {
        return Ok(DeletionProgress::Waiting(format!(
            "the deletion waits for the end of the pods {}; if that lasts, see their finalizers, and whether their node is \
             lost: delete such a Node once its machine is off",
            names_of(&pods)
        )));
    }
    // Without members, the proxies have no session left that is worth their five minutes.
    for pod in calls.list::<Pod>(&namespace, &proxy::pod_selector(&name)).await? {
        calls.delete(&pod, Deletion { grace_seconds: Some(1), ..Deletion::SAME }).await?;
    }
    if cluster.spec.deletion_policy == DeletionPolicy::Delete {
        delete_retained_objects(calls, &namespace, &name).await?;
    }
    calls.set_finalizer::<PostgresCluster>(&cluster.metadata, FINALIZER, false).await?;
    tracing::info!(namespace, cluster = name, policy = ?cluster.spec.deletion_policy, "cluster deleted");
    Ok(DeletionProgress::Done)
}

fn names_of(objects: &[impl kube::Resource]) -> String {
    objects.iter().map(kube::ResourceExt::name_any).collect::<Vec<_>>().join(", ")
}

/// Deletes the objects that `deletionPolicy: Retain` would keep.
async fn delete_retained_objects(calls: &Calls, namespace: &str, name: &str) -> Result<(), CallError> {
    let claims = calls.list::<PersistentVolumeClaim>(namespace, &cluster_selector(name)).await?;
    try_join_all(claims.iter().map(|claim| calls.delete(claim, Deletion::SAME))).await?;
    // Delete the record only after the claims. In the opposite order, claims could be left without a record,
    // and the operator would report the record as lost.
    if let Some(lease) = calls.get::<Lease>(namespace, &names::lease(name)).await?
        && has_cluster_label(&lease, name)
    {
        calls.delete(&lease, Deletion::SAME).await?;
    }
    let secrets = [names::ca_secret(name), names::superuser_secret(name), names::app_secret(name)];
    let secrets = try_join_all(secrets.iter().map(|secret| calls.get::<Secret>(namespace, secret))).await?;
    let own = secrets.iter().flatten().filter(|secret| has_cluster_label(*secret, name));
    try_join_all(own.map(|secret| calls.delete(secret, Deletion::SAME))).await.map(drop)
}
