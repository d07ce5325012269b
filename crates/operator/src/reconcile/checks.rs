//! The checks that run before a cluster is reconciled. Each check can end or postpone the reconciliation.

use std::{ops::ControlFlow, time::Duration};

use api::{PostgresCluster, health::Reason, names};
use kube::{ResourceExt as _, runtime::controller::Action};
use kubernetes::{
    ErrorClass,
    events::Severity,
    record::{RecordRead, RecordStore},
};

use super::{
    context::ReconcileContext,
    election_pause::{self, ElectionStage},
    error::Error,
};
use crate::{
    deletion::{self, DeletionProgress},
    dereference::{self, ObservedCluster},
    lost_record::{
        self, Restoration,
        outdated::{self, RecordCheck},
    },
    status::{report_deletion, report_unreadable},
    unreadable,
};

const UNTIL_NEXT_DELETION_STEP: Duration = Duration::from_secs(5);
const UNTIL_NEXT_READ: Duration = Duration::from_millis(200);

/// If the cluster is being deleted, takes the next step of the deletion. Otherwise adds the finalizer, which
/// later lets the operator delete the cluster's objects in the right order.
pub(super) async fn check_deletion(
    cluster: &PostgresCluster,
    context: &ReconcileContext,
) -> Result<Option<Action>, Error> {
    if cluster.metadata.deletion_timestamp.is_some() {
        context.election_pauses.forget(&cluster.uid().unwrap_or_default());
        let progress = deletion::continue_deletion(context.calls(), cluster).await;
        let why = match &progress {
            Ok(DeletionProgress::Done) => return Ok(Some(Action::await_change())),
            Ok(DeletionProgress::Waiting(why)) => Some(why.clone()),
            Err(error) if error.class() == ErrorClass::Conflict => None,
            Err(error) => {
                Some(format!("a step of the deletion fails, and is tried again: {}", error.message()))
            }
        };
        let reported = match why {
            Some(why) => Box::pin(report_deletion(context.calls(), cluster, &why)).await,
            None => Ok(()),
        };
        progress.map_err(Error::Delete)?;
        reported.map_err(Error::Status)?;
        return Ok(Some(Action::requeue(UNTIL_NEXT_DELETION_STEP)));
    }
    if cluster.finalizers().iter().any(|there| there == names::FINALIZER) {
        return Ok(None);
    }
    let calls = context.calls();
    if calls.is_namespace_terminating(&cluster.namespace().unwrap_or_default()).await {
        return Ok(Some(Action::await_change()));
    }
    calls
        .set_finalizer::<PostgresCluster>(&cluster.metadata, names::FINALIZER, true)
        .await
        .map_err(Error::Delete)?;
    Ok(Some(Action::requeue(Duration::ZERO)))
}

/// All that happens to a cluster that cannot be parsed: its certificates are renewed and it is refused in its status,
/// or its deletion goes on.
pub(super) async fn refuse_unreadable(
    object: Box<kubernetes::Unreadable>,
    context: &ReconcileContext,
) -> Result<Action, Error> {
    let error = Error::Unreadable(object.reason.clone());
    let object = kubernetes::Guarded::<PostgresCluster>(Err(object));
    let Some(outline) = unreadable::or_outline(&object) else { return Err(error) };
    if outline.metadata.deletion_timestamp.is_some() {
        return Ok(check_deletion(&outline, context).await?.unwrap_or_else(Action::await_change));
    }
    Box::pin(super::renew_after_failure(&outline, context)).await;
    let why = unreadable::refusal(&outline.metadata).unwrap_or_default();
    Box::pin(report_unreadable(context.calls(), &outline, &why)).await.map_err(Error::Status)?;
    Err(error)
}

pub(super) async fn read_record(cluster: &PostgresCluster, context: &ReconcileContext) -> RecordRead {
    let namespace = cluster.namespace().unwrap_or_default();
    RecordStore::new(context.calls().clone(), namespace, names::lease(&cluster.name_any())).read().await
}

/// Postpones the reconciliation while members elect a leader.
///
/// A full reconciliation makes about 80 API requests, which would slow the election down. This check needs
/// only the record and the leader's pod.
pub(super) async fn check_election(
    cluster: &PostgresCluster,
    record: &RecordRead,
    context: &ReconcileContext,
) -> Result<Option<Action>, Error> {
    let namespace = cluster.namespace().unwrap_or_default();
    let is_electing = election_pause::is_electing(context.calls(), &namespace, record).await;
    let stage = if is_electing.map_err(Error::Dereference)? {
        Some(ElectionStage::Running)
    } else {
        election_pause::is_switchover_requested(cluster, record).then_some(ElectionStage::Requested)
    };
    let pause = context.election_pauses.update(&cluster.uid().unwrap_or_default(), stage);
    Ok(pause.map(Action::requeue))
}

/// Restores a lost record from the duplicates that the members keep. Every member must answer. Returns:
/// - `Continue(None)` if the record is not lost,
/// - `Continue(Some(why))` if it is lost and could not be restored (`why` goes into the status),
/// - `Break` if the Lease was just written, so that the reconciliation has to start over. The Lease then holds
///   either the record, or no record yet because the restore has only begun.
pub(super) async fn check_record(
    cluster: &PostgresCluster,
    record: &RecordRead,
    context: &ReconcileContext,
) -> Result<ControlFlow<Action, Option<String>>, Error> {
    if !matches!(record, RecordRead::Missing | RecordRead::Awaited(_)) {
        return Ok(ControlFlow::Continue(None));
    }
    let calls = context.calls();
    // A new cluster has no record either. Rule that case out first, because `read_objects` is expensive.
    if !dereference::has_members(calls, cluster).await.map_err(Error::Dereference)? {
        return Ok(ControlFlow::Continue(None));
    }
    let objects = Box::pin(dereference::read_objects(calls, cluster)).await.map_err(Error::Dereference)?;
    match Box::pin(lost_record::restore_record(calls, cluster, &objects)).await {
        Restoration::NotLost => Ok(ControlFlow::Continue(None)),
        Restoration::Failed { why } => Ok(ControlFlow::Continue(Some(why))),
        Restoration::RecordAppeared => Ok(ControlFlow::Break(Action::requeue(Duration::ZERO))),
        Restoration::Restored { epoch, generation, members } => {
            let note = format!(
                "the record (Lease) was gone; it was put back as write {generation} of epoch {epoch}, the newest that any of all {members} members keeps"
            );
            context.events.publish(cluster, Severity::Normal, Reason::RecordRebuilt, "Rebuild", &note).await;
            Ok(ControlFlow::Break(Action::requeue(Duration::ZERO)))
        }
    }
}

/// Compares the record with the members' copies, and notes in `observed` if it stays outdated. `Continue(true)`
/// means that the members should be asked again later.
pub(super) async fn check_record_age(
    observed: &mut ObservedCluster,
    context: &ReconcileContext,
) -> ControlFlow<Action, bool> {
    match outdated::check_against_members(context.calls(), observed).await {
        RecordCheck::Passed => ControlFlow::Continue(false),
        RecordCheck::Incomplete => ControlFlow::Continue(true),
        RecordCheck::Outdated(why) => {
            observed.facts.outdated_record = Some(why);
            ControlFlow::Continue(true)
        }
        RecordCheck::Changed => ControlFlow::Break(Action::requeue(UNTIL_NEXT_READ)),
        RecordCheck::Deleted(why) => {
            tracing::warn!(why, "deleted an outdated record");
            let note = format!(
                "{why}; the operator has deleted it, and rebuilds it from the members' copies; if etcd was restored, apply your current manifests"
            );
            let reason = Reason::RecordOutdated;
            context.events.publish(&observed.cluster, Severity::Warning, reason, "Delete", &note).await;
            ControlFlow::Break(Action::requeue(Duration::ZERO))
        }
    }
}
