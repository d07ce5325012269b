//! The controller for backups. It watches PostgresBackups and PostgresClusters, and queues work by cluster.

use std::sync::Arc;

use api::PostgresBackup;
use futures::{TryFutureExt as _, future::BoxFuture};
use kube::{
    Client, ResourceExt as _,
    runtime::{Controller, controller::Action, reflector::ObjectRef, watcher},
};
use kubernetes::Guarded;

use super::reconcile::{BackupsContext, Error, reconcile, reconcile_backups};
use crate::{
    runner::{Reconciler, with_timeout},
    unreadable,
    watches::{ClusterKey, ClusterMetadata, scoped},
};

impl Reconciler for BackupsContext {
    const NAME: &'static str = "backups";
    type Cluster = ClusterMetadata;
    type Error = Error;

    fn watch(self: &Arc<Self>, client: &Client, namespace: Option<&str>) -> Controller<ClusterMetadata> {
        let config = watcher::Config::default();
        let of_backups = Arc::clone(self);
        let backups = move |backup: Guarded<PostgresBackup>| {
            let backup = unreadable::or_outline(&backup)?;
            let key = (backup.namespace()?, backup.spec.cluster.name.clone());
            of_backups.idle.lock().remove(&key);
            Some(ObjectRef::<ClusterMetadata>::new(&key.1).within(&key.0))
        };
        Controller::new(scoped::<ClusterMetadata>(client, namespace), config.clone()).watches(
            scoped::<Guarded<PostgresBackup>>(client, namespace),
            config,
            backups,
        )
    }

    fn reconcile<'a>(&'a self, cluster: &'a ClusterMetadata) -> BoxFuture<'a, Result<Action, Error>> {
        Box::pin(reconcile(cluster, self))
    }

    fn reconcile_missing<'a>(&'a self, key: &'a ClusterKey) -> Option<BoxFuture<'a, Result<(), Error>>> {
        Some(with_timeout(reconcile_backups(self, &key.0, &key.1).map_ok(drop)))
    }
}
