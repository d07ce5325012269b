//! Keeps clusters from delaying the deletion of their namespace.
//!
//! Kubernetes begins to empty a namespace five seconds after the request to delete it. If member pods still
//! exist then, Kubernetes may wait half their grace period (15 minutes by default) before it checks again.
//! Kubernetes also deletes the RBAC Role of a namespaced operator, which then cannot remove its finalizers.
//! So the operator removes both pods and finalizers within the first five seconds.
//!
//! The exception is a cluster that archives to an object store. That archive will be the only copy of its data, so
//! its members stay until the primary has pushed its last WAL and ended, even if the namespace then stays longer.

use std::{collections::BTreeSet, time::Duration};

use api::{
    PostgresCluster, PostgresDatabase, PostgresRole,
    databases::ClusterReference,
    names::{FINALIZER, labels},
};
use futures::{StreamExt as _, future::try_join_all};
use k8s_openapi::api::core::v1::{Namespace, Pod};
use kube::{
    Api, Client, ResourceExt as _,
    runtime::{WatchStreamExt as _, watcher},
};
use kubernetes::{CallError, Calls, delete::Deletion};
use parking_lot::Mutex;

use crate::{
    metrics::ReconcileMetrics,
    runner::Reconciliation,
    unreadable::{self, CustomResource},
};

/// How often a namespaced operator polls its Namespace objects. A Role cannot grant a watch on them.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long members get to shut down cleanly and archive their last WAL.
const ORDERLY_STOP: Duration = Duration::from_secs(3);
/// How long a primary that archives to an object store gets on top of that. Its node may be lost.
const ARCHIVING_STOP: Duration = Duration::from_secs(300);
/// How many times to try removing the finalizers. An attempt can conflict with the members' updates of the
/// cluster's status.
const ATTEMPTS: usize = 5;

/// Handles the deletion of the namespace `scope`, or of any namespace if it is `None`. Never returns.
pub async fn handle_deletions(
    calls: Calls,
    watches: Client,
    scope: Option<String>,
    metrics: ReconcileMetrics,
) {
    let ending = &Mutex::default();
    if let Some(namespace) = scope {
        loop {
            release_if_terminating(&calls, &metrics, ending, &namespace).await;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    let terminating = watcher::Config::default().fields("status.phase=Terminating");
    let namespaces = watcher(Api::<Namespace>::all(watches), terminating).default_backoff().applied_objects();
    let (calls, metrics) = (&calls, &metrics);
    let released = namespaces.for_each_concurrent(None, |namespace| async move {
        match namespace {
            Ok(namespace) => release_if_terminating(calls, metrics, ending, &namespace.name_any()).await,
            Err(error) => tracing::warn!(%error, "cannot watch namespaces, so their deletion may take long"),
        }
    });
    released.await;
}

/// `ending` lists the namespaces whose pods are being ended. A second call leaves those pods alone, because it may no
/// longer find the clusters that say which of them need no time.
async fn release_if_terminating(
    calls: &Calls,
    metrics: &ReconcileMetrics,
    ending: &Mutex<BTreeSet<String>>,
    namespace: &str,
) {
    if !calls.is_namespace_terminating(namespace).await {
        return;
    }
    let ends_pods = ending.lock().insert(namespace.to_owned());
    let reconciliation = Reconciliation::new("namespaces", namespace, None);
    if let Err(error) = reconciliation.run(metrics, Box::pin(release(calls, namespace, ends_pods))).await {
        tracing::warn!(namespace, error = error.message(), "the deletion of this namespace may be delayed");
    }
    if ends_pods {
        ending.lock().remove(namespace);
    }
}

async fn release(calls: &Calls, namespace: &str, ends_pods: bool) -> Result<(), CallError> {
    // A cluster may vanish as soon as its finalizer is removed.
    let clusters = unreadable::list::<PostgresCluster>(calls, namespace).await;
    let finalizers = async {
        for _ in 1..ATTEMPTS {
            if remove_finalizers(calls, namespace).await.is_ok() {
                return Ok(());
            }
        }
        remove_finalizers(calls, namespace).await
    };
    let pods = async { if ends_pods { end_pods(calls, namespace, &clusters?).await } else { Ok(()) } };
    let (finalizers, pods) = tokio::join!(Box::pin(finalizers), Box::pin(pods));
    finalizers.and(pods)
}

async fn remove_finalizers(calls: &Calls, namespace: &str) -> Result<(), CallError> {
    // A PostgresRole or PostgresDatabase keeps its finalizer if its cluster is in another namespace. That
    // cluster is not being deleted, so its leader must still drop the role or database.
    let is_here = |cluster: &ClusterReference| cluster.namespace.as_ref().is_none_or(|its| its == namespace);
    remove_finalizer(calls, namespace, FINALIZER, |_: &PostgresCluster| true).await?;
    remove_finalizer(calls, namespace, labels::DROP, |it: &PostgresRole| is_here(&it.spec.cluster)).await?;
    remove_finalizer(calls, namespace, labels::DROP, |it: &PostgresDatabase| is_here(&it.spec.cluster)).await
}

async fn end_pods(calls: &Calls, namespace: &str, clusters: &[PostgresCluster]) -> Result<(), CallError> {
    let members = format!("{},{}", labels::CLUSTER, labels::POOL);
    let mut pods = calls.list::<Pod>(namespace, &members).await?;
    let mut primaries: Vec<Pod> =
        pods.iter().filter(|pod| is_archiving_primary(pod, clusters)).cloned().collect();
    pods.extend(calls.list::<Pod>(namespace, labels::PROXY).await?);
    if pods.is_empty() {
        return Ok(());
    }
    try_join_all(pods.iter().map(|pod| calls.delete(pod, Deletion::SAME))).await?;
    tokio::time::sleep(ORDERLY_STOP).await;
    let deadline = tokio::time::Instant::now() + ARCHIVING_STOP;
    let by_force = Deletion { grace_seconds: Some(0), ..Deletion::SAME };
    loop {
        if !primaries.is_empty() {
            let left = calls.list::<Pod>(namespace, &members).await?;
            let has_time = tokio::time::Instant::now() < deadline;
            primaries.retain(|primary| has_time && left.iter().any(|pod| pod.uid() == primary.uid()));
        }
        let due: Vec<Pod> = pods.extract_if(.., |pod| !is_needed(pod, &primaries)).collect();
        try_join_all(due.iter().map(|pod| calls.delete(pod, by_force))).await?;
        if pods.is_empty() {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Whether `pod` is the primary of a cluster whose archive may outlive the namespace. An operator that has restarted
/// during the deletion no longer finds the cluster.
fn is_archiving_primary(pod: &Pod, clusters: &[PostgresCluster]) -> bool {
    let is_its =
        |cluster: &&PostgresCluster| cluster.metadata.name.as_ref() == pod.labels().get(labels::CLUSTER);
    let has_object_store = |cluster: &PostgresCluster| {
        let backup = cluster.spec.backup.as_ref();
        backup.is_some_and(|backup| backup.written().any(|repository| repository.volume.is_none()))
    };
    pod.labels().get(labels::ROLE).is_some_and(|role| role == labels::ROLE_MASTER)
        && clusters.iter().find(is_its).is_none_or(has_object_store)
}

/// A primary needs its standbys too, because it cannot stop cleanly while commits wait for them.
fn is_needed(pod: &Pod, primaries: &[Pod]) -> bool {
    let cluster = pod.labels().get(labels::CLUSTER);
    primaries.iter().any(|primary| primary.labels().get(labels::CLUSTER) == cluster)
}

async fn remove_finalizer<K: CustomResource>(
    calls: &Calls,
    namespace: &str,
    finalizer: &str,
    applies: impl Fn(&K) -> bool,
) -> Result<(), CallError> {
    let mut objects = unreadable::list::<K>(calls, namespace).await?;
    objects.retain(applies);
    try_join_all(objects.iter().map(|it| calls.set_finalizer::<K>(it.meta(), finalizer, false)))
        .await
        .map(drop)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn cluster(name: &str, repository: &Value) -> PostgresCluster {
        let spec = json!({"storage": {"size": "1Gi"}, "backup": {"repositories": [repository]}});
        PostgresCluster::new(name, serde_json::from_value(spec).unwrap())
    }

    fn pod(cluster: &str, role: &str) -> Pod {
        let metadata = json!({"labels": {labels::CLUSTER: cluster, labels::ROLE: role}});
        Pod { metadata: serde_json::from_value(metadata).unwrap(), ..Pod::default() }
    }

    #[test]
    fn only_members_beside_a_primary_that_may_archive_to_an_object_store_are_spared() {
        let s3 = json!({"bucket": "b", "endpoint": "s3.test", "credentialsSecret": "keys"});
        let clusters = [
            cluster("store", &json!({"name": "main", "s3": s3})),
            cluster("reader", &json!({"name": "main", "s3": s3, "readOnly": true})),
            cluster("volume", &json!({"name": "main", "volume": {"size": "1Gi"}})),
        ];
        let mut pods = vec![pod("store", labels::ROLE_REPLICA)];
        pods.extend(["store", "reader", "volume", "gone"].map(|name| pod(name, labels::ROLE_MASTER)));
        let primaries: Vec<Pod> =
            pods.iter().filter(|pod| is_archiving_primary(pod, &clusters)).cloned().collect();
        assert_eq!(primaries, [pods[1].clone(), pods[4].clone()]);
        let spared: Vec<bool> = pods.iter().map(|pod| is_needed(pod, &primaries)).collect();
        assert_eq!(spared, [true, true, false, false, true]);
        assert!(!is_needed(&pods[0], &[]), "a standby outlasts its primary");
    }
}
