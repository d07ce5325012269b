//! Makes the backups of one repository when they are due, and removes the backups that have expired.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use api::backups::BackupRequest;
use backup::{Info, PgBackRest, RetentionPolicy};
use ha::{Epoch, MemberName, Timeline};
use jiff::Timestamp;
use postgres::server::checkpoint::pace_awaited_checkpoints;
use tokio::time::Instant;

use super::next_backup::{self, DueBackup, REQUEST_ANNOTATION};
use super::ownership::{self, EPOCH_ANNOTATION};
use super::standby::{self, STANDBY_ANNOTATION};
use super::wal::own_wal::OwnWal;
use super::wal::{gaps, history_files};
use super::{attempts, directory_name, report, repository};
use crate::backups::BackupContext;
use crate::backups::archive_state::destination::Destination;
use crate::configuration::cluster_config::ClusterConfig;

const MIN_BACKOFF: Duration = Duration::from_secs(2);
const MAX_BACKOFF: Duration = Duration::from_secs(300);
const MAX_API_BACKOFF: Duration = Duration::from_secs(15);
/// How often the repository is read while no backup is due.
const IDLE_INTERVAL: Duration = Duration::from_secs(600);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);
/// A running backup is aborted when its repository has accepted no WAL for this long.
const MAX_DISCONNECTED: Duration = Duration::from_secs(120);
/// The least time between two backups whose only cause is that the last full one is lost.
const REPLACEMENT_PAUSE: Duration = Duration::from_hours(1);

/// Never returns.
pub(super) async fn keep_backing_up(
    context: Arc<BackupContext>,
    destination: Arc<Destination>,
    epoch: Epoch,
    timeline: Timeline,
) {
    let (mut connected, mut config) = (destination.connected.subscribe(), context.cluster_config.subscribe());
    let mut pause = MIN_BACKOFF;
    let mut last_check = Instant::now();
    let mut replaced_at = None;
    while connected.wait_for(Option::is_some).await.is_ok() {
        let wanted = backup_inputs(&context.cluster_config.get());
        let opened = repository::open_own(&context, &destination, "backup", None).await;
        let has_secrets = opened.is_ok();
        let step = match opened {
            Ok(repository) => {
                last_check = Instant::now();
                run_backup_step(&context, &destination, repository, epoch, timeline, &mut replaced_at).await
            }
            Err(error) => Err(error),
        };
        let wait = match step {
            Ok(wait) => {
                destination.state().backup_problem = None;
                pause = MIN_BACKOFF;
                wait
            }
            // WAL archiving to this repository fails too, and `wal_push` already reports the cause.
            Err(_) if !destination.is_connected() => IDLE_INTERVAL,
            Err(error) => {
                let problem = format!("{error:#}");
                tracing::warn!(repository = destination.name(), problem, "no backup was made");
                destination.state().backup_problem = Some(problem);
                // The push task's check aborts its pushes. Without Secrets the store has not failed, so that
                // check only replaces this task's regular search for another writer.
                if has_secrets || last_check.elapsed() >= IDLE_INTERVAL {
                    last_check = Instant::now();
                    destination.backup_failed.notify_one();
                }
                let awaits_kubernetes = !has_secrets || attempts::is_unanswered_call(&error);
                let most = if awaits_kubernetes { MAX_API_BACKOFF } else { MAX_BACKOFF };
                let next = (pause * 2).min(most);
                std::mem::replace(&mut pause, next)
            }
        };
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            () = destination.gap_found.notified() => {}
            _ = connected.changed() => {}
            Ok(_) = config.wait_for(|config| backup_inputs(config) != wanted) => {}
        }
    }
}

/// The user's backup settings and requests. A change of either ends the wait in `keep_backing_up` at once.
fn backup_inputs(config: &ClusterConfig) -> (Option<api::Backup>, Vec<BackupRequest>) {
    let backup = config.settings.as_ref().and_then(|settings| settings.backup.clone());
    (backup, config.backup_requests.clone())
}

/// Reports what the repository holds, removes expired backups, and makes a new backup if one is due. Returns
/// the time until the next step. `replaced_at` is when a lost full backup was last replaced.
async fn run_backup_step(
    context: &BackupContext,
    destination: &Destination,
    repository: PgBackRest,
    epoch: Epoch,
    timeline: Timeline,
    replaced_at: &mut Option<Instant>,
) -> anyhow::Result<Duration> {
    let (mut info, wal) = (repository.info().await?, OwnWal::load(&context.server, timeline).await?);
    directory_name::read_own(context, &destination.repository, &repository).await?;
    let archived = ownership::check(context, destination, &repository, &info, &wal).await?;
    let noted = gaps::note_closed(&context.archiving, destination, &repository, (&mut info, &wal)).await;
    let closed = noted.as_ref().ok().cloned().flatten();
    let has_gap = gaps::open_gap(&context.archiving, destination).is_some_and(|gap| Some(gap) != closed);
    let update_status = |info: &Info| {
        report::update_status(
            info,
            &wal,
            gaps::window_start(info, &wal),
            has_gap,
            &mut destination.state().status,
        );
    };
    // Move the window first, so that the status never shows the old window without its gap.
    update_status(&info);
    if let Some(closed) = &closed {
        gaps::forget(&context.archiving, destination, closed);
    }
    let is_full_lost = repository.has_lost_last_full(&info).await?;
    if is_full_lost {
        tracing::warn!(repository = destination.name(), "the files of the last full backup are gone");
    }
    let is_lost_again = is_full_lost && replaced_at.is_some_and(|at| at.elapsed() < REPLACEMENT_PAUSE);
    let is_last_useless = (is_full_lost && !is_lost_again)
        || info.last_backup().is_some_and(|last| !gaps::is_recoverable(last, &info, &wal));

    let settings = context.cluster_config.settings()?;
    let backup = settings.backup.as_ref().context("spec.backup is gone")?;
    let retention = || current_retention(context, destination);
    // Expiry comes first, to make room for the backup. A failed expiry must not prevent the backup.
    // The retention would count a lost backup, and remove a good one in its place.
    let expired = if is_full_lost { Ok(false) } else { expire(&repository, &info, &wal, retention).await };
    if matches!(expired, Ok(true)) {
        update_status(&repository.info().await?);
    }
    // Fail only now: a full store refuses the note until the expiry has made room.
    noted?;
    let mut schedules = backup.schedules(&settings.cluster.identity);
    schedules.retain(|schedule| schedule.repository.as_ref().is_none_or(|name| name == destination.name()));
    let (requests, now) = (open_requests(context, destination, &info), Timestamp::now());
    if let Some(due) = next_backup::find_due(&info, has_gap || is_last_useless, &schedules, &requests, now)
        && destination.is_connected()
    {
        let _lock = context.archiving.backup_lock.lock().await;
        history_files::renew(&context.server.layout, &repository, &wal).await?;
        directory_name::renew(context, &repository).await?;
        back_up(context, destination, &repository, &due, epoch).await?;
        if is_full_lost {
            *replaced_at = Some(Instant::now());
        }
        return Ok(Duration::ZERO);
    }
    expired?;
    history_files::push_missing(&context.server.layout, &repository, &info, &wal, &archived).await?;
    ensure!(
        !is_lost_again,
        "the last full backup is gone from the store, although it has just replaced a lost one; find out what removes \
         or hides its files, such as a lifecycle rule; the next one follows within an hour, or with a PostgresBackup"
    );
    let until_next = next_backup::next_due_time(&schedules, now)
        .and_then(|next| Duration::try_from(next.duration_since(now)).ok());
    Ok(until_next.map_or(IDLE_INTERVAL, |until| until.min(IDLE_INTERVAL)))
}

/// The backup requests for this repository that have neither succeeded nor failed yet.
fn open_requests(context: &BackupContext, destination: &Destination, info: &Info) -> Vec<BackupRequest> {
    let mut requests = context.cluster_config.get().backup_requests;
    requests.retain(|request| request.repository == destination.name());
    destination.state().failed_attempts.retain(|uid, _| requests.iter().any(|request| request.uid == *uid));
    let failed = &mut destination.state().status.failed;
    failed.retain(|failed| requests.iter().any(|request| request.uid == failed.request));
    requests.retain(|request| failed.iter().all(|failed| failed.request != request.uid));
    next_backup::open_requests(info, requests)
}

/// Makes the backup, and shows it as running in the repository's status. If a user requested the backup with
/// a PostgresBackup and the backup keeps failing, the status lists it as failed.
///
/// After a success, `status.running` stays set. The next `run_backup_step` clears it and lists the finished
/// backup in one update. If this function cleared the field, the operator would briefly see the backup as
/// neither running nor finished, and would set its PostgresBackup back to `Pending`.
async fn back_up(
    context: &BackupContext,
    destination: &Destination,
    repository: &PgBackRest,
    due: &DueBackup,
    epoch: Epoch,
) -> anyhow::Result<()> {
    destination.state().status.running = Some(report::running(due, None));
    let DueBackup { kind, request } = due;
    tracing::info!(repository = destination.name(), ?kind, request, "a backup begins");
    let made = tokio::select! {
        made = Box::pin(copy_files(context, destination, due, epoch)) => made,
        never = Box::pin(pace_awaited_checkpoints(&context.server.layout)) => match never {},
        error = wait_until_futile(context, destination) => Err(error),
        () = report_progress(destination, repository, due) => Ok(()),
    };
    if let Err(error) = made {
        let mut state = destination.state();
        state.status.running = None;
        if let Some(request) = request {
            attempts::note_failure(&mut state, request, &error);
        }
        return Err(error);
    }
    tracing::info!(repository = destination.name(), ?kind, "a backup is complete");
    Ok(())
}

/// Backs up from a standby if the spec prefers that. Uses the leader if no standby is suitable, or if the
/// backup from the standby fails.
async fn copy_files(
    context: &BackupContext,
    destination: &Destination,
    due: &DueBackup,
    epoch: Epoch,
) -> anyhow::Result<()> {
    let earlier = destination.state().status.backups.clone().unwrap_or_default();
    if let Some(member) = standby::choose_standby(context, &earlier) {
        let Err(error) = run_backup(context, destination, due, epoch, Some(&member)).await else {
            return Ok(());
        };
        tracing::warn!(%member, error = format!("{error:#}"), "the backup of a standby has failed, so the leader's files are read");
    }
    run_backup(context, destination, due, epoch, None).await
}

async fn run_backup(
    context: &BackupContext,
    destination: &Destination,
    due: &DueBackup,
    epoch: Epoch,
    from: Option<&MemberName>,
) -> anyhow::Result<()> {
    let epoch = epoch.0.to_string();
    let mut annotations = vec![(EPOCH_ANNOTATION, epoch.as_str())];
    annotations.extend(due.request.as_deref().map(|uid| (REQUEST_ANNOTATION, uid)));
    let mut server = None;
    if let Some(member) = from {
        annotations.push((STANDBY_ANNOTATION, &member.0));
        server = Some(standby::server_of(context, member).await?);
    }
    let repository = repository::open_own(context, destination, "backup", server).await?;
    Ok(repository.back_up(due.kind, &annotations).await?)
}

/// Resolves when the WAL that the running backup needs can no longer be archived. pgBackRest would notice
/// that only after copying all files, and the backups of other repositories would have to wait until then.
async fn wait_until_futile(context: &BackupContext, destination: &Destination) -> anyhow::Error {
    // The daily check of the archive may find a gap that is older than this backup, and does it no harm.
    let archived = destination.state().last_segment.clone();
    let gap = || {
        gaps::open_gap(&context.archiving, destination)
            .filter(|gap| Some(&gap.last_segment) > archived.as_ref())
    };
    let (before, mut disconnected) = (gap(), Duration::ZERO);
    while gap() == before && disconnected < MAX_DISCONNECTED {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        disconnected =
            if destination.is_connected() { Duration::ZERO } else { disconnected + PROGRESS_INTERVAL };
    }
    anyhow::anyhow!("the backup was stopped, because WAL could not be archived while it ran")
}

/// Never returns.
async fn report_progress(destination: &Destination, repository: &PgBackRest, due: &DueBackup) {
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        match repository.progress().await {
            Ok(percent) => destination.state().status.running = Some(report::running(due, percent)),
            Err(error) => tracing::debug!(error = telemetry::report(&error), "no progress is known"),
        }
    }
}

/// Returns `None` while a restore may need any of the backups.
fn current_retention(
    context: &BackupContext,
    destination: &Destination,
) -> anyhow::Result<Option<RetentionPolicy>> {
    if context.cluster_config.get().keep_backups_until.is_some_and(|until| Timestamp::now() < until) {
        return Ok(None);
    }
    let settings = context.cluster_config.settings()?;
    let backup = settings.backup.as_ref().context("spec.backup is gone")?;
    let wanted = backup.find_written(Some(destination.name())).context("the repository is gone")?.retention();
    Ok(Some(RetentionPolicy { full: wanted.full.unwrap_or_default(), days: wanted.days.unwrap_or_default() }))
}

/// Returns whether any backup had expired. Asks for the retention before each removal, so that a user who
/// corrects a mistyped one keeps the backups that are left.
async fn expire(
    repository: &PgBackRest,
    info: &Info,
    wal: &OwnWal,
    retention: impl Fn() -> anyhow::Result<Option<RetentionPolicy>>,
) -> anyhow::Result<bool> {
    let Some(policy) = retention()? else { return Ok(false) };
    let now = Timestamp::now().as_second();
    let expired = policy.expired(info, now, |backup| gaps::is_abandoned(backup, &wal.history, wal.size));
    let all = info.full_backups().count();
    for (index, full) in expired.iter().enumerate() {
        if retention()?.as_ref() != Some(&policy) {
            break;
        }
        repository.expire(full, all - index - 1).await.context("an old backup cannot be removed")?;
        tracing::info!(full, "an expired backup was removed, with the backups that depended on it");
    }
    Ok(!expired.is_empty())
}
