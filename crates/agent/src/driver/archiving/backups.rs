//! Makes the backups of one repository when they are due, and removes those that its retention no longer keeps.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use api::RepositoryStatus;
use api::backups::{BackupRequest, FailedBackup};
use backup::{Info, PgBackRest, Retention};
use ha::{MemberName, Timeline};
use jiff::Timestamp;
use postgres::timeline_history::History;

use super::next_backup::{self, Due, REQUEST};
use super::standby::{self, STANDBY};
use super::{gaps, report, repository};
use crate::driver::archive_state::destination::{Destination, PROBLEM};
use crate::driver::cluster_config::ClusterConfig;
use crate::driver::context::Context;

/// After a failure: the first pause and the longest.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
const LONGEST_PAUSE: Duration = Duration::from_secs(300);
/// How often the repository is read while no backup is due.
const AT_REST: Duration = Duration::from_secs(600);
/// How often the progress of a backup is read.
const PROGRESS: Duration = Duration::from_secs(15);
/// How long a backup goes on while its repository accepts no WAL.
const DISCONNECTED: Duration = Duration::from_secs(120);

/// Never returns.
pub(super) async fn keep_backing_up(
    context: Arc<Context>,
    destination: Arc<Destination>,
    timeline: Timeline,
) {
    let (mut connected, mut config) = (destination.connected.subscribe(), context.cluster_config.subscribe());
    let mut pause = FIRST_PAUSE;
    while connected.wait_for(Option::is_some).await.is_ok() {
        let wanted = wanted(&context.cluster_config.get());
        let wait = match take_step(&context, &destination, timeline).await {
            Ok(wait) => {
                destination.state().backup_problem = None;
                pause = FIRST_PAUSE;
                wait
            }
            // The task that pushes WAL reports why.
            Err(_) if !destination.is_connected() => AT_REST,
            Err(error) => {
                let problem = format!("{error:#}");
                tracing::warn!(repository = destination.name(), problem, "no backup was made");
                destination.state().backup_problem = Some(problem);
                destination.backup_failed.notify_one();
                let next = (pause * 2).min(LONGEST_PAUSE);
                std::mem::replace(&mut pause, next)
            }
        };
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            () = destination.gap_found.notified() => {}
            _ = connected.changed() => {}
            Ok(_) = config.wait_for(|config| self::wanted(config) != wanted) => {}
        }
    }
}

/// What people ask for.
fn wanted(config: &ClusterConfig) -> (Option<api::Backup>, Vec<BackupRequest>) {
    let backup = config.settings.as_ref().and_then(|settings| settings.backup.clone());
    (backup, config.backup_requests.clone())
}

/// Reports what the repository holds, removes expired backups, and makes the one that is due. Returns the time until the
/// next step.
async fn take_step(
    context: &Context,
    destination: &Destination,
    timeline: Timeline,
) -> anyhow::Result<Duration> {
    let repository = repository::open_own(context, destination, "backup", None).await?;
    let info = repository.info().await?;
    let has_gap = gaps::review(context, destination, &info);
    let (history, size) = (History::load(&context.layout.wal(), timeline)?, context.segment_size().await?);
    let is_abandoned = info
        .last_backup()
        .zip(history)
        .is_some_and(|(last, history)| gaps::is_abandoned(last, &history, size));
    report::describe(&info, &mut destination.state().status);

    let settings = context.settings()?;
    let backup = settings.backup.as_ref().context("spec.backup is gone")?;
    let retention =
        backup.find_written(Some(destination.name())).context("the repository is gone")?.retention();
    // Expiry comes first, because a full store needs the room. Its failure must not prevent the backup.
    let expired = expire(&repository, &info, retention).await;
    if matches!(expired, Ok(true)) {
        report::describe(&repository.info().await?, &mut destination.state().status);
    }
    let mut schedules = backup.schedules(&settings.cluster.identity);
    schedules.retain(|schedule| schedule.repository.as_ref().is_none_or(|name| name == destination.name()));
    let (requests, now) = (open_requests(context, destination, &info), Timestamp::now());
    if let Some(due) = next_backup::find_due(&info, has_gap || is_abandoned, &schedules, &requests, now)
        && destination.is_connected()
    {
        let _turn = context.archiving.backup_turn.lock().await;
        back_up(context, destination, &repository, &due).await?;
        return Ok(Duration::ZERO);
    }
    expired?;
    let until_next =
        next_backup::next(&schedules, now).and_then(|next| Duration::try_from(next.duration_since(now)).ok());
    Ok(until_next.map_or(AT_REST, |until| until.min(AT_REST)))
}

/// The requests for this repository that have neither a backup nor an error yet.
fn open_requests(context: &Context, destination: &Destination, info: &Info) -> Vec<BackupRequest> {
    let mut requests = context.cluster_config.get().backup_requests;
    requests.retain(|request| request.repository == destination.name());
    let failed = &mut destination.state().status.failed;
    failed.retain(|failed| requests.iter().any(|request| request.uid == failed.request));
    requests.retain(|request| failed.iter().all(|failed| failed.request != request.uid));
    next_backup::open_requests(info, requests)
}

/// A complete backup counts as running until the next step lists it, so that its request is never pending again.
async fn back_up(
    context: &Context,
    destination: &Destination,
    repository: &PgBackRest,
    due: &Due,
) -> anyhow::Result<()> {
    destination.state().status.running = Some(report::running(due, None));
    let Due { kind, request } = due;
    tracing::info!(repository = destination.name(), ?kind, request, "a backup begins");
    let made = tokio::select! {
        made = Box::pin(copy_files(context, destination, due)) => made,
        error = wait_until_futile(context, destination) => Err(error),
        () = follow_progress(destination, repository, due) => Ok(()),
    };
    if let Err(error) = made {
        let status = &mut destination.state().status;
        status.running = None;
        if let Some(request) = request {
            let error = format!("{error:#}").chars().take(PROBLEM).collect();
            status.failed.truncate(RepositoryStatus::MOST_FAILED - 1);
            status.failed.insert(0, FailedBackup { request: request.clone(), error });
        }
        return Err(error);
    }
    tracing::info!(repository = destination.name(), ?kind, "a backup is complete");
    Ok(())
}

/// Tries a standby first, if the spec asks for that. A backup from the leader is better than none.
async fn copy_files(context: &Context, destination: &Destination, due: &Due) -> anyhow::Result<()> {
    let earlier = destination.state().status.backups.clone().unwrap_or_default();
    if let Some(member) = standby::choose(context, &earlier) {
        let Err(error) = run_backup(context, destination, due, Some(&member)).await else { return Ok(()) };
        tracing::warn!(%member, error = format!("{error:#}"), "the backup of a standby has failed, so the leader's files are read");
    }
    run_backup(context, destination, due, None).await
}

async fn run_backup(
    context: &Context,
    destination: &Destination,
    due: &Due,
    from: Option<&MemberName>,
) -> anyhow::Result<()> {
    let mut annotations = Vec::from_iter(due.request.as_deref().map(|uid| (REQUEST, uid)));
    let mut server = None;
    if let Some(member) = from {
        annotations.push((STANDBY, &member.0));
        server = Some(standby::server_of(context, member).await?);
    }
    Ok(repository::open_own(context, destination, "backup", server)
        .await?
        .back_up(due.kind, &annotations)
        .await?)
}

/// Returns when the running backup will not get its WAL. pgBackRest would copy everything before it found that out, and
/// keep the backups of other repositories waiting.
async fn wait_until_futile(context: &Context, destination: &Destination) -> anyhow::Error {
    let gap = || context.archiving.gaps().get(destination.name()).cloned();
    let (before, mut disconnected) = (gap(), Duration::ZERO);
    while gap() == before && disconnected < DISCONNECTED {
        tokio::time::sleep(PROGRESS).await;
        disconnected = if destination.is_connected() { Duration::ZERO } else { disconnected + PROGRESS };
    }
    anyhow::anyhow!("the backup was stopped, because WAL could not be archived while it ran")
}

/// Reports how much of the running backup is done. Never returns.
async fn follow_progress(destination: &Destination, repository: &PgBackRest, due: &Due) {
    loop {
        tokio::time::sleep(PROGRESS).await;
        match repository.progress().await {
            Ok(percent) => destination.state().status.running = Some(report::running(due, percent)),
            Err(error) => tracing::debug!(error = telemetry::report(&error), "no progress is known"),
        }
    }
}

/// Removes what the retention does not keep. Returns whether that was anything.
async fn expire(repository: &PgBackRest, info: &Info, retention: api::Retention) -> anyhow::Result<bool> {
    let retention =
        Retention { full: retention.full.unwrap_or_default(), days: retention.days.unwrap_or_default() };
    let expired = retention.expired(info, Timestamp::now().as_second());
    let all = info.full_backups().count();
    for (index, full) in expired.iter().enumerate() {
        repository.expire(full, all - index - 1).await.context("an old backup cannot be removed")?;
        tracing::info!(full, "an old backup was removed, with what depended on it");
    }
    Ok(!expired.is_empty())
}
