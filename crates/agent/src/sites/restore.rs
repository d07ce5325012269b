//! Gives a member of a standby site its copy, from a backup of the active site.

pub(super) mod choice;
mod download;
pub(super) mod staging;

use std::time::Duration;

use anyhow::{Context as _, ensure};
use ha::site::{Feed, StartNotice};
use ha::{Bootstrap, Lsn, Position, Record, StopMode};
use postgres::Layout;
use postgres::command::{basebackup::install_clone, rewind};
use postgres::files::off_thread;

use super::{SiteConfig, SiteContext, SiteFacts};
use crate::acts::repair::clone::remove_unfinished;
use crate::acts::stop::stop_postgres;
use crate::backups::major_upgrade::forget_old_archive;
use crate::clock;
use crate::member::Member;
use choice::{BackupChoice, ChosenBackup, CopyEnd};
use download::Download;

/// How long a restore waits for the other stores, because the first to answer may have only an old backup.
const ANSWER_PATIENCE: Duration = Duration::from_secs(5);

/// `None` without a whole copy, and until its end has been measured.
pub(super) fn copy_end(member: &Member, facts: &SiteFacts) -> Option<CopyEnd> {
    let promise = member.promise.get();
    let tenure = promise.tenure().filter(|_| promise.has_whole_copy())?.clone();
    let size = *member.server.known_segment_size.get()?;
    let measured = member.server.facts.get().end;
    if let Some(end) = measured.filter(|_| promise.damaged_wal_end.is_some()) {
        // What was fed beyond a damaged record on this volume cannot be replayed.
        return Some(CopyEnd { tenure, end, size });
    }
    if let Some(fed) = facts.fed.as_ref().filter(|it| it.tenure == tenure) {
        return Some(CopyEnd { tenure, end: fed.end, size });
    }
    let mut end = measured?;
    if promise.last_record.is_some_and(|it| promise.sealed_below > it.epoch) {
        // This agent has restarted since the seal. The copy was fed whole segments before that.
        end = Position { lsn: Lsn(end.lsn.0.next_multiple_of(size.bytes())), ..end };
    }
    Some(CopyEnd { tenure, end, size })
}

/// Returns false if the copy gets no WAL of `source` even if its end fits. Then any backup may lead further.
pub(super) fn may_be_fed(member: &Member, source: &StartNotice) -> bool {
    let promise = member.promise.get();
    // After the partner's upgrade, only the tenure that was upgraded is still fed.
    let is_upgraded = member.protocol.last_known_record().is_some_and(|it| it.start_notice() != Some(source));
    (!is_upgraded || promise.fed_tenure().is_some()) && !promise.is_stranded_by_damage(source)
}

/// The backup that a restore would take now. A member without a copy has nothing to lose, and never gives up.
fn choose_backup(member: &Member, facts: &SiteFacts) -> Option<ChosenBackup> {
    let surveys = facts.surveys.as_ref()?;
    // Any backup replaces a copy that is merely damaged.
    let is_stuck = facts.feed == Feed::Lost || surveys.question.requested_at.is_some();
    let stuck = copy_end(member, facts).filter(|_| is_stuck && may_be_fed(member, &surveys.question.source));
    let choice = BackupChoice { surveys, failed: &facts.failed_backups, stuck: stuck.as_ref() };
    if member.promise.get().has_whole_copy() { choice.promising(clock::now()) } else { choice.best() }
}

/// Whether a store has a backup from which this member could follow the record's tenure.
pub(super) fn has_backup(member: &Member, facts: &SiteFacts, record: &Record) -> bool {
    let mut surveys = facts.surveys.iter().flat_map(|it| it.stores.values());
    surveys.all(|it| it.contents.is_some() || clock::now().since(it.heard_at) >= ANSWER_PATIENCE)
        && choose_backup(member, facts).is_some_and(|it| record.start_notice() == Some(&it.source))
}

/// Restores over the data directory, which saves the download of unchanged files, but gives up the copy.
pub(super) async fn restore_copy(context: &SiteContext, start: StartNotice) -> anyhow::Result<()> {
    let chosen = choose_backup(context, &context.site.facts.borrow()).filter(|it| it.source == start);
    let _turn = context.site.restoring.lock().await;
    if let Some(source) = staging::interrupted_exchange(context).await? {
        return staging::complete_exchange(context, source).await;
    }
    let chosen = chosen.context("no repository lists a suitable backup now")?;
    let config = SiteConfig::of(&context.cluster_config.get()).context("spec.site is gone")?;
    let layout = &context.server.layout;
    staging::discard(context).await?;
    let record = context.record.read_now().await.context("the record cannot be read")?;
    ensure!(
        record.is_standby_site() && record.start_notice() == Some(&start),
        "the active site has changed meanwhile"
    );

    stop_postgres(context, StopMode::Immediate).await?;
    context.promise.update(|promise| promise.rewinding = promise.bootstrap == Bootstrap::Member).await?;
    make_data_unfinished(layout).await?;
    let download = Download {
        context,
        stores: &config.stores,
        chosen: &chosen,
        into: layout.unfinished_data(),
        progress: &context.act_progress,
        must_pass: None,
    };
    download.run().await?;
    install_clone(layout).await?;
    adopt_copy(context, start).await?;
    tracing::info!(backup = chosen.backup.info.label, "restored a backup of the active site");
    Ok(())
}

async fn make_data_unfinished(layout: &Layout) -> anyhow::Result<()> {
    let data = layout.data();
    if tokio::fs::try_exists(&data).await? {
        remove_unfinished(layout).await?;
        let unfinished = layout.unfinished_data();
        off_thread::rename(data, unfinished).await?;
    }
    rewind::marker(layout).delete().await?;
    Ok(())
}

/// Notes that the data directory is a new copy, which follows the tenure of `start`.
async fn adopt_copy(context: &SiteContext, start: StartNotice) -> anyhow::Result<()> {
    context.server.faults.wal.forget();
    context.site.update(|facts| {
        facts.fed = None;
        facts.replayed_until = None;
    });
    forget_old_archive(&context.backups.archiving).await?;
    let note = move |promise: &mut ha::Promise| {
        promise.bootstrap = Bootstrap::Member;
        promise.system_identifier = Some(start.system_identifier);
        promise.planted.clear();
        promise.forget_copy();
        promise.join(start);
    };
    context.promise.update(note).await?;
    Ok(())
}
