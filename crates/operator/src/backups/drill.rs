//! Runs restore drills. A drill creates a temporary cluster with one member, which restores the original
//! cluster's backups and checks the data. The temporary cluster is deleted once the result is known.
//!
//! The state of a drill is stored in the status of the original cluster, so that another operator process can
//! continue at any point.

mod plan;
mod temporary;

use std::time::Duration;

use api::{PostgresCluster, RestoreDrillStatus, health::Reason, names, trial_restore};
use jiff::Timestamp;
use k8s_openapi::api::{
    coordination::v1::Lease,
    core::v1::{ConfigMap, PersistentVolumeClaim, Pod},
};
use kube::ResourceExt as _;
use kubernetes::{
    CallError, ErrorClass, FieldManager, delete::Deletion, events::Severity, record::RecordRead,
};
use serde_json::json;

use self::plan::{DrillState, DrillStep};
use super::reconcile::BackupsContext;
use crate::{
    dereference::{choices::Choices, claims::capacity},
    ownership::cluster_selector,
    writes,
};

const POLL_INTERVAL: Duration = Duration::from_secs(15);

/// Advances the drill of a cluster by one step. Returns the time until the next step, if one is scheduled.
pub(super) async fn continue_drill(
    context: &BackupsContext,
    cluster: &PostgresCluster,
) -> Result<Option<Duration>, CallError> {
    let drill = cluster.spec.backup.as_ref().and_then(|backup| backup.restore_drill.as_ref());
    let before = cluster.status.as_ref().and_then(|status| status.restore_drill.clone());
    if drill.is_none() && before.is_none() {
        return Ok(None);
    }
    let (namespace, name) =
        (cluster.namespace().unwrap_or_default(), names::restore_drill(&cluster.name_any()));
    let there = context.calls.get::<PostgresCluster>(&namespace, &name).await?;
    let temporary = there.as_ref().filter(|there| temporary::belongs_to(there, cluster));
    match plan::next(cluster, temporary.is_some(), Timestamp::now()) {
        DrillStep::Wait(next) => Ok(next),
        DrillStep::Forget => write_drill_status(context, cluster, None).await.map(|()| None),
        DrillStep::Begin(_) if cluster.is_standby_site() => Ok(None),
        DrillStep::Begin(status) => {
            write_drill_status(context, cluster, Some(&status)).await?;
            Ok(Some(Duration::ZERO))
        }
        DrillStep::CleanUp => {
            if let Some(temporary) = temporary.filter(|it| it.metadata.deletion_timestamp.is_none()) {
                context.calls.delete(temporary, Deletion::SAME).await?;
            }
            Ok(Some(POLL_INTERVAL))
        }
        DrillStep::Continue(running) => {
            let state = match (temporary, &there) {
                (Some(temporary), _) => {
                    let pod = context.calls.get::<Pod>(&namespace, &names::pod(&name, 0)).await?;
                    plan::state_of(temporary, pod.as_ref())
                }
                (None, Some(_)) => DrillState::blocked(format!(
                    "the drill needs the name {name}, and there is a PostgresCluster of that name already: do without drills, or delete that cluster, which destroys its data if its deletionPolicy is Delete"
                )),
                (None, None) => create_temporary(context, cluster, &name).await?,
            };
            let status = plan::advance(before.unwrap_or_default(), &running, state, Timestamp::now());
            write_drill_status(context, cluster, Some(&status)).await?;
            report_result(context, cluster, &status).await;
            Ok(Some(if status.running.is_some() { POLL_INTERVAL } else { Duration::ZERO }))
        }
    }
}

/// Creates the temporary cluster, unless a former cluster of that name has left volumes or a Lease behind.
/// The temporary cluster would adopt those leftovers, and the drill would later delete them.
async fn create_temporary(
    context: &BackupsContext,
    cluster: &PostgresCluster,
    name: &str,
) -> Result<DrillState, CallError> {
    let (calls, namespace) = (&context.calls, cluster.namespace().unwrap_or_default());
    let claims = calls.list::<PersistentVolumeClaim>(&namespace, &cluster_selector(name)).await?;
    if !claims.is_empty() || calls.get::<Lease>(&namespace, &names::lease(name)).await?.is_some() {
        return Ok(DrillState::blocked(format!(
            "volumes or the Lease of a former PostgresCluster {name} are left, which a drill must not touch: create that cluster again, or delete them, which destroys its data"
        )));
    }
    let choices = names::last_good_template(&cluster.name_any());
    let choices = calls.get::<ConfigMap>(&namespace, &choices).await?;
    let choices = choices.as_ref().and_then(Choices::from_config_map);
    let Some(mut temporary) = choices.and_then(|choices| temporary::build(cluster, &choices)) else {
        return Ok(DrillState::blocked("the cluster has not reported its backups yet".to_owned()));
    };
    if awaits_backup_after_upgrade(context, cluster, temporary.spec.version).await? {
        return Ok(DrillState::blocked("the cluster has no backup of its new major version yet".to_owned()));
    }
    // The data may need more than `storage.size`, because a smaller size shrinks no volume.
    let of_members = cluster_selector(&cluster.name_any());
    let volumes = calls.list::<PersistentVolumeClaim>(&namespace, &of_members).await?;
    trial_restore::fit_volume(&mut temporary, volumes.iter().filter_map(capacity).max().unwrap_or_default());
    match writes::create(calls, &temporary).await {
        Ok(_) => Ok(DrillState::Running),
        // The next reconciliation checks whether the existing cluster of that name belongs to this drill.
        Err(error) if error.class() == ErrorClass::AlreadyExists => Ok(DrillState::Running),
        Err(error) if matches!(error.class(), ErrorClass::Denied | ErrorClass::Invalid) => {
            let error = telemetry::report(&error);
            Ok(DrillState::blocked(format!("Kubernetes refuses the temporary cluster: {error}")))
        }
        Err(error) => Err(error),
    }
}

/// After a major upgrade, the cluster's `version` and its reported directory each follow the record in their own
/// time. A drill in between would restore one version's backups with the other's image.
async fn awaits_backup_after_upgrade(
    context: &BackupsContext,
    cluster: &PostgresCluster,
    version: Option<i32>,
) -> Result<bool, CallError> {
    let (namespace, name) = (cluster.namespace().unwrap_or_default(), names::lease(&cluster.name_any()));
    let lease = context.calls.get::<Lease>(&namespace, &name).await?;
    let Some(RecordRead::Known(snapshot)) = lease.map(RecordRead::of) else { return Ok(false) };
    let Some(upgraded) = &snapshot.record().upgraded else { return Ok(false) };
    let directory = snapshot.record().backup_directory().to_string();
    let report = cluster.status.as_ref().and_then(|status| status.leader.backup.as_ref());
    let is_current =
        version == Some(upgraded.major.into()) && report.is_some_and(|it| it.cluster_uid == directory);
    Ok(!is_current || !plan::has_backup(cluster))
}

async fn write_drill_status(
    context: &BackupsContext,
    cluster: &PostgresCluster,
    status: Option<&RestoreDrillStatus>,
) -> Result<(), CallError> {
    if cluster.status.as_ref().and_then(|there| there.restore_drill.as_ref()) == status {
        return Ok(());
    }
    let status = status.map_or_else(|| json!({}), |status| json!({"restoreDrill": status}));
    context.calls.apply_status(FieldManager::DRILL_STATUS, cluster, &status).await.map(drop)
}

async fn report_result(context: &BackupsContext, cluster: &PostgresCluster, status: &RestoreDrillStatus) {
    let Some(last) = status.last.as_ref().filter(|_| status.running.is_none()) else { return };
    context.metrics.count_restore_drill(last.passed);
    let (namespace, name) = (cluster.namespace(), cluster.name_any());
    if let Some(error) = &last.error {
        tracing::warn!(namespace, cluster = name, error, "a restore drill has failed");
        let note = format!("the backups could not be restored: {error}");
        let reason = Reason::RestoreDrillFailed;
        context.events.publish(cluster, Severity::Warning, reason, "RestoreDrill", &note).await;
    } else {
        tracing::info!(namespace, cluster = name, "a restore drill has passed");
        let note = "all that was archived was restored into a temporary cluster, and every check held";
        let reason = Reason::RestoreDrillPassed;
        context.events.publish(cluster, Severity::Normal, reason, "RestoreDrill", note).await;
    }
}
