//! Creates the first data directory of a cluster from the backups of another cluster.
//!
//! The agent copies a backup. PostgreSQL then replays the WAL that was archived after the backup, with the
//! gate closed. The server becomes the first primary of the new cluster, on a new timeline.

mod dropped_database;
mod earlier_versions;
mod end;
mod fit;
mod kept_work;
mod original;
mod plan;
mod recovery;
mod rehearsal;
mod room;
mod selection;
mod successor;
mod timelines;
mod verification;
mod wal_fetch;

use std::time::Duration;

use anyhow::Context as _;
use api::settings::ClusterIdentity;
use api::{MemberSettings, Restore, RestoreTarget, Restored};
use backup::{Info, RestoredFrom};
use ha::StopMode;
use jiff::Timestamp;
use kubernetes::Calls;
use postgres::catalog::cron_jobs;
use postgres::files::binaries::Binaries;
use postgres::files::off_thread;
use postgres::verification::dropped_database::list_invalid;

use super::init_sql::wait_until_unwanted;
use super::other_members::wait_for_lower_ordinals;
use crate::acts::stop;
use crate::backups::directory_name;
use crate::backups::reading::backup_files::BackupCopy;
use crate::backups::reading::lineage::end_of;
use crate::backups::reading::source::{self, Retries, Source};
use crate::member::Member;
use crate::routes::{StatusField, apply_status};
pub(super) use fit::ensure_fits;
use kept_work::Replayed;
pub(super) use kept_work::resumes;
use original::{OriginalPosition, OriginalReport};
use plan::RestorePlan;
use recovery::ReplayEnd;

/// The end of a restore is written to the status in this many attempts, with [`REPORT_PAUSE`] between them.
const REPORT_ATTEMPTS: u32 = 300;
const REPORT_PAUSE: Duration = Duration::from_secs(2);

const CORRECT_SOURCE: &str = "correct spec.bootstrap.restore or spec.backup";

/// Creates the data directory, and leaves PostgreSQL stopped. Gives up as soon as the spec asks for other
/// data. Returns `None`, and creates nothing, if the restore is optional and the cluster has no backup.
pub(super) async fn restore(
    member: &Member,
    wanted: &MemberSettings,
    restore: &Restore,
    binaries: &Binaries,
) -> anyhow::Result<Option<Restored>> {
    let restored = tokio::select! {
        restored = Box::pin(restore_and_verify(member, wanted, restore, binaries)) => restored,
        why = wait_until_unwanted(member, |now| is_same_restore(wanted, now)) => Err(anyhow::anyhow!(why)),
    };
    if restored.is_err() {
        member.server.postmaster.kill_all().await?;
        member.server.facts.reset();
    }
    // After an error the user may be waiting for newer WAL, so only a restart resumes at the verification.
    kept_work::note_file(&member.server.layout).delete().await?;
    restored
}

/// Whether an optional restore finds a backup. Unlike [`restore`], this waits for no other member.
pub(super) async fn finds_backup(
    member: &Member,
    wanted: &MemberSettings,
    restore: &Restore,
) -> anyhow::Result<bool> {
    member.act_progress.note("reading the repository", 0, None);
    tokio::select! {
        selected = Box::pin(selection::select(member, wanted, restore)) => Ok(selected.context(CORRECT_SOURCE)?.is_some()),
        why = wait_until_unwanted(member, |now| is_same_restore(wanted, now)) => Err(anyhow::anyhow!(why)),
    }
}

pub(super) fn is_same_restore(before: &MemberSettings, now: &MemberSettings) -> bool {
    choice_of_data(before) == choice_of_data(now)
}

/// The settings without those that a running restore can adopt.
fn choice_of_data(settings: &MemberSettings) -> serde_json::Value {
    let repository =
        source::repository(settings).ok().map(|it| api::Repository { retention: None, ..it.clone() });
    let restore =
        settings.restore.clone().map(|it| Restore { skip_verification: false, processes: None, ..it });
    serde_json::json!({"restore": restore, "version": settings.version, "repository": repository})
}

async fn restore_and_verify(
    member: &Member,
    wanted: &MemberSettings,
    restore: &Restore,
    binaries: &Binaries,
) -> anyhow::Result<Option<Restored>> {
    let note = kept_work::note_file(&member.server.layout);
    let replayed = if let Some(replayed) = note.read().await? {
        tracing::info!("the restore goes on with its verification");
        Box::pin(recovery::start_again(member, binaries)).await?;
        replayed
    } else {
        let Some(replayed) = Box::pin(copy_and_replay(member, wanted, restore, binaries)).await? else {
            return Ok(None);
        };
        note.write(replayed.clone()).await?;
        replayed
    };
    let Replayed { mut restored, from, unverified, .. } = replayed;
    restored.collation_change =
        timed("collations", Box::pin(verification::rebuild_for_collations(member))).await?;
    restored.verified_in_rehearsal = unverified.is_some() && unverified == restore.rehearsal;
    if restored.verified_in_rehearsal {
        tracing::info!("the rehearsal has verified this backup at this position");
        timed("stop", Box::pin(stop::stop_postgres(member, StopMode::Fast))).await?;
    } else if Box::pin(verification::verify_and_stop(member, binaries)).await? {
        restored.proof = unverified;
    }
    directory_name::note_source(&member.server.layout.data(), &wanted.cluster.identity, from).await?;
    tracing::info!(lsn = ?restored.lsn, end = ?restored.end, "restored");
    Ok(Some(restored))
}

/// Logs how long a phase of the restore takes.
pub(super) async fn timed<T>(phase: &'static str, work: impl Future<Output = T>) -> T {
    let began = tokio::time::Instant::now();
    let outcome = work.await;
    let millis = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    tracing::info!(phase, millis, "a phase of the restore has ended");
    outcome
}

/// Leaves PostgreSQL running.
async fn copy_and_replay(
    member: &Member,
    wanted: &MemberSettings,
    restore: &Restore,
    binaries: &Binaries,
) -> anyhow::Result<Option<Replayed>> {
    wait_for_lower_ordinals(member).await?;
    member.act_progress.note("reading the repository", 0, None);
    let selected = Box::pin(selection::select(member, wanted, restore)).await.context(CORRECT_SOURCE)?;
    let Some(selected) = selected else { return Ok(None) };
    let (source, info) = Box::pin(open_source(member, selected.repository, restore, &selected.uid))
        .await
        .context(CORRECT_SOURCE)?;
    let request = rehearsal::digest_request(restore, &selected.repository.name, &selected.uid);
    let pinned = Box::new(rehearsal::pin(restore, &request, &info));
    // Report a mistake in the target before waiting for the original.
    let size = Box::pin(fit::check_source(&source, &info, &pinned, binaries.major())).await?.backup.info.size;
    let _expected = room::wait_for_room(&member.server, &member.act_progress, size).await?;
    let original =
        timed("original", Box::pin(original::await_report(member, &pinned, &source.repository))).await?;
    let info = source.info().await.context(CORRECT_SOURCE)?;

    let (mut plan, end) =
        replay(member, binaries, &source, info.clone(), &pinned, original.position()).await?;
    let mut restored = end::judge(&plan, &info, &end, &original)?;
    let doubtful = selected.doubtful.filter(|_| !end::is_confirmed(&restored, &original));
    restored.doubtful_repository = selected.unchecked.or(doubtful);
    // The verification can take hours, and WAL that is archived meanwhile must not count as restored.
    let last_segment = source.await_info().await.0.last_segment().map(str::to_owned);
    // A user who names a timeline has chosen among them.
    if plan.target.timeline.is_none() {
        restored.later_timeline = Box::pin(timelines::find_later(&source, &info, &end)).await?;
        restored.abandoned_timelines =
            Box::pin(timelines::find_abandoned(&member.server.layout, binaries, &source, &info, &plan, &end))
                .await?;
    }
    if let Some(before) = dropped_database::find_position(member, binaries, &source, &plan, &end).await? {
        tracing::info!(%before, "the recovery ended within DROP DATABASE, so it is repeated up to that");
        stop::stop_postgres(member, StopMode::Fast).await?;
        let lsn = Some(before.to_string());
        let timeline = Some(plan.timeline);
        let target = Some(RestoreTarget { lsn, timeline, exclusive: true, ..RestoreTarget::default() });
        let again = Restore { target, ..*pinned };
        let (second_plan, earlier) = replay(member, binaries, &source, info.clone(), &again, None).await?;
        plan = second_plan;
        // No commit lies between the two ends, so only the position differs.
        restored.lsn = end::judge(&plan, &info, &earlier, &OriginalReport::Nothing)?.lsn;
    }
    let unusable =
        list_invalid(&*member.server.session().await?).await?.into_iter().map(|database| database.name);
    restored.unusable_databases = unusable.take(Restored::MAX_UNUSABLE_DATABASES).collect();
    ensure_fits(&*member.server.session().await?, &*member.settings()?).await?;
    restored.missing_modules = Box::pin(fit::find_missing_modules(&member.server.layout, restore)).await?;
    if !Box::pin(successor::is_successor(wanted, restore, selected.repository, &source)).await {
        // The original may exist, so its jobs would run twice, also against other servers.
        restored.deactivated_cron_jobs = Box::pin(cron_jobs::deactivate_all(&member.server.layout)).await?;
        restored.deactivated_cron_jobs.truncate(Restored::MAX_DEACTIVATED_CRON_JOBS);
    }
    let from = RestoredFrom {
        cluster_uid: selected.uid.clone(),
        last_segment,
        to_target: restore.target.is_some() || restore.repository_as_of.is_some(),
        target: super::earlier_backups::target_of(restore),
        former_major: None,
        took_over: false,
    };
    let restored =
        Restored { cluster_uid: Some(selected.uid), later_cluster_uid: selected.later, ..restored };
    let unverified = rehearsal::proof_of(request, &plan, &restored);
    Ok(Some(Replayed { choice: kept_work::choice_here(wanted), restored, from, unverified }))
}

/// Opens the directory, and those from before takeovers if it has no backup for this restore.
async fn open_source<'a>(
    member: &'a Member,
    repository: &'a api::Repository,
    restore: &Restore,
    directory: &str,
) -> anyhow::Result<(Source<'a>, Info)> {
    let as_of = restore.repository_as_of.as_ref().map(|time| time.0);
    let mut source =
        Source::open(&member.backups, &member.act_progress, repository, directory, as_of).await?;
    // Without an archive there is no history to follow, so earlier backups would not help.
    let suffices = |info: &Info| {
        info.last_segment().is_none() || RestorePlan::new(info, restore, Timestamp::now()).is_ok()
    };
    let info = source.reach_back(suffices).await?;
    Ok((source, info))
}

/// Copies a backup and replays the archive on it. Leaves PostgreSQL running.
async fn replay(
    member: &Member,
    binaries: &Binaries,
    source: &Source<'_>,
    info: Info,
    restore: &Restore,
    original: Option<&OriginalPosition>,
) -> anyhow::Result<(RestorePlan, ReplayEnd)> {
    let fresh = member.server.layout.unfinished_data();
    let data = member.server.layout.data();
    kept_work::reuse_files(&member.server.layout).await?;
    let plan =
        timed("copy", Box::pin(copy_backup(member, source, info, restore))).await.context(CORRECT_SOURCE)?;
    off_thread::rename(fresh, data).await?;
    let end = timed("replay", Box::pin(recovery::recover(member, binaries, source, &plan, original))).await;
    Ok((plan, end.context(CORRECT_SOURCE)?))
}

/// Copies the backup that `RestorePlan` chooses. If the target timeline does not descend from a backup (B7),
/// this function tries another one, unless the spec names it.
async fn copy_backup(
    member: &Member,
    source: &Source<'_>,
    mut info: Info,
    restore: &Restore,
) -> anyhow::Result<RestorePlan> {
    let plan = loop {
        let plan = RestorePlan::new(&info, restore, Timestamp::now())?;
        let plan = timelines::complete_plan(source, &info, plan).await?;
        if timelines::continues_backup(&plan)? {
            break plan;
        }
        info.backup.retain(|backup| backup.label != plan.backup.label);
        if restore.backup.is_some() || info.backup.is_empty() {
            return Err(
                backup::Error::OtherHistory { backup: plan.backup.label, timeline: plan.timeline }.into()
            );
        }
    };
    tracing::info!(backup = plan.backup.label, timeline = plan.timeline, "restoring");
    let fresh = member.server.layout.unfinished_data();
    let copy = BackupCopy::begin(fresh, &plan.backup, "copying the backup", &member.act_progress).await?;
    // pgBackRest looks for the timeline's history beside the backup, and an earlier directory lacks that.
    let own_timeline = end_of(&plan.backup)?.timeline;
    let (directory, timeline) = match source.earlier_with(own_timeline) {
        Some(earlier) => (&earlier.repository, own_timeline.0),
        None => (&source.repository, plan.timeline),
    };
    let mut retries = Retries::default();
    loop {
        let processes = verification::chosen_processes(member);
        let copied = tokio::select! {
            copied = copy.run(directory, timeline, processes) => copied,
            () = verification::wait_for_spec(member, |now| now.processes != processes) => continue,
            never = source.explain_stalls() => match never {},
        };
        let Err(error) = copied else { return Ok(plan) };
        source.prepare_retry(&mut retries, error).await?;
    }
}

/// Writes the restore's end point to `status.restored`. A separate field manager owns that field, so later
/// status updates do not remove it. The cluster must not open without it, because it may hold a warning.
pub(super) async fn report_end(
    calls: &Calls,
    cluster: &ClusterIdentity,
    restored: Restored,
) -> anyhow::Result<()> {
    let write = || apply_status(calls, cluster, StatusField::Restored(&restored));
    for _ in 1..REPORT_ATTEMPTS {
        let Err(error) = write().await else { return Ok(()) };
        tracing::warn!(error = format!("{error:#}"), "the end of the restore is not in the status yet");
        tokio::time::sleep(REPORT_PAUSE).await;
    }
    write().await.context("the end of the restore could not be written to the status")
}
