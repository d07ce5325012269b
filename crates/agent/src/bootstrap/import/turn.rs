//! Lets one member import at a time: the one that `status.import` names. Every write is a compare-and-swap.
//!
//! The turn only spares the source. The record decides whose data becomes the cluster's, so a member goes on
//! copying while the API server is unavailable.
//!
//! Waiting only for lower ordinals, as a restore does, would let a pod that starts late copy beside a higher
//! one. A member keeps the turn even if only its node cannot reach the source.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use api::{ImportPhase, ImportStatus, PostgresCluster};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kubernetes::ErrorClass;
use tokio::time::Instant;

use super::{POLL_INTERVAL, retries};
use crate::bootstrap::{BootstrapContext, other_members};
use crate::member::Member;
use crate::routes::StatusField;

/// Each report is a write to the API server (K19).
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
const MIN_WRITE_INTERVAL: Duration = Duration::from_millis(500);
/// A member loses its turn if it has neither reported nor been heard for this long.
const ABANDONED_AFTER: Duration = Duration::from_secs(30);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Publication {
    Stored,
    Conflict,
    TurnLost,
}

/// The last sign of life of the member that has the turn.
struct Sighting {
    status: Option<ImportStatus>,
    at: Instant,
}

/// Returns the status as the last attempt of any member has left it.
pub(super) async fn wait_for_turn(member: &Member) -> ImportStatus {
    member.act_progress.forget();
    let mut last = Sighting { status: None, at: Instant::now() };
    loop {
        match try_take_turn(member, &mut last).await {
            Ok(Some(status)) => return status,
            Ok(None) => member.act_progress.forget(),
            Err(error) => {
                // The other member may have been unable to report too.
                last.at = Instant::now();
                member.act_progress.note("waiting to import", 0, None);
                member.act_progress.note_obstacle(format!("{error:#}"), ABANDONED_AFTER);
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn try_take_turn(member: &Member, last: &mut Sighting) -> anyhow::Result<Option<ImportStatus>> {
    let (cluster, stored) = read_status(member).await?;
    if let Some(status) = &stored {
        if status.member == member.config.pod_name {
            return Ok(stored);
        }
        if last.status != stored
            || other_members::initialising(&member.channel).any(|it| it.0 == status.member)
        {
            *last = Sighting { status: stored.clone(), at: Instant::now() };
        }
        if last.at.elapsed() < ABANDONED_AFTER {
            return Ok(None);
        }
    }
    if other_members::is_lower_ordinal_initialising(member) {
        return Ok(None);
    }
    // Read the record after the status, so that the swap cannot replace the report of the first leader.
    let record = member.record.read_now().await.context("the record cannot be read")?;
    ensure!(!record.phase.has_data(), "another member was faster");
    let stored = stored.unwrap_or_default();
    let taken = ImportStatus { member: member.config.pod_name.clone(), report: None, ..stored.clone() };
    Ok((swap_status(member, &cluster, taken).await? == Publication::Stored).then_some(stored))
}

/// Reports each new phase, and the progress within it. Resolves when another member has the turn.
pub(super) async fn report_until_lost(context: &BootstrapContext) {
    let (mut status, mut reported) = (context.import.subscribe(), None);
    loop {
        tokio::time::sleep(MIN_WRITE_INTERVAL).await;
        let new_phase = async { status.wait_for(|status| Some(status.phase) != reported).await.is_ok() };
        let _ = tokio::time::timeout(REPORT_INTERVAL, new_phase).await;
        reported = Some(status.borrow().phase);
        match try_publish(context).await {
            Some(Publication::TurnLost) => return,
            Some(Publication::Conflict) => reported = None,
            Some(Publication::Stored) | None => {}
        }
    }
}

/// Resolves when the status is stored, which proves that this member still has the turn.
pub(super) async fn publish(context: &BootstrapContext) {
    // A new phase also wakes `report_until_lost`, so the first conflict is usually with this member's own write.
    let mut pause = Duration::ZERO;
    loop {
        match try_publish(context).await {
            Some(Publication::Stored) => return,
            Some(Publication::Conflict) => {
                tokio::time::sleep(std::mem::replace(&mut pause, MIN_WRITE_INTERVAL)).await;
            }
            Some(Publication::TurnLost) | None => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Returns `None` after an error, which it logs.
pub(super) async fn try_publish(context: &BootstrapContext) -> Option<Publication> {
    let publishing = async {
        let (cluster, stored) = read_status(context).await?;
        let own = own_status(context);
        match stored {
            Some(stored) if stored.member != own.member => Ok(Publication::TurnLost),
            _ => swap_status(context, &cluster, own).await,
        }
    };
    let log =
        |error: &anyhow::Error| tracing::warn!(error = format!("{error:#}"), "the import is not reported");
    Box::pin(publishing).await.inspect_err(log).ok()
}

/// Between attempts the status has no time, so that it does not change.
pub(super) fn own_status(context: &BootstrapContext) -> ImportStatus {
    let status = context.import.borrow().clone();
    let is_idle = matches!(status.phase, ImportPhase::Failed | ImportPhase::GivenUp);
    // A failure says nothing about settings that have not been tried yet.
    let has_failed = !status.obstacles.is_empty() && !retries::is_copying(status.phase);
    let settings =
        context.settings().ok().filter(|it| !has_failed || retries::digest_inputs(it).ok() == status.inputs);
    ImportStatus {
        member: context.config.pod_name.clone(),
        observed_generation: settings.as_ref().map(|settings| settings.generation),
        restarted_at: settings.and_then(|settings| settings.restarted_at.clone()),
        updated_at: (!is_idle).then(|| Time(Timestamp::now())),
        ..status
    }
}

async fn read_status(member: &Member) -> anyhow::Result<(Box<PostgresCluster>, Option<ImportStatus>)> {
    let own = &member.settings()?.cluster;
    let mut cluster: Box<PostgresCluster> =
        Box::new(member.calls.get_status(&own.namespace, &own.name).await?);
    ensure!(cluster.metadata.uid.as_ref() == Some(&own.uid), "the PostgresCluster has been replaced");
    let status = cluster.status.take().and_then(|status| status.import).map(|it| *it);
    Ok((cluster, status))
}

async fn swap_status(
    member: &Member,
    read: &PostgresCluster,
    import: ImportStatus,
) -> anyhow::Result<Publication> {
    let field = StatusField::Import(&import);
    match member.calls.swap_status(field.manager(), read, &field).await {
        Ok(_) => Ok(Publication::Stored),
        Err(error) if error.class() == ErrorClass::Conflict => Ok(Publication::Conflict),
        Err(error) => Err(error).context("status.import cannot be written"),
    }
}
