//! Reconciles the PostgresBackups of one cluster.

use std::{collections::HashMap, time::Duration};

use api::{
    PostgresBackup, PostgresCluster,
    backups::{BackupPhase, PostgresBackupStatus},
    names,
};
use jiff::Timestamp;
use kube::{Resource as _, ResourceExt as _, runtime::controller::Action};
use kubernetes::{
    CallError, Calls, ErrorClass, FieldManager, Guarded, delete::Deletion, events::EventRecorder,
};
use parking_lot::Mutex;

use super::{
    conditions::{refused, with_conditions},
    drill::continue_drill,
    plan::{BackupPlan, make_plan},
};
use crate::{
    metrics::ReconcileMetrics,
    runner::{TimedOut, with_timeout},
    settings_entry, unreadable,
    watches::{ClusterKey, ClusterMetadata},
    writes,
};

/// The requeue interval while the ConfigMap with the members' settings does not exist yet.
const SETTINGS_RETRY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("an API request for backups failed")]
    Call(#[from] CallError),
    #[error(transparent)]
    Timeout(#[from] TimedOut),
}

pub struct BackupsContext {
    pub(super) calls: Calls,
    pub(super) events: EventRecorder,
    pub(super) metrics: ReconcileMetrics,
    /// The last reconciled `metadata.generation` of each idle cluster (see [`reconcile_backups`]). An idle
    /// cluster is skipped until its spec changes or a PostgresBackup appears.
    pub(super) idle: Mutex<HashMap<ClusterKey, Option<i64>>>,
}

impl BackupsContext {
    pub fn new(calls: Calls, events: EventRecorder, metrics: ReconcileMetrics) -> Self {
        Self { calls, events, metrics, idle: Mutex::default() }
    }
}

pub(super) async fn reconcile(cluster: &ClusterMetadata, context: &BackupsContext) -> Result<Action, Error> {
    let key = (cluster.namespace().unwrap_or_default(), cluster.name_any());
    let generation = cluster.meta().generation;
    if context.idle.lock().get(&key) == Some(&generation) {
        return Ok(Action::await_change());
    }
    // Mark the cluster as idle before reading anything. The watch event of a new PostgresBackup clears this
    // mark. If the mark were set afterwards, a PostgresBackup created in between would be missed.
    context.idle.lock().insert(key.clone(), generation);
    let result = with_timeout(reconcile_backups(context, &key.0, &key.1)).await;
    if !matches!(result, Ok(None)) {
        context.idle.lock().remove(&key);
    }
    Ok(result?.unwrap_or_else(Action::await_change))
}

/// Reconciles all PostgresBackups of one cluster. Returns `None` if the cluster is idle: it has no
/// `spec.backup`, no PostgresBackups and no `status.restoreDrill`.
pub async fn reconcile_backups(
    context: &BackupsContext,
    namespace: &str,
    name: &str,
) -> Result<Option<Action>, Error> {
    let calls = &context.calls;
    let cluster = calls.get::<Guarded<PostgresCluster>>(namespace, name).await?;
    let mut objects = unreadable::list::<PostgresBackup>(calls, namespace).await?;
    objects.retain(|object| object.spec.cluster.name == name);
    let mut objects = refuse_unreadable(calls, objects).await;
    // The oldest request is served first.
    objects.sort_by_key(|object| (object.creation_timestamp(), object.uid()));
    let Some(cluster) = cluster else {
        report_missing_cluster(calls, &objects, namespace, name).await?;
        return Ok(Some(Action::await_change()));
    };
    // An unreadable cluster is refused in its own status, and its correction triggers the next reconciliation.
    let Guarded(Ok(cluster)) = cluster else { return Ok(Some(Action::await_change())) };
    let had_drills = cluster.status.as_ref().is_some_and(|status| status.restore_drill.is_some());
    if objects.is_empty() && cluster.spec.backup.is_none() && !had_drills {
        return Ok(None);
    }
    if cluster.metadata.deletion_timestamp.is_some() || cluster.spec.paused {
        return Ok(Some(Action::await_change()));
    }
    let published = apply_plan(calls, &cluster, objects).await;
    // A PostgresBackup that Kubernetes refuses must not hold up the drills.
    let next = continue_drill(context, &cluster).await?;
    let next = if published? {
        next
    } else {
        Some(next.map_or(SETTINGS_RETRY_INTERVAL, |next| next.min(SETTINGS_RETRY_INTERVAL)))
    };
    Ok(Some(next.map_or_else(Action::await_change, Action::requeue)))
}

/// Returns the readable objects. The others must not hold them up, so a failed refusal is only logged.
async fn refuse_unreadable(calls: &Calls, objects: Vec<PostgresBackup>) -> Vec<PostgresBackup> {
    let mut readable = Vec::new();
    for object in objects {
        let Some(why) = unreadable::refusal(&object.metadata) else {
            readable.push(object);
            continue;
        };
        let status = refused(&object, why, Timestamp::now());
        if object.status.as_ref() != Some(&status)
            && let Err(error) = write_status(calls, &object, &status).await
        {
            tracing::warn!(
                backup = object.name_any(),
                error = error.message(),
                "cannot refuse a PostgresBackup"
            );
        }
    }
    readable
}

/// Returns whether the open requests are in the members' settings.
async fn apply_plan(
    calls: &Calls,
    cluster: &PostgresCluster,
    objects: Vec<PostgresBackup>,
) -> Result<bool, Error> {
    let BackupPlan { requests, statuses, missing, outdated } = make_plan(cluster, objects, Timestamp::now());
    let text = (!requests.is_empty()).then(|| serde_json::to_string(&requests).unwrap_or_default());
    // Write the statuses first, and then the list of requests that the leader reads. Once a request leaves
    // that list, the leader forgets that its backup failed. So the failure must already be in the status.
    for (object, status) in &statuses {
        write_status(calls, object, status).await?;
    }
    let published = settings_entry::write(calls, cluster, names::BACKUPS_KEY, text.as_ref()).await?;
    for object in &outdated {
        calls.delete(object, Deletion::SAME).await?;
    }
    for object in &missing {
        create(calls, object).await?;
    }
    Ok(published)
}

/// Reports the missing cluster in the status of each PostgresBackup that still waits for its backup.
async fn report_missing_cluster(
    calls: &Calls,
    objects: &[PostgresBackup],
    namespace: &str,
    name: &str,
) -> Result<(), CallError> {
    let message = format!(
        "there is no PostgresCluster {name} in the namespace {namespace}: make it, or delete this object"
    );
    let status = PostgresBackupStatus {
        phase: Some(BackupPhase::Pending),
        message: Some(message),
        ..PostgresBackupStatus::default()
    };
    for object in objects {
        let phase = object.status.as_ref().and_then(|status| status.phase);
        let is_open = object.spec.existing.is_none() && !phase.is_some_and(BackupPhase::is_final);
        let status = with_conditions(object, status.clone(), Timestamp::now());
        if is_open && object.status.as_ref() != Some(&status) {
            write_status(calls, object, &status).await?;
        }
    }
    Ok(())
}

/// Creates `object` and writes its status. If the name is taken, the existing PostgresBackup is left
/// unchanged, because a user may have created it to request a backup.
async fn create(calls: &Calls, object: &PostgresBackup) -> Result<(), CallError> {
    match writes::create(calls, object).await {
        // The API server ignores the status in a create request.
        Ok(created) => {
            let status =
                with_conditions(&created, object.status.clone().unwrap_or_default(), Timestamp::now());
            write_status(calls, &created, &status).await
        }
        Err(error) if error.class() == ErrorClass::AlreadyExists => Ok(()),
        Err(error) => Err(error),
    }
}

async fn write_status(
    calls: &Calls,
    object: &PostgresBackup,
    status: &PostgresBackupStatus,
) -> Result<(), CallError> {
    match calls.apply_status(FieldManager::OPERATOR_STATUS, object, status).await {
        Err(error) if error.class() == ErrorClass::NotFound => Ok(()),
        written => written.map(drop),
    }
}
