//! Keeps clusters from delaying the deletion of their namespace.
//!
//! Kubernetes begins to empty a namespace five seconds after the request to delete it. If member pods still
//! exist then, Kubernetes may wait half their grace period (15 minutes by default) before it checks again.
//! Kubernetes also deletes the RBAC Role of a namespaced operator, which then cannot remove its finalizers.
//! So the operator removes both pods and finalizers within the first five seconds.

use std::time::Duration;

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

use crate::{
    metrics::ReconcileMetrics,
    runner::Reconciliation,
    unreadable::{self, CustomResource},
};

/// How often a namespaced operator polls its Namespace objects. A Role cannot grant a watch on them.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long members get to shut down cleanly and archive their last WAL.
const ORDERLY_STOP: Duration = Duration::from_secs(3);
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
    if let Some(namespace) = scope {
        loop {
            release_if_terminating(&calls, &metrics, &namespace).await;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    let terminating = watcher::Config::default().fields("status.phase=Terminating");
    let namespaces = watcher(Api::<Namespace>::all(watches), terminating).default_backoff().applied_objects();
    let (calls, metrics) = (&calls, &metrics);
    let released = namespaces.for_each_concurrent(None, |namespace| async move {
        match namespace {
            Ok(namespace) => release_if_terminating(calls, metrics, &namespace.name_any()).await,
            Err(error) => tracing::warn!(%error, "cannot watch namespaces, so their deletion may take long"),
        }
    });
    released.await;
}

async fn release_if_terminating(calls: &Calls, metrics: &ReconcileMetrics, namespace: &str) {
    if !calls.is_namespace_terminating(namespace).await {
        return;
    }
    let reconciliation = Reconciliation::new("namespaces", namespace, None);
    if let Err(error) = reconciliation.run(metrics, Box::pin(release(calls, namespace))).await {
        tracing::warn!(namespace, error = error.message(), "the deletion of this namespace may be delayed");
    }
}

async fn release(calls: &Calls, namespace: &str) -> Result<(), CallError> {
    let finalizers = async {
        for _ in 1..ATTEMPTS {
            if remove_finalizers(calls, namespace).await.is_ok() {
                return Ok(());
            }
        }
        remove_finalizers(calls, namespace).await
    };
    let (finalizers, pods) = tokio::join!(Box::pin(finalizers), end_pods(calls, namespace));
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

async fn end_pods(calls: &Calls, namespace: &str) -> Result<(), CallError> {
    let mut pods = calls.list::<Pod>(namespace, &format!("{},{}", labels::CLUSTER, labels::POOL)).await?;
    pods.extend(calls.list::<Pod>(namespace, labels::PROXY).await?);
    if !pods.is_empty() {
        try_join_all(pods.iter().map(|pod| calls.delete(pod, Deletion::SAME))).await?;
        tokio::time::sleep(ORDERLY_STOP).await;
        let by_force = Deletion { grace_seconds: Some(0), ..Deletion::SAME };
        try_join_all(pods.iter().map(|pod| calls.delete(pod, by_force))).await?;
    }
    Ok(())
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
