//! Reconciles one PostgresCluster. `reconcile_cluster` is the whole flow: four checks, then five steps.
//!
//! Each reconciliation reads everything afresh, regardless of which event triggered it. No decision depends
//! on in-memory state, so another operator process can continue at any point.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use api::{
    Origin, PostgresCluster,
    health::Reason,
    requests::{Request as _, Switchover},
};
use futures::{TryFutureExt as _, future::BoxFuture};
use kube::{
    Client, ResourceExt as _,
    runtime::{Controller, controller::Action},
};
use kubernetes::Guarded;

use crate::{
    apply::{ApplyOutcome, apply, apply_hold, renew_certificates},
    build::{build, certificates::rotation::RotationProgress, plan::actions::Progress},
    dereference::{
        chosen_passwords::ClusterLogin,
        dereference,
        replay::{self, ReplayRefusal},
    },
    lost_record,
    runner::{Reconciler, Retry, with_timeout},
    status::{StatusInputs, report_queued, report_status},
    validate::{hold::forget_old_templates, validate},
    watches::{Root, build_controller, scoped},
};

mod checks;
mod context;
mod election_pause;
mod error;
mod leader_probe;
mod update_queue;

use checks::{check_deletion, check_election, check_record};
pub use context::ReconcileContext;
pub use election_pause::ElectionPauses;
pub use error::Error;
pub use update_queue::UpdateQueue;

/// The requeue interval while the cluster is changing. The next step may become due without a watch event,
/// for example when a pod reaches a certain age.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The requeue interval while the cluster depends on something that the operator does not watch:
/// - an admission policy that refused a write,
/// - an object of another owner that has the name of a pool,
/// - the PostgresCluster or PostgresBackup that a refused restore names,
/// - the maintenance window or the dry run that a major upgrade waits for,
/// - a member that did not say in time which record it knows,
/// - the kubelet's renewal of a refused token,
/// - the user's certificate in `spec.tls`, or the user's Secrets with passwords,
/// - the user's copy of a lost backup key,
/// - a storage driver that may leave a request for a larger volume unanswered, or
/// - the ConfigMaps and Secrets named by a pod template, if one is missing or the template was rolled back.
const UNWATCHED_INTERVAL: Duration = Duration::from_secs(60);
/// The requeue interval of a cluster that matches its spec. These reconciliations renew certificates and
/// catch changes that the watches missed.
const IDLE_INTERVAL: Duration = Duration::from_secs(600);

async fn reconcile_cluster(cluster: &PostgresCluster, context: &ReconcileContext) -> Result<Action, Error> {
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
    let mut observed = observed.map_err(Error::Dereference)?;
    let ask_again = match Box::pin(checks::check_record_age(&mut observed, context)).await {
        ControlFlow::Continue(ask_again) => ask_again,
        ControlFlow::Break(action) => return Ok(action),
    };
    if let Some(queue) = &context.update_queue {
        observed.turn = queue.ask(&observed, &context.defaults);
    }
    let validation = validate(&observed, &context.defaults);
    forget_old_templates(&mut observed, &context.defaults);
    let desired = build(&observed, &validation, &context.operator_pods);
    let mut applied = Box::pin(apply(&context.applier, &observed, desired.as_ref())).await;
    Box::pin(apply_hold(calls, &observed, &validation, &mut applied)).await;
    let leader_answers = Box::pin(leader_probe::probe_if_in_doubt(&observed)).await;
    let results = StatusInputs {
        leader_answers,
        ..StatusInputs::new(&observed, &validation, desired.as_ref(), &applied, lost_record)
    };
    context.metrics.export_certificates(cluster, &results.certificates);
    report_status(calls, &context.events, &results, &applied).await.map_err(Error::Status)?;

    schedule_next(&results, applied, ask_again)
}

/// Decides when to reconcile the cluster again, unless a watch event arrives first.
fn schedule_next(
    results: &StatusInputs<'_>,
    applied: ApplyOutcome,
    ask_again: bool,
) -> Result<Action, Error> {
    let has_begun_change =
        applied.rotation != RotationProgress::default() || !applied.changes.removed_selectors.is_empty();
    if let Some(error) = applied.into_error() {
        return Err(Error::Apply(error));
    }
    if results.lost_record.is_some() {
        return Ok(Action::requeue(lost_record::RETRY));
    }
    let replay =
        replay::find_refusals(&results.observed.cluster, &results.observed.objects, results.observed.now);
    let chosen: Vec<_> =
        ClusterLogin::ALL.iter().filter_map(|it| results.observed.chosen_password(*it)).collect();
    let awaits_first_password = !results.observed.has_data() && chosen.iter().any(Result::is_err);
    let is_changing = results.progress != Progress::Settled
        || awaits_first_password
        || has_begun_change
        || results.leader_answers.is_some()
        || results.observed.facts.outdated_record.is_some()
        || results.observed.facts.faults.all.iter().any(|it| it.fault == api::VolumeFault::IoError)
        || results.is_proxy_unsettled()
        || replay.iter().any(|refusal| matches!(refusal, ReplayRefusal::Future { .. }))
        || !results.observed.facts.missing_in_any_pool().is_empty();
    let is_refused_by_kubernetes =
        results.refusal.as_ref().is_some_and(|(reason, _)| *reason != Reason::Refused)
            || !results.observed.objects.pools.taken.is_empty();
    let names_certificate = results.observed.cluster.spec.tls.is_some();
    let has_unwatched_origin = match results.observed.cluster.spec.bootstrap.origin() {
        Origin::Empty | Origin::Import { .. } => false,
        Origin::Restore(_) => true,
    };
    let is_origin_refused = results.refusal.is_some() && has_unwatched_origin && !results.observed.has_data();
    let is_unwatched = is_refused_by_kubernetes
        || results.halted.is_some()
        || results.successor_obstacle.is_some()
        || !results.observed.facts.tokens.pods.is_empty()
        || results.observed.facts.unready_side_cars().next().is_some()
        || results.observed.facts.upgrade.is_some()
        || ask_again
        || names_certificate
        || !chosen.is_empty()
        || results.is_backup_key_lost
        || is_origin_refused
        || results.has_outgrown_member();
    let pause = match (is_changing, is_unwatched) {
        (true, _) => PROGRESS_INTERVAL,
        (false, true) => UNWATCHED_INTERVAL,
        (false, false) => IDLE_INTERVAL,
    };
    let update_begins = results.image.postponed.as_ref().and_then(|image| image.postponement.begins);
    let until_update =
        update_begins.and_then(|begins| Duration::try_from(begins.duration_since(results.observed.now)).ok());
    Ok(Action::requeue(until_update.map_or(pause, |until| until.min(pause))))
}

/// Limits how many clusters are reconciled at once, and for how long.
async fn reconcile_in_slot(object: &Root, context: &ReconcileContext) -> Result<Action, Error> {
    let (cached, uid) = (object.0.as_ref().ok(), object.uid().unwrap_or_default());
    if !cached.is_some_and(election_pause::awaits_operator)
        && let Some(rest) = context.election_pauses.remaining(&uid, cached.and_then(Switchover::of).is_some())
    {
        return Ok(Action::requeue(rest));
    }
    // Read the cluster again. The cached spec may be stale, and applying it would undo a newer spec.
    let (namespace, name) = (object.namespace().unwrap_or_default(), object.name_any());
    let read = || context.calls().get::<Root>(&namespace, &name).map_err(Error::Dereference);
    if cached.is_some_and(|cached| !cached.has_written_status())
        && let Some(Guarded(Ok(new))) = read().await?
        && !new.has_written_status()
    {
        Box::pin(report_queued(context.calls(), &new)).await.map_err(Error::Status)?;
    }
    let Ok(_permit) = context.reconcile_slots.acquire().await else { return Ok(Action::await_change()) };
    let Some(cluster) = read().await? else { return Ok(Action::await_change()) };
    let cluster = match cluster.0 {
        Ok(cluster) => cluster,
        Err(unreadable) => return with_timeout(checks::refuse_unreadable(unreadable, context)).await,
    };
    let result = with_timeout(reconcile_cluster(&cluster, context)).await;
    let has_ended_early = matches!(result, Err(Error::Dereference(_) | Error::Delete(_) | Error::Timeout(_)));
    if has_ended_early && cluster.metadata.deletion_timestamp.is_none() {
        Box::pin(renew_after_failure(&cluster, context)).await;
    }
    result
}

/// Certificates must not expire because the cluster or some other object cannot be read.
async fn renew_after_failure(cluster: &PostgresCluster, context: &ReconcileContext) {
    let mut certificates = None;
    let renewal = renew_certificates(context.calls(), cluster, jiff::Timestamp::now(), &mut certificates);
    if let Err(error) = Box::pin(renewal).await {
        tracing::warn!(cluster = cluster.name_any(), error = error.message(), "cannot renew certificates");
    }
    if let Some(certificates) = certificates {
        context.metrics.export_certificates(cluster, &certificates);
    }
}

impl Reconciler for ReconcileContext {
    const NAME: &'static str = "clusters";
    type Cluster = Root;
    type Error = Error;

    fn watch(self: &Arc<Self>, client: &Client, namespace: Option<&str>) -> Controller<Root> {
        let controller = build_controller(client, namespace);
        self.metrics.export_clusters(&controller.store());
        let Some(queue) = &self.update_queue else { return controller };
        let wakeups = queue.wakeups(scoped(client, namespace), controller.store());
        controller.reconcile_on(wakeups)
    }

    fn reconcile<'a>(&'a self, cluster: &'a Root) -> BoxFuture<'a, Result<Action, Error>> {
        // These two counters count only clusters, so they are not the runner's.
        self.metrics.count_reconciliation();
        Box::pin(
            reconcile_in_slot(cluster, self).inspect_err(|error| self.metrics.count_failure(error.code())),
        )
    }

    fn retry_after(error: &Error) -> Retry {
        match error {
            Error::Unreadable(_) => Retry::Rarely,
            _ if error.is_conflict() => Retry::Soon,
            _ => Retry::WithBackoff,
        }
    }
}
