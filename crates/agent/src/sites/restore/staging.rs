//! Restores a backup beside the data directory, so that a promotion can still fall back on that.
//!
//! The exchange writes a marker, sets `rewinding`, replaces the directory, clears `rewinding`, and removes
//! the marker. So whenever both exist, the new copy is whole under one of the two names, and an agent that
//! has crashed completes the exchange without any store.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use api::site::SiteOrder;
use ha::StopMode;
use ha::site::{CatchUpStep, StartNotice};
use postgres::Layout;
use postgres::command::basebackup::remove_replaced;
use postgres::files::off_thread;
use tokio::time::sleep;

use super::choice::{ChosenBackup, CopyEnd};
use super::download::{Download, NoRoom, RESERVE_BYTES, free_bytes};
use super::{adopt_copy, choose_backup, copy_end};
use crate::acts::stop::stop_postgres;
use crate::backups::reading::backup_files::measure;
use crate::member::Member;
use crate::sites::shared::{Duties, StagedCopy};
use crate::sites::{SiteConfig, SiteContext};

const TICK: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Holds the start notice of the staged copy during the exchange.
fn marker(layout: &Layout) -> PathBuf {
    layout.state_directory().join("staged-copy.json")
}

fn publish(context: &SiteContext, staged: &StagedCopy) {
    context
        .site
        .facts
        .send_if_modified(|facts| std::mem::replace(&mut facts.staged, staged.clone()) != *staged);
}

fn is_ordered(duties: &Duties) -> bool {
    duties.orders.catch_up.is_some_and(|it| it.step == CatchUpStep::Restoring)
}

/// Unlike the orders, this holds from an agent's start, so that a restart keeps the files staged so far.
fn is_promotion_pending(member: &Member) -> bool {
    let order = member.settings().ok().and_then(|it| it.site_order);
    let Some(SiteOrder::Promote { epoch, .. }) = order else { return false };
    member.protocol.last_known_record().is_some_and(|it| it.admits_site_request(ha::Epoch(epoch)))
}

pub(in crate::sites) async fn stage_when_asked(context: Arc<SiteContext>, config: Arc<SiteConfig>) {
    let mut may_have_files = true;
    loop {
        if let Err(error) = Box::pin(take_step(&context, &config, &mut may_have_files)).await {
            tracing::warn!(error = format!("{error:#}"), "a backup could not be restored beside the data");
            sleep(RETRY_PAUSE).await;
        }
        sleep(TICK).await;
    }
}

async fn take_step(
    context: &SiteContext,
    config: &SiteConfig,
    may_have_files: &mut bool,
) -> anyhow::Result<()> {
    let _turn = context.site.restoring.lock().await;
    if context.is_standby_site() && interrupted_exchange(context).await?.is_some() {
        publish(context, &StagedCopy::Exchanging);
        return Ok(());
    }
    if !is_promotion_pending(context) {
        if *may_have_files {
            discard(context).await?;
            *may_have_files = false;
        }
        return Ok(());
    }
    let mut duties = context.site.duties.subscribe();
    let is_due = is_ordered(&duties.borrow()) && context.site.facts.borrow().staged == StagedCopy::Incomplete;
    let Some((chosen, present)) = is_due.then(|| plan(context)).flatten() else { return Ok(()) };
    *may_have_files = true;
    tokio::select! {
        staged = stage(context, config, &chosen, &present) => publish(context, &staged?),
        _ = duties.wait_for(|it| !is_ordered(it)) => {}
    }
    Ok(())
}

fn plan(context: &SiteContext) -> Option<(ChosenBackup, CopyEnd)> {
    let facts = context.site.facts.borrow();
    choose_backup(context, &facts).zip(copy_end(context, &facts))
}

async fn stage(
    context: &SiteContext,
    config: &SiteConfig,
    chosen: &ChosenBackup,
    present: &CopyEnd,
) -> anyhow::Result<StagedCopy> {
    let layout = &context.server.layout;
    let backup = &chosen.backup;
    let needed = backup.info.info.size + backup.end.lsn.0.saturating_sub(backup.begin.0) + RESERVE_BYTES;
    let room = free_bytes(layout.volume()).await? + measure(layout.staged_data()).await?;
    if room < needed {
        tracing::warn!(needed, room, "the volume has no room for a backup beside the data");
        discard(context).await?;
        return Ok(StagedCopy::NoRoom);
    }
    remove_marker(layout).await?;
    tracing::info!(
        backup = backup.info.label,
        repository = chosen.store,
        "restoring a backup beside the data"
    );
    let progress = &context.site.staging_progress;
    progress.forget();
    let into = layout.staged_data();
    let download =
        Download { context, stores: &config.stores, chosen, into, progress, must_pass: Some(present) };
    match download.run().await {
        Ok(()) => Ok(StagedCopy::Ready { source: Box::new(chosen.source.clone()), passes: present.clone() }),
        Err(error) if error.is::<NoRoom>() => {
            tracing::warn!(%error, "the backup beside the data is given up");
            discard(context).await?;
            Ok(StagedCopy::NoRoom)
        }
        Err(error) => Err(error),
    }
}

/// Replaces the data directory by the staged copy.
pub(crate) async fn install(context: &SiteContext) -> anyhow::Result<()> {
    let _turn = context.site.restoring.lock().await;
    if let Some(source) = interrupted_exchange(context).await? {
        return complete_exchange(context, source).await;
    }
    let record = context.record.read_now().await.context("the record cannot be read")?;
    let staged = context.site.facts.borrow().staged.clone();
    // If a check fails, the next staging reuses the files.
    publish(context, &StagedCopy::Incomplete);
    let StagedCopy::Ready { source, passes } = staged else { anyhow::bail!("no copy is staged") };
    ensure!(
        record.is_standby_site() && context.promise.get().promotion_source(&record) == Some(&*source),
        "the active site has changed meanwhile"
    );
    let _wal = context.wal_lock.lock().await;
    let present = copy_end(context, &context.site.facts.borrow());
    ensure!(present == Some(passes), "the present copy has received WAL meanwhile");

    stop_postgres(context, StopMode::Immediate).await?;
    let file = marker(&context.server.layout);
    let notice = serde_json::to_vec(&source)?;
    off_thread::write(file, notice).await?;
    context.promise.update(|promise| promise.rewinding = true).await?;
    complete_exchange(context, *source).await
}

/// The start notice of the new copy, if an exchange has begun and not ended.
pub(super) async fn interrupted_exchange(member: &Member) -> anyhow::Result<Option<StartNotice>> {
    let file = marker(&member.server.layout);
    if !member.promise.get().rewinding || !tokio::fs::try_exists(&file).await? {
        return Ok(None);
    }
    Ok(Some(serde_json::from_slice(&tokio::fs::read(file).await?)?))
}

pub(super) async fn complete_exchange(context: &SiteContext, source: StartNotice) -> anyhow::Result<()> {
    let layout = &context.server.layout;
    let staged = layout.staged_data();
    if tokio::fs::try_exists(&staged).await? {
        remove_replaced(layout).await?;
        let data = layout.data();
        off_thread::rename(staged, data).await?;
    }
    adopt_copy(context, source).await?;
    tracing::info!("replaced the data by the backup that was restored beside it");
    discard(context).await
}

/// The marker goes first, because without the staged directory it says that the data directory is the new
/// one.
pub(super) async fn discard(context: &SiteContext) -> anyhow::Result<()> {
    publish(context, &StagedCopy::Incomplete);
    remove_marker(&context.server.layout).await?;
    let staged = context.server.layout.staged_data();
    off_thread::remove_tree(staged).await?;
    Ok(())
}

async fn remove_marker(layout: &Layout) -> anyhow::Result<()> {
    let file = marker(layout);
    off_thread::remove(file).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{assert_kept, on_volumes, text};

    #[test]
    fn released_markers_of_an_exchange_are_read() {
        for sample in on_volumes(|volume| marker(&Layout::new(volume))) {
            assert_kept::<StartNotice>(&sample, &text(&sample));
        }
    }
}
