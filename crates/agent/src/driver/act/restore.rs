//! Creates the first data directory of a cluster from the backups of another cluster.
//!
//! The agent copies a backup. PostgreSQL then replays the WAL that was archived after the backup, with the
//! gate closed. The server becomes the first primary of the new cluster, on a new timeline.

mod plan;
mod recovery;

use std::time::Duration;

use anyhow::{Context as _, bail};
use api::settings::ClusterIdentity;
use api::{MemberSettings, PostgresClusterStatus, Restore, Restored};
use backup::PgBackRest;
use ha::{Condition, Phase};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kubernetes::FieldManager;
use postgres::binaries::Binaries;
use postgres::durable;

use super::clone_from_backup::restore_files;
use crate::clock;
use crate::driver::archiving::open;
use crate::driver::context::Context;
use crate::driver::routes::apply_status;
use plan::RestorePlan;
use recovery::RecoveryEnd;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// If a peer that is restoring stays silent for this long, this member stops waiting for that peer.
const RESTORING_PEER_TIMEOUT: Duration = Duration::from_secs(10);
/// WAL is archived within this time after it was written: `archive_timeout` plus the time to push the file.
const ARCHIVED_AFTER: SignedDuration = SignedDuration::from_secs(75);

/// Creates the data directory, and leaves PostgreSQL stopped.
pub(super) async fn restore(
    context: &Context,
    wanted: &MemberSettings,
    restore: &Restore,
    binaries: &Binaries,
) -> anyhow::Result<()> {
    context.act_progress.note("restoring", 0, None);
    wait_for_lower_ordinals(context).await?;
    let source = open_source(context, wanted, restore).await?;
    await_archive(restore).await;
    let plan = Box::pin(copy_backup(context, &source, restore)).await?;
    let (fresh, target) = (context.layout.unfinished_data(), context.layout.data());
    tokio::task::spawn_blocking(move || durable::rename(&fresh, &target)).await??;

    match recovery::recover(context, binaries, &source, &plan, !restore.skip_verification).await {
        Ok(end) => {
            tracing::info!(lsn = %end.lsn, last_commit = end.last_commit, "restored");
            report_end(context, wanted, &end).await;
            Ok(())
        }
        Err(error) => {
            context.postmaster.kill_all().await?;
            context.server_facts.reset();
            Err(error)
        }
    }
}

/// Copies the backup that `RestorePlan` chooses. pgBackRest rejects a backup that the target timeline does
/// not descend from (B7). This function then tries another backup, unless the spec names one.
async fn copy_backup(
    context: &Context,
    source: &PgBackRest,
    restore: &Restore,
) -> anyhow::Result<RestorePlan> {
    let mut info = source.info().await?;
    loop {
        let plan = RestorePlan::new(&info, restore, Timestamp::now())?;
        tracing::info!(backup = plan.backup, timeline = plan.timeline, "restoring");
        let copied = restore_files(context, source, &plan.backup, plan.timeline, "restoring").await;
        let Err(error) = copied else { return Ok(plan) };
        info.backup.retain(|backup| backup.label != plan.backup);
        let is_other_history = matches!(error.downcast_ref(), Some(backup::Error::OtherHistory { .. }));
        if !is_other_history || restore.backup.is_some() || info.backup.is_empty() {
            return Err(error);
        }
    }
}

/// Writes the restore's end point to `status.restored`. A separate field manager owns that field, so later
/// status updates do not remove it.
async fn report_end(context: &Context, wanted: &MemberSettings, end: &RecoveryEnd) {
    let last_commit = end.last_commit.as_ref().and_then(|time| time.parse().ok()).map(Time);
    let restored = Some(Restored { lsn: end.lsn.to_string(), last_commit });
    let status = PostgresClusterStatus { restored, ..PostgresClusterStatus::default() };
    let ClusterIdentity { name, namespace, uid, .. } = &wanted.cluster;
    let written = apply_status(&context.calls, FieldManager::RESTORE_STATUS, (namespace, name, uid), &status);
    if let Err(error) = written.await {
        tracing::warn!(
            error = format!("{error:#}"),
            "the end of the restore could not be written to the status"
        );
    }
}

/// If the target time is very recent, waits for the original cluster to archive the WAL up to that time.
async fn await_archive(restore: &Restore) {
    let target = restore.target.as_ref().and_then(|target| target.time.as_ref());
    let Some(target) = target.filter(|target| target.0 <= Timestamp::now()) else { return };
    let left = ARCHIVED_AFTER.saturating_sub(Timestamp::now().duration_since(target.0));
    if let Ok(left) = Duration::try_from(left) {
        tracing::info!(?left, "waiting until everything before the target is archived");
        tokio::time::sleep(left).await;
    }
}

/// Opens the repository of the original cluster, which is a directory in the store.
async fn open_source(
    context: &Context,
    wanted: &MemberSettings,
    from: &Restore,
) -> anyhow::Result<PgBackRest> {
    let backup = wanted.backup.as_ref().context("spec.backup is missing")?;
    let name = from.repository.as_ref().context("bootstrap.restore names no repository")?;
    let repository = backup.repositories.iter().find(|repository| repository.name == *name);
    let repository = repository.with_context(|| format!("spec.backup has no repository {name}"))?;
    if let Some(cluster) = &from.cluster_uid {
        let source = open(context, repository, Some(cluster), "restore").await?;
        // List the parent directory only if the directory of `cluster_uid` is empty, because the credentials
        // may not allow listing the parent.
        if !source.list().await?.is_empty() {
            return Ok(source);
        }
    }
    let all = open(context, repository, None, "restore").await?.list().await?;
    match (&all[..], &from.cluster_uid) {
        ([cluster], None) => open(context, repository, Some(cluster), "restore").await,
        ([], _) => bail!("the repository {name} is empty: check its bucket and prefix"),
        _ => bail!(
            "set bootstrap.restore.clusterUid to one of the clusters in the repository {name}: {}",
            all.join(", ")
        ),
    }
}

/// Waits while a member with a lower ordinal restores. Only one member restores; the others clone its data.
async fn wait_for_lower_ordinals(context: &Context) -> anyhow::Result<()> {
    let me = context.config.member();
    loop {
        if context.record.get().record().is_some_and(|record| record.phase != Phase::Uninitialised) {
            bail!("another member was faster");
        }
        let (heard, now) = (context.channel.heard(), clock::now());
        let restores = heard.iter().any(|(name, peer)| {
            // Wait for a peer that has data: it is restoring, or has finished and will write the record.
            let is_empty = matches!(peer.announcement.condition, Condition::Unknown | Condition::Empty);
            let first = (name.ordinal(), name) < (me.ordinal(), &me);
            first && !is_empty && now.since(peer.heard_at) < RESTORING_PEER_TIMEOUT
        });
        if !restores {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
