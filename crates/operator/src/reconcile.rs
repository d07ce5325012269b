//! Reconciles one PostgresCluster. `reconcile_cluster` is the whole flow: three checks, then five steps.
//!
//! It reads everything anew each time and does not ask why it was called. No decision depends on anything
//! that the operator remembers, so that another operator can continue at any point.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use api::{PostgresCluster, conditions::reasons};
use futures::TryFutureExt as _;
use kube::{ResourceExt as _, core::DeserializeGuard, runtime::controller::Action};

use crate::{
    apply::{Applied, apply},
    build::{build, certificates::rotation::RotationProgress, plan::actions::Progress},
    dereference::dereference,
    lost_record,
    status::{StatusInputs, report_queued, report_status},
    validate::validate,
};

mod checks;
mod context;
mod election_pause;
mod error;

use checks::{check_deletion, check_election, check_record};
pub use context::Context;
pub use election_pause::ElectionPauses;
pub use error::Error;

/// Bound of one reconciliation: more than twice what its requests take in the worst case.
const BOUND: Duration = Duration::from_secs(120);
/// Time to the next reconciliation while changes are in progress that may cause no watch event, such as the
/// age of a pod.
const SOON: Duration = Duration::from_secs(5);
/// Time to the next reconciliation while the cluster depends on objects that the operator does not watch: a policy that
/// has refused an object, what the template of a halted roll-out names, or the user's certificate.
const UNWATCHED: Duration = Duration::from_secs(60);
/// Time to the next reconciliation of a settled cluster. It renews certificates and corrects changes that no
/// watch has reported.
const AT_REST: Duration = Duration::from_secs(600);

/// Takes the cluster one step nearer to its spec.
async fn reconcile_cluster(cluster: &PostgresCluster, context: &Context) -> Result<Action, Error> {
    if let Some(action) = check_deletion(cluster, context).await? {
        return Ok(action);
    }
    let record = checks::read_record(cluster, context).await;
    if let Some(action) = check_election(cluster, &record, context).await? {
        return Ok(action);
    }
    let lost_record = match Box::pin(check_record(cluster, &record, context)).await? {
        ControlFlow::Continue(why_lost) => why_lost,
        ControlFlow::Break(action) => return Ok(action),
    };

    let calls = context.calls();
    let observed = dereference(calls, cluster, context.defaults.allow_host_access).await;
    let observed = observed.map_err(Error::Dereference)?;
    let validation = validate(&observed, &context.defaults);
    let desired = build(&observed, &validation, &context.operator_pods);
    let applied = apply(&context.applier, &observed, desired.as_ref()).await;
    let results = StatusInputs::new(&observed, &validation, desired.as_ref(), &applied, lost_record);
    report_status(calls, &context.events, &results, &applied).await.map_err(Error::Status)?;

    schedule_next(&results, applied)
}

/// Decides when to reconcile the cluster again, if no watch event comes before.
fn schedule_next(results: &StatusInputs<'_>, applied: Applied) -> Result<Action, Error> {
    if let Some(error) = applied.error {
        return Err(Error::Apply(error));
    }
    if results.lost_record.is_some() {
        return Ok(Action::requeue(lost_record::RETRY));
    }
    let is_changing = results.progress != Progress::Settled
        || applied.rotation != RotationProgress::default()
        || !applied.changes.removed_selectors.is_empty()
        || !results.observed.facts.missing_members().is_empty();
    let is_refused_by_kubernetes =
        results.refusal.as_ref().is_some_and(|(reason, _)| *reason != reasons::REFUSED);
    let names_certificate = results.observed.cluster.spec.tls.is_some();
    let pause = match (is_changing, is_refused_by_kubernetes || results.halted.is_some() || names_certificate)
    {
        (true, _) => SOON,
        (false, true) => UNWATCHED,
        (false, false) => AT_REST,
    };
    let update_begins = results.image.postponed.as_ref().and_then(|image| image.postponement.begins);
    let until_update =
        update_begins.and_then(|begins| Duration::try_from(begins.duration_since(results.observed.now)).ok());
    Ok(Action::requeue(until_update.map_or(pause, |until| until.min(pause))))
}

/// Reconciles the cluster that a watch event names. The controller calls this.
pub async fn reconcile(
    object: Arc<DeserializeGuard<PostgresCluster>>,
    context: Arc<Context>,
) -> Result<Action, Error> {
    context.metrics.count_reconciliation();
    let cached = object.0.as_ref().map_err(|invalid| Error::Unreadable(invalid.error.clone()))?;
    let uid = cached.uid().unwrap_or_default();
    if let Some(rest) = context.election_pauses.remaining(&uid) {
        return Ok(Action::requeue(rest));
    }
    // Read the object again, because the cache may be old: an older spec would undo what was done for a newer one.
    let (namespace, name) = (cached.namespace().unwrap_or_default(), cached.name_any());
    let read = || context.calls().get::<PostgresCluster>(&namespace, &name).map_err(Error::Dereference);
    if cached.status.is_none()
        && let Some(new) = read().await?.filter(|latest| latest.status.is_none())
    {
        Box::pin(report_queued(context.calls(), &new)).await.map_err(Error::Status)?;
    }
    let Ok(_turn) = context.turns.acquire().await else { return Ok(Action::await_change()) };
    let Some(cluster) = read().await? else { return Ok(Action::await_change()) };
    let reconciliation = Box::pin(reconcile_cluster(&cluster, &context));
    let action = tokio::time::timeout(BOUND, reconciliation).await.map_err(|_| Error::Timeout(BOUND))??;
    context.backoff.reset(&cluster.uid().unwrap_or_default());
    Ok(action)
}

/// Logs the error of a reconciliation, and decides when to try again: ever later, unless another writer was
/// merely faster.
#[expect(clippy::needless_pass_by_value, reason = "the controller's signature")]
pub fn handle_error(
    object: Arc<DeserializeGuard<PostgresCluster>>,
    error: &Error,
    context: Arc<Context>,
) -> Action {
    let metadata = object.0.as_ref().map_or_else(|invalid| &invalid.metadata, |cluster| &cluster.metadata);
    let (namespace, name) = (metadata.namespace.as_deref(), metadata.name.as_deref());
    context.metrics.count_failure(error.code());
    if let Error::Unreadable(why) = error {
        tracing::warn!(namespace, cluster = name, error = why, "cannot read the PostgresCluster");
        return Action::await_change();
    }
    if error.is_conflict() {
        let error = telemetry::report(error);
        tracing::debug!(namespace, cluster = name, error, "another writer was faster; reconciling again");
        return Action::requeue(Duration::from_secs(1));
    }
    let pause = context.backoff.next_pause(metadata.uid.as_deref().unwrap_or_default());
    let error = telemetry::report(error);
    tracing::warn!(namespace, cluster = name, error, ?pause, "reconciliation failed");
    Action::requeue(pause)
}
