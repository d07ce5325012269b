//! Clones the leader's data onto an empty volume, or replaces a data directory that cannot follow the leader.
//!
//! A new copy is installed only if it is complete and has the record's system identifier. If the volume has
//! room, the old directory stays until then. So if the leader is lost during the clone, this member can still
//! start from the old directory. WAL that the leader may lack is set aside, never removed (§4 step 10).

use std::time::Duration;

use anyhow::ensure;
use ha::{Boot, Bootstrap, MemberId, Promise, Record, Upstream};
use postgres::command::basebackup::{
    CloneError, SourceCheckpoint, fetch_clone, finish_interrupted_removal, install_clone,
    keep_tables_for_restore, remove_replaced, remove_replaced_tables, set_data_aside,
};
use postgres::command::controldata;
use postgres::files::off_thread;
use postgres::files::volume::{VolumeSpace, VolumeUsage};
use postgres::wal::archiver;

use super::clone_from_backup::{CloneSource, find_source, is_in_electorate, leader_position};
use crate::acts::record_checks::{ensure_may_be_copied, ensure_still_leads};
use crate::backups::reading::backup_files::measure;
use crate::delayed;
use crate::major_upgrade::continuity;
use crate::member::context::Context;
use crate::member::futile_clones::{Circumstances, Futile};

/// A clone fails after this long without progress. There is no total limit, because a clone may take a day.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// Timeout for reading a new copy's control file. It is long because the disk may still be flushing the copy,
/// and a timeout would discard the copy.
pub(crate) const COPY_CONTROL_FILE_TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) async fn clone_to_empty_volume(context: &Context, from: &Upstream) -> anyhow::Result<()> {
    ensure!(context.server.postmaster.current_state().is_gone(), "PostgreSQL still runs");
    let record = ensure_still_leads(context, &from.member, from.epoch).await?;
    let empty = match context.promise.get().bootstrap {
        Bootstrap::Empty => true,
        // This member began to initialize the cluster, but may have stopped before it created a directory.
        Bootstrap::Unrecorded => !context.server.layout.finds_data().await,
        Bootstrap::Member => false,
    };
    ensure!(empty, "this volume is not empty");
    // Remove any leftover data directory. Nothing is lost: if this volume held a complete copy of the
    // database, `bootstrap` would say so, and the check above would have failed.
    remove_replaced(&context.server.layout).await?;
    delayed::discard_spool(context).await?;
    let source = Box::pin(find_source(context, &record, from, 0)).await;
    fetch_copy(context, &record, from, source.as_ref()).await?;
    let identifier = check_system_identifier(context, &record).await?;
    install_copy(context, &record, identifier).await
}

/// Replaces the data directory. `diverged` means that the old directory may hold WAL that the leader lacks.
pub(crate) async fn replace_by_clone(
    context: &Context,
    from: &Upstream,
    diverged: bool,
) -> anyhow::Result<()> {
    ensure!(context.server.postmaster.current_state().is_gone(), "PostgreSQL still runs");
    let mut record = ensure_replaceable(context, from).await?;
    finish_interrupted_removal(&context.server.layout).await?;
    let mut has_room = may_fit_second_copy(&context.server.layout).await?;
    let old_tables = measure(context.server.layout.data().join("base")).await?;
    let source = Box::pin(find_source(context, &record, from, old_tables)).await;
    if source.as_ref().is_some_and(|source| source.comes_first(context)) {
        // The search may have taken a while, and a member that an electorate names must keep its log.
        record = ensure_replaceable(context, from).await?;
        ensure!(!is_in_electorate(&record, &context.member()), "commits depend on this copy again");
        mark_unusable(context).await?;
        keep_tables_for_restore(&context.server.layout).await?;
        has_room = false;
    }
    if !has_room {
        if source.is_none()
            && let Err(futile @ Futile::TooSlow) = ensure_promising(context, from).await?
        {
            return Err(futile.into());
        }
        remove_before_clone(context, &record, diverged).await?;
    }
    match fetch_copy(context, &record, from, source.as_ref()).await {
        Err(error) if has_room && (lacks_space(&error) || lacked_space_before(&error)) => {
            tracing::info!(%error, "the volume has no room for two copies: the older one is removed first");
            // The attempt may have taken hours, and the leader may have been lost meanwhile.
            record = ensure_replaceable(context, from).await?;
            remove_before_clone(context, &record, diverged).await?;
            fetch_copy(context, &record, from, source.as_ref()).await?;
        }
        other => other?,
    }
    let identifier = check_system_identifier(context, &record).await?;
    remove_present_directory(context, diverged).await?;
    install_copy(context, &record, identifier).await
}

/// Replaces a copy with damaged pages. All its other pages are good, so it stays unless the clone succeeds.
pub(crate) async fn replace_damaged(context: &Context, from: &Upstream) -> anyhow::Result<()> {
    ensure!(context.server.postmaster.current_state().is_gone(), "PostgreSQL still runs");
    let record = ensure_replaceable(context, from).await?;
    finish_interrupted_removal(&context.server.layout).await?;
    if let Err(error) = copy_leader(context, from).await {
        remove_unfinished(&context.server.layout).await?;
        let note =
            |promise: &mut Promise| promise.page_damage.iter_mut().for_each(|it| it.clone_failed = true);
        context.promise.update(note).await?;
        return Err(error);
    }
    let identifier = check_system_identifier(context, &record).await?;
    remove_present_directory(context, false).await?;
    install_copy(context, &record, identifier).await
}

pub(crate) async fn remove_unfinished(layout: &postgres::Layout) -> anyhow::Result<()> {
    let unfinished = layout.unfinished_data();
    off_thread::remove_tree(unfinished).await?;
    Ok(())
}

/// Reads the record again and checks that the leader's data may replace this member's.
async fn ensure_replaceable(context: &Context, from: &Upstream) -> anyhow::Result<Record> {
    let record = ensure_may_be_copied(context, from).await?;
    ensure!(!record.names(&context.member()), "the record names this member");
    Ok(record)
}

/// Removes the data directory before a new copy exists. Refuses if the directory is usable and this member is
/// in an electorate, because an election during the clone could then lack a quorum (S6).
async fn remove_before_clone(context: &Context, record: &Record, diverged: bool) -> anyhow::Result<()> {
    let (me, promise) = (context.member(), context.promise.get());
    let is_copy = !promise.rewinding && promise.catching_up.is_none();
    ensure!(
        !is_copy || !record.electorates.iter().any(|electorate| electorate.members.contains(&me)),
        "commits depend on this copy, and the volume has no room for a second one: raise {}, or bring \
         back or add another standby, on which commits can depend instead",
        context.config.size_field()
    );
    remove_present_directory(context, diverged).await
}

fn lacks_space(error: &anyhow::Error) -> bool {
    error.downcast_ref().is_some_and(CloneError::lacks_space)
}

fn lacked_space_before(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(Futile::NoRoom { .. }))
}

/// Returns the circumstances in which a copy of the leader would begin now, unless they have been tried in vain.
async fn ensure_promising(
    context: &Context,
    from: &Upstream,
) -> anyhow::Result<Result<Circumstances, Futile>> {
    let now = Circumstances {
        room: VolumeSpace::measure(&context.server.layout).await?.free,
        generation: context.settings()?.generation,
        written: leader_position(context, from),
        at: crate::clock::now(),
    };
    Ok(context.memory.clones.ensure_promising(now, &context.config.size_field()).map(|()| now))
}

/// The file system may be a node's disk, which others fill too. And if it compresses, the copy needs less than
/// the sizes of its files, but never more than all that is in use.
async fn may_fit_second_copy(layout: &postgres::Layout) -> anyhow::Result<bool> {
    let space = VolumeSpace::measure(layout).await?;
    let in_use = space.size.saturating_sub(space.free);
    // A damaged directory may not be measurable. An attempt then shows whether the copy fits.
    let needed = VolumeUsage::of(layout).await.map_or(0, VolumeUsage::room_for_clone);
    Ok(space.free >= needed.min(in_use))
}

/// After a crash, the member then clones again instead of starting a half-removed directory.
async fn mark_unusable(context: &Context) -> anyhow::Result<()> {
    delayed::ensure_not_held(context)?;
    context.promise.update(|promise| promise.rewinding = true).await.map(drop)
}

/// Removes the data directory, or sets it aside if `diverged`.
async fn remove_present_directory(context: &Context, diverged: bool) -> anyhow::Result<()> {
    mark_unusable(context).await?;
    delayed::discard_spool(context).await?;
    if diverged {
        set_data_aside(&context.server.layout).await?;
        remove_replaced_tables(&context.server.layout).await?;
    } else {
        remove_replaced(&context.server.layout).await?;
    }
    postgres::command::rewind::marker(&context.server.layout).delete().await?;
    Ok(())
}

/// Copies a backup or the leader's data into a temporary directory. If one source fails, tries the other,
/// unless the volume has no room for the leader's data.
async fn fetch_copy(
    context: &Context,
    record: &Record,
    from: &Upstream,
    source: Option<&CloneSource>,
) -> anyhow::Result<()> {
    let Some(source) = source else { return copy_leader(context, from).await };
    if source.comes_first(context) {
        return if source.try_fetch(context, record).await? {
            Ok(())
        } else {
            copy_leader(context, from).await
        };
    }
    let Err(error) = copy_leader(context, from).await else { return Ok(()) };
    tracing::warn!(error = format!("{error:#}"), "cannot clone the leader");
    if !lacks_space(&error) && source.try_fetch(context, record).await? { Ok(()) } else { Err(error) }
}

async fn copy_leader(context: &Context, from: &Upstream) -> anyhow::Result<()> {
    let (binaries, upstream) = (context.server.binaries()?, context.upstream(from)?);
    // An interrupted copy must not count as used space.
    remove_unfinished(&context.server.layout).await?;
    let circumstances = ensure_promising(context, from).await??;
    let incarnation = context.promise.get().incarnation;
    let note = |done, total| context.act_progress.note("cloning", done, total);
    note(0, None);
    let copied = fetch_clone(
        &binaries,
        &context.server.layout,
        &upstream,
        incarnation,
        SourceCheckpoint::Paced,
        STALL_TIMEOUT,
        |progress| {
            note(progress.copied, Some(progress.total));
        },
    );
    let copied = copied.await;
    context.memory.clones.note(circumstances, &copied);
    copied?;
    if context.backups.archiving.is_installed() {
        // `pg_basebackup` marks every received segment as archived, but the archive may still lack some.
        let data = context.server.layout.unfinished_data();
        tokio::task::spawn_blocking(move || archiver::remove_archived_marks(&data)).await??;
    }
    Ok(())
}

async fn check_system_identifier(context: &Context, record: &Record) -> anyhow::Result<u64> {
    let binaries = context.server.binaries()?;
    let control =
        controldata::read(&binaries, &context.server.layout.unfinished_data(), COPY_CONTROL_FILE_TIMEOUT)
            .await?;
    let identifier = control.system_identifier;
    ensure!(
        record.system_identifier.is_none_or(|recorded| recorded == identifier),
        "the clone is of another database, with system identifier {identifier}",
    );
    Ok(identifier)
}

async fn install_copy(context: &Context, record: &Record, identifier: u64) -> anyhow::Result<()> {
    if context.promise.get().system_identifier.is_some_and(|before| before != identifier) {
        continuity::after_switch(context).await?;
    }
    install_clone(&context.server.layout).await?;
    context.server.faults.wal.forget();
    let (me, boot, record) = (context.member(), context.server.postmaster.boot(), record.clone());
    context.promise.update(move |promise| promise_cloned(promise, &record, identifier, &me, boot)).await?;
    Ok(())
}

/// Notes in the promise that this member now has a complete copy of the data of `record`'s leader.
fn promise_cloned(promise: &mut Promise, record: &Record, identifier: u64, me: &MemberId, boot: Boot) {
    promise.bootstrap = Bootstrap::Member;
    promise.system_identifier = Some(identifier);
    promise.last_epoch = promise.last_epoch.max(record.epoch);
    promise.last_timeline = record.timeline;
    // Copying can take hours, so the promise may hold a newer record by now. `keep` retains the newer one.
    promise.keep(record, me, boot);
    promise.planted = Vec::new();
    promise.forget_copy();
    promise.site.copy = record.start_notice().cloned().map(Box::new);
    promise.note_first_tenure();
}

#[cfg(test)]
mod tests {
    use ha::{Epoch, Incarnation, Timeline};

    use super::*;
    use crate::fixtures::{id, record};

    #[test]
    fn a_finished_clone_is_a_member_and_keeps_a_newer_record() {
        let begun_with = Record { timeline: Timeline(2), generation: 6, ..record(1, 4) };
        let newer = Record { generation: begun_with.generation + 1, ..begun_with.clone() };
        let mut promise = Promise::new(Incarnation(0), "cluster");
        promise.last_record = Some(newer.clone());
        (promise.planted, promise.rewinding, promise.catching_up) =
            (vec![Timeline(9)], true, Some(Timeline(1)));
        promise_cloned(&mut promise, &begun_with, 77, &id(0), Boot(0));
        assert_eq!(promise.last_record.as_ref(), Some(&newer), "an older write of the same epoch");
        assert_eq!((promise.last_epoch, promise.last_timeline), (Epoch(4), Timeline(2)));
        assert_eq!((promise.bootstrap, promise.system_identifier), (Bootstrap::Member, Some(77)));
        assert!(promise.planted.is_empty() && !promise.rewinding && promise.catching_up.is_none());
        let later = record(2, 5);
        promise_cloned(&mut promise, &later, 77, &id(0), Boot(0));
        assert_eq!((promise.last_epoch, promise.last_record.as_ref()), (Epoch(5), Some(&later)));
    }
}
