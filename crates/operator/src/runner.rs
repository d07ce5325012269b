//! Runs the operator's controllers: those of clusters, of backups, and of roles and databases.
//!
//! A [`Reconciler`] says what to watch and how to reconcile. [`run_controller`] adds what all controllers
//! share: a tracing span and a duration metric for each reconciliation, the log of errors, and retries.

use std::{convert::Infallible, error::Error, fmt::Debug, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use kube::{
    Client, Resource, ResourceExt as _,
    runtime::{Controller, controller::Action},
};
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use tracing::{Instrument as _, Span};

use crate::{metrics::ReconcileMetrics, watches::ClusterKey};

mod backoff;
mod missing_clusters;
#[cfg(test)]
mod tests;

use backoff::{Backoff, WatchBackoff};

/// Counts from the last answer of the API server. With a limit on the total time, a slow API server would
/// keep every reconciliation from reaching its last steps.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(120);
const CONFLICT_PAUSE: Duration = Duration::from_secs(1);
const RARE_PAUSE: Duration = Duration::from_mins(10);

/// What differs between the controllers. Each of them queues its work by cluster.
pub trait Reconciler: Send + Sync + 'static {
    /// The value of `controller` in spans and metrics.
    const NAME: &'static str;
    /// The form in which the controller caches a PostgresCluster.
    type Cluster: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static;
    type Error: Error + Send + 'static;

    /// Sets up the watches in `namespace`, or in all namespaces if it is `None`.
    fn watch(self: &Arc<Self>, client: &Client, namespace: Option<&str>) -> Controller<Self::Cluster>;

    fn reconcile<'a>(&'a self, cluster: &'a Self::Cluster) -> BoxFuture<'a, Result<Action, Self::Error>>;

    /// Returns the work for a queued cluster that is not in the cache. By default there is none: objects that
    /// outlive their deleted cluster still trigger its reconciliation.
    fn reconcile_missing<'a>(&'a self, _: &'a ClusterKey) -> Option<BoxFuture<'a, Result<(), Self::Error>>> {
        None
    }

    fn retry_after(_: &Self::Error) -> Retry {
        Retry::WithBackoff
    }
}

/// When to repeat a reconciliation that has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retry {
    WithBackoff,
    /// A write lost a race with another writer, so a quick retry is likely to succeed.
    Soon,
    /// Only a change of the object ends the failure, but some duties are done despite it.
    Rarely,
}

/// Runs one controller in `namespace` (in all namespaces if `None`) until `stopped` completes and the running
/// reconciliations have ended.
pub async fn run_controller<R: Reconciler>(
    reconciler: Arc<R>,
    client: Client,
    namespace: Option<String>,
    metrics: ReconcileMetrics,
    stopped: impl Future<Output = ()> + Send + Sync + 'static,
) {
    let controller = reconciler.watch(&client, namespace.as_deref());
    let controller = controller.trigger_backoff(WatchBackoff).graceful_shutdown_on(stopped);
    let cache = controller.store();
    let runner = Arc::new(Runner { reconciler, metrics, backoff: Backoff::default() });
    let results = controller.run(
        |cluster, runner: Arc<Runner<R>>| async move { Ok(runner.reconcile(&cluster).await) },
        |_, never: &Infallible, _| match *never {},
        Arc::clone(&runner),
    );
    let reconcile_missing = |cluster| runner.reconcile_missing(cluster);
    Box::pin(missing_clusters::drive_controller(R::NAME, results, cache, reconcile_missing)).await;
}

struct Runner<R> {
    reconciler: Arc<R>,
    metrics: ReconcileMetrics,
    backoff: Backoff,
}

impl<R: Reconciler> Runner<R> {
    async fn reconcile(&self, object: &R::Cluster) -> Action {
        let (namespace, cluster) = (object.namespace().unwrap_or_default(), object.name_any());
        let uid = object.uid().unwrap_or_default();
        let reconciliation = Reconciliation::new(R::NAME, &namespace, Some(&cluster));
        let error = match reconciliation.run(&self.metrics, self.reconciler.reconcile(object)).await {
            Ok(action) => {
                self.backoff.reset(&uid);
                return action;
            }
            Err(error) => error,
        };
        let _entered = reconciliation.span.enter();
        let (retry, error) = (R::retry_after(&error), telemetry::report(&error));
        match retry {
            Retry::WithBackoff => {
                let pause = self.backoff.next_pause(&uid);
                tracing::warn!(namespace, cluster, error, ?pause, "reconciliation failed");
                Action::requeue(pause)
            }
            Retry::Soon => {
                tracing::debug!(namespace, cluster, error, "another writer was faster; reconciling again");
                Action::requeue(CONFLICT_PAUSE)
            }
            Retry::Rarely => {
                tracing::warn!(namespace, cluster, error, "reconciliation failed; correct the object");
                Action::requeue(RARE_PAUSE)
            }
        }
    }

    async fn reconcile_missing(&self, key: ClusterKey) -> Result<(), R::Error> {
        let Some(work) = self.reconciler.reconcile_missing(&key) else { return Ok(()) };
        let (namespace, cluster) = &key;
        let reconciliation = Reconciliation::new(R::NAME, namespace, Some(cluster));
        reconciliation.run(&self.metrics, work).await.inspect_err(|error| {
            let (_entered, error) = (reconciliation.span.enter(), telemetry::report(error));
            tracing::warn!(namespace, cluster, error, "reconciliation failed");
        })
    }
}

/// The span and the duration metric of one reconciliation.
pub(crate) struct Reconciliation {
    controller: &'static str,
    span: Span,
}

impl Reconciliation {
    pub(crate) fn new(controller: &'static str, namespace: &str, cluster: Option<&str>) -> Self {
        // The cluster's field cannot be called `name`, which in a JSON log is the name of the span. The level
        // is `ERROR` so that warnings keep their span under a filter such as `warn`.
        Self { controller, span: tracing::error_span!("reconcile", controller, namespace, cluster) }
    }

    pub(crate) async fn run<T, E>(
        &self,
        metrics: &ReconcileMetrics,
        work: BoxFuture<'_, Result<T, E>>,
    ) -> Result<T, E> {
        let began = Instant::now();
        let result = work.instrument(self.span.clone()).await;
        metrics.observe_duration(self.controller, result.is_ok(), began.elapsed());
        result
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the reconciliation made no progress for {RECONCILE_TIMEOUT:?}")]
pub struct TimedOut;

/// Ends `work` if it hangs. Each reconciler applies this itself, because it may first wait for a slot, or
/// have to restore its own state after the timeout.
pub(crate) fn with_timeout<'a, T, E: From<TimedOut>>(
    work: impl Future<Output = Result<T, E>> + Send + 'a,
) -> BoxFuture<'a, Result<T, E>> {
    let work = Box::pin(work);
    Box::pin(async { kubernetes::stall::unless_stalled(RECONCILE_TIMEOUT, work).await.ok_or(TimedOut)? })
}
