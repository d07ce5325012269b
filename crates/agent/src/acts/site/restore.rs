//! Gives a member of a standby site its copy, from a backup of the active site.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use backup::BackupInfo;
use ha::site::StartNotice;
use ha::{Bootstrap, Lsn, Position, StopMode};
use postgres::Layout;
use postgres::command::{basebackup::install_clone, controldata, rewind};
use postgres::files::durable::{self, run_in_order};
use postgres::wal::fed_files;

use super::SiteConfig;
use super::archive::{Fetched, TenureArchive};
use crate::acts::context::Context;
use crate::acts::repair::clone::COPY_CONTROL_FILE_TIMEOUT;
use crate::acts::stop::stop_postgres;
use crate::backups::major_upgrade::forget_old_archive;
use crate::backups::reading::backup_files::BackupCopy;

const SEARCH_INTERVAL: Duration = Duration::from_secs(5);
const WHAT: &str = "restoring a backup of the active site";

pub(super) async fn look_for_backups(context: Arc<Context>, config: Arc<SiteConfig>) {
    let mut duties = context.site.duties.subscribe();
    while duties.wait_for(|it| it.orders.looks_for_backup).await.is_ok() {
        let start = context.protocol.last_known_record().and_then(|record| record.start_notice().cloned());
        if let Some(start) = start.filter(|it| i32::from(it.tenure.major) == config.version) {
            let mut archive = TenureArchive::new(&context.backups, &config.stores, "search", start);
            let found = Box::pin(archive.newest_backup()).await.map(|_| archive.start.tenure);
            context.site.update(|facts| facts.backup_for = found);
        }
        tokio::time::sleep(SEARCH_INTERVAL).await;
    }
}

pub(super) async fn restore_copy(context: &Context, start: StartNotice) -> anyhow::Result<()> {
    let (config, layout) =
        (SiteConfig::of(&context.cluster_config.get()).context("spec.site is gone")?, &context.server.layout);
    context.site.update(|facts| facts.backup_for = None);
    let mut archive = TenureArchive::new(&context.backups, &config.stores, "copy", start.clone());
    let (directory, backup, end) =
        archive.newest_backup().await.context("no repository lists a suitable backup now")?;
    let record = context.record.read_now().await.context("the record cannot be read")?;
    ensure!(
        record.is_standby_site() && record.start_notice() == Some(&start),
        "the active site has changed meanwhile"
    );

    stop_postgres(context, StopMode::Immediate).await?;
    context.promise.update(|promise| promise.rewinding = promise.bootstrap == Bootstrap::Member).await?;
    let (moved, data) = (layout.clone(), layout.unfinished_data());
    let copy = if run_in_order(move || reuse_files(&moved)).await?? {
        BackupCopy::over(data.clone(), &backup, WHAT, &context.act_progress).await?
    } else {
        BackupCopy::begin(data.clone(), &backup, WHAT, &context.act_progress).await?
    };
    copy.run(&directory, end.timeline.0, None).await?;
    fetch_wal_of(context, archive, &backup, end).await?;
    tokio::task::spawn_blocking(move || durable::sync_file_system(&data)).await??;

    install_clone(layout).await?;
    context.server.faults.wal.forget();
    forget_old_archive(&context.backups.archiving).await?;
    let note = move |promise: &mut ha::Promise| {
        (promise.bootstrap, promise.system_identifier) = (Bootstrap::Member, Some(start.system_identifier));
        promise.planted.clear();
        promise.forget_copy();
        promise.join(start);
    };
    context.promise.update(note).await?;
    tracing::info!(backup = backup.label, "restored a backup of the active site");
    Ok(())
}

/// Makes the data directory the unfinished one. Returns whether pgBackRest can restore over that.
fn reuse_files(layout: &Layout) -> anyhow::Result<bool> {
    let unfinished = layout.unfinished_data();
    if layout.data().try_exists()? {
        durable::remove_tree(&unfinished)?;
        durable::rename(&layout.data(), &unfinished)?;
    }
    rewind::marker(layout).remove()?;
    let is_usable =
        unfinished.join("PG_VERSION").try_exists()? || unfinished.join("backup.manifest").try_exists()?;
    if is_usable {
        durable::remove(&unfinished.join("postmaster.pid"))?;
        durable::remove_tree(&unfinished.join("pg_wal"))?;
    }
    Ok(is_usable)
}

/// With this WAL, the copy becomes consistent even if all stores are lost afterwards.
async fn fetch_wal_of(
    context: &Context,
    mut archive: TenureArchive<'_>,
    backup: &BackupInfo,
    end: Position,
) -> anyhow::Result<()> {
    let data = context.server.layout.unfinished_data();
    let control = controldata::read(&context.server.binaries()?, &data, COPY_CONTROL_FILE_TIMEOUT).await?;
    ensure!(
        control.system_identifier == archive.start.system_identifier,
        "the backup is of another database"
    );
    let (size, wal, mut history) =
        (control.segment, data.join("pg_wal"), archive.history.clone().context("no history is known")?);
    let (first, last) =
        (size.segment(backup.lsn.start.parse()?), size.segment(Lsn(end.lsn.0.saturating_sub(1))));
    let mut number = first;
    while number <= last {
        let name = history.segment_name(number, size);
        match archive.fetch(number, size, &data, &wal.join(&name)).await {
            Fetched::Segment => number += 1,
            Fetched::NotYet => {}
            Fetched::Nothing => bail!(
                "the segment {name} is missing; {}",
                archive.error.as_deref().unwrap_or("make a new backup")
            ),
        }
        context.act_progress.note("fetching WAL from the archive", (number - first) * size.bytes(), None);
    }
    history = history.up_to(
        size.parse_file_name(&history.segment_name(last, size))
            .map_or(end.timeline, |(timeline, _)| timeline),
    );
    Ok(run_in_order(move || fed_files::write_histories(&wal, &history)).await??)
}
