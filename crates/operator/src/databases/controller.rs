//! The controller for roles and databases. It watches these resources, their Secrets and PostgresClusters,
//! and queues work by cluster.

use std::sync::Arc;

use api::{
    PostgresDatabase, PostgresRole,
    databases::{ClusterReference, Kind},
    names::{self, labels},
};
use futures::future::BoxFuture;
use k8s_openapi::{api::core::v1::Secret, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use kube::{
    Client, ResourceExt as _,
    core::PartialObjectMeta,
    runtime::{Controller, controller::Action, reflector::ObjectRef, watcher},
};
use kubernetes::Guarded;

use super::{
    context::DatabasesContext,
    recent_reads::Changed,
    reconcile::{Error, reconcile, reconcile_resources},
};
use crate::{
    runner::{Reconciler, with_timeout},
    unreadable::{self, CustomResource},
    watches::{ClusterKey, ClusterMetadata, scoped},
};

impl Reconciler for DatabasesContext {
    const NAME: &'static str = "databases";
    type Cluster = ClusterMetadata;
    type Error = Error;

    fn watch(self: &Arc<Self>, client: &Client, namespace: Option<&str>) -> Controller<ClusterMetadata> {
        let config = watcher::Config::default();
        let roles =
            note_references(Arc::clone(self), Kind::Role, |role: &PostgresRole| role.spec.cluster.clone());
        let databases = note_references(Arc::clone(self), Kind::Database, |database: &PostgresDatabase| {
            database.spec.cluster.clone()
        });
        // If a cluster's last role or database was deleted while no operator ran, the Secret that listed it,
        // `<cluster>-databases`, is outdated. Only the watch on Secrets then triggers the empty list.
        let secrets_context = Arc::clone(self);
        let secrets = move |secret: PartialObjectMeta<Secret>| {
            let of = secret.labels();
            let cluster = ClusterReference {
                name: of.get(labels::DATABASES)?.clone(),
                namespace: of.get(labels::DATABASES_NAMESPACE).cloned(),
            };
            note_reference(&secrets_context, Changed::Secret, &secret.metadata, cluster)
        };
        // The Secrets of roles copy their hosts and `ca.crt` from the Secret `<cluster>-app`.
        let app_secrets = |secret: PartialObjectMeta<Secret>| {
            let cluster = secret.labels().get(labels::CLUSTER)?;
            let of = ObjectRef::<ClusterMetadata>::new(cluster).within(&secret.namespace()?);
            (secret.name_any() == names::app_secret(cluster)).then_some(of)
        };
        Controller::new(scoped::<ClusterMetadata>(client, namespace), config.clone())
            .watches(scoped::<Guarded<PostgresRole>>(client, namespace), config.clone(), roles)
            .watches(scoped::<Guarded<PostgresDatabase>>(client, namespace), config.clone(), databases)
            .watches(
                scoped::<PartialObjectMeta<Secret>>(client, namespace),
                config.clone().labels(labels::DATABASES),
                secrets,
            )
            .watches(
                scoped::<PartialObjectMeta<Secret>>(client, namespace),
                config.labels(labels::CLUSTER),
                app_secrets,
            )
    }

    fn reconcile<'a>(&'a self, cluster: &'a ClusterMetadata) -> BoxFuture<'a, Result<Action, Error>> {
        Box::pin(reconcile(cluster, self))
    }

    /// A cluster is missing from the cache if it does not exist, or if another controller watches its namespace.
    fn reconcile_missing<'a>(&'a self, key: &'a ClusterKey) -> Option<BoxFuture<'a, Result<(), Error>>> {
        let from = self.referenced_clusters.lock().get(key).cloned().unwrap_or_default();
        Some(with_timeout(async move { reconcile_resources(self, &key.0, &key.1, &from).await.map(drop) }))
    }
}

/// Returns a watch mapper that remembers which cluster a resource refers to, and queues that cluster.
fn note_references<K: CustomResource>(
    context: Arc<DatabasesContext>,
    kind: Kind,
    cluster: impl Fn(&K) -> ClusterReference + Send + Sync + 'static,
) -> impl Fn(Guarded<K>) -> Option<ObjectRef<ClusterMetadata>> + Send + Sync + 'static {
    move |resource| {
        let resource = unreadable::or_outline(&resource)?;
        note_reference(&context, Changed::Resource(kind), K::meta(&resource), cluster(&resource))
    }
}

fn note_reference(
    context: &DatabasesContext,
    what: Changed,
    object: &ObjectMeta,
    cluster: ClusterReference,
) -> Option<ObjectRef<ClusterMetadata>> {
    let key = context.note_reference(object.namespace.clone()?, cluster);
    context.recent.note_change(&key, what, object);
    Some(ObjectRef::new(&key.1).within(&key.0))
}
