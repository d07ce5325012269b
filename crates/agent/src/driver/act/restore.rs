//! The first data directory of a cluster that is made from the backups of another.
//!
//! A backup is copied, and a server behind a closed gate replays what was archived since. It ends as the first primary of a
//! cluster of its own, on a new timeline.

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
use plan::Plan;
use recovery::End;

const POLL: Duration = Duration::from_millis(200);
/// How long another member may be silent that copies the same backup.
const SILENT: Duration = Duration::from_secs(10);
/// After this time, what was written is archived: `archive_timeout`, and time to push the file.
const ARCHIVED_AFTER: SignedDuration = SignedDuration::from_secs(75);

/// Makes the data directory, on which no server runs afterwards.
pub(super) async fn restore(
    context: &Context,
    wanted: &MemberSettings,
    restore: &Restore,
    binaries: &Binaries,
) -> anyhow::Result<()> {
    context.act_progress.note("restoring", 0, None);
    let_another_finish(context).await?;
    let source = source(context, wanted, restore).await?;
    await_archive(restore).await;
    let plan = Box::pin(copy_backup(context, &source, restore)).await?;
    let (fresh, target) = (context.layout.unfinished_data(), context.layout.data());
    tokio::task::spawn_blocking(move || durable::rename(&fresh, &target)).await??;

    match recovery::recover(context, binaries, &source, &plan, !restore.skip_verification).await {
        Ok(end) => {
            tracing::info!(lsn = %end.lsn, last_commit = end.last_commit, "restored");
            report(context, wanted, &end).await;
            Ok(())
        }
        Err(error) => {
            context.postmaster.kill_all().await?;
            context.server_facts.reset();
            Err(error)
        }
    }
}

/// Copies the best backup in the history of the target's timeline. It tries the backups in turn, because only pgBackRest
/// can read that history before a backup is copied (B7).
async fn copy_backup(context: &Context, source: &PgBackRest, restore: &Restore) -> anyhow::Result<Plan> {
    let mut info = source.info().await?;
    loop {
        let plan = Plan::new(&info, restore, Timestamp::now())?;
        tracing::info!(backup = plan.backup, timeline = plan.timeline, "restoring");
        let copied = restore_files(context, source, &plan.backup, plan.timeline, "restoring").await;
        let Err(error) = copied else { return Ok(plan) };
        info.backup.retain(|backup| backup.label != plan.backup);
        let is_elsewhere = matches!(error.downcast_ref(), Some(backup::Error::OtherHistory { .. }));
        if !is_elsewhere || restore.backup.is_some() || info.backup.is_empty() {
            return Err(error);
        }
    }
}

/// Says in the cluster's status where the restore ended. That outlives this member, because nobody else writes that field.
async fn report(context: &Context, wanted: &MemberSettings, end: &End) {
    let last_commit = end.last_commit.as_ref().and_then(|time| time.parse().ok()).map(Time);
    let restored = Some(Restored { lsn: end.lsn.to_string(), last_commit });
    let status = PostgresClusterStatus { restored, ..PostgresClusterStatus::default() };
    let ClusterIdentity { name, namespace, uid, .. } = &wanted.cluster;
    let written = apply_status(&context.calls, FieldManager::RESTORE_STATUS, (namespace, name, uid), &status);
    if let Err(error) = written.await {
        tracing::warn!(error = format!("{error:#}"), "the status does not say where the restore ended");
    }
}

/// Waits until everything before a target of the last minute is archived, if the original cluster still runs.
async fn await_archive(restore: &Restore) {
    let target = restore.target.as_ref().and_then(|target| target.time.as_ref());
    let Some(target) = target.filter(|target| target.0 <= Timestamp::now()) else { return };
    let left = ARCHIVED_AFTER.saturating_sub(Timestamp::now().duration_since(target.0));
    if let Ok(left) = Duration::try_from(left) {
        tracing::info!(?left, "waiting until everything before the target is archived");
        tokio::time::sleep(left).await;
    }
}

/// Opens the repository at the cluster to restore.
async fn source(context: &Context, wanted: &MemberSettings, from: &Restore) -> anyhow::Result<PgBackRest> {
    let backup = wanted.backup.as_ref().context("spec.backup is missing")?;
    let name = from.repository.as_ref().context("bootstrap.restore names no repository")?;
    let repository = backup.repositories.iter().find(|repository| repository.name == *name);
    let repository = repository.with_context(|| format!("spec.backup has no repository {name}"))?;
    if let Some(cluster) = &from.cluster_uid {
        let source = open(context, repository, Some(cluster), "restore").await?;
        // The credentials may allow only this directory, so the one above is listed only to explain a mistake.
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

/// Waits while a member of a lower ordinal restores: one copy is enough, and the others clone it.
async fn let_another_finish(context: &Context) -> anyhow::Result<()> {
    let me = context.config.member();
    loop {
        if context.record.get().record().is_some_and(|record| record.phase != Phase::Uninitialised) {
            bail!("another member was faster");
        }
        let (heard, now) = (context.channel.heard(), clock::now());
        let restores = heard.iter().any(|(name, peer)| {
            // With data it has done so, and records it in a moment.
            let is_empty = matches!(peer.announcement.condition, Condition::Unknown | Condition::Empty);
            let first = (name.ordinal(), name) < (me.ordinal(), &me);
            first && !is_empty && now.since(peer.heard_at) < SILENT
        });
        if !restores {
            return Ok(());
        }
        tokio::time::sleep(POLL).await;
    }
}
