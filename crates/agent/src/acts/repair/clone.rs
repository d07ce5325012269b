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
use crate::delayed::{self, ShadowContext};
use crate::major_upgrade::continuity;
use crate::member::Member;
use crate::member::futile_clones::{Circumstances, Futile};

/// A clone fails after this long without progress. There is no total limit, because a clone may take a day.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// Timeout for reading a new copy's control file. It is long because the disk may still be flushing the copy,
/// and a timeout would discard the copy.
pub(crate) const COPY_CONTROL_FILE_TIMEOUT: Duration = Duration::from_secs(600);
/// The pauses between the attempts of a copy that fails within [`REFUSED_WITHIN`].
const REFUSAL_PAUSES: [Duration; 3] =
    [Duration::from_millis(100), Duration::from_millis(200), Duration::from_millis(400)];
const REFUSED_WITHIN: Duration = Duration::from_secs(2);

pub(crate) async fn clone_to_empty_volume(
    member: &Member,
    shadow: &ShadowContext,
    from: &Upstream,
) -> anyhow::Result<()> {
    ensure!(member.server.postmaster.current_state().is_gone(), "PostgreSQL still runs");
    let record = ensure_still_leads(member, &from.member, from.epoch).await?;
    let empty = match member.promise.get().bootstrap {
        Bootstrap::Empty => true,
        // This member began to initialize the cluster, but may have stopped before it created a directory.
        Bootstrap::Unrecorded => !member.server.layout.finds_data().await,
        Bootstrap::Member => false,
    };
    ensure!(empty, "this volume is not empty");
    // Remove any leftover data directory. Nothing is lost: if this volume held a complete copy of the
    // database, `bootstrap` would say so, and the check above would have failed.
    remove_replaced(&member.server.layout).await?;
    delayed::discard_spool(shadow).await?;
    let source = Box::pin(find_source(member, &record, from, 0)).await;
    fetch_copy(member, &record, from, source.as_ref()).await?;
    let identifier = check_system_identifier(member, &record).await?;
    install_copy(member, &record, identifier).await
}

/// Replaces the data directory. `diverged` means that the old directory may hold WAL that the leader lacks.
pub(crate) async fn replace_by_clone(
    member: &Member,
    shadow: &ShadowContext,
    from: &Upstream,
    diverged: bool,
) -> anyhow::Result<()> {
    ensure!(member.server.postmaster.current_state().is_gone(), "PostgreSQL still runs");
    let mut record = ensure_replaceable(member, from).await?;
    finish_interrupted_removal(&member.server.layout).await?;
    let mut has_room = may_fit_second_copy(&member.server.layout).await?;
    let old_tables = measure(member.server.layout.data().join("base")).await?;
    let source = Box::pin(find_source(member, &record, from, old_tables)).await;
    if source.as_ref().is_some_and(|source| source.comes_first(member)) {
        // The search may have taken a while, and a member that an electorate names must keep its log.
        record = ensure_replaceable(member, from).await?;
        ensure!(!is_in_electorate(&record, &member.id()), "commits depend on this copy again");
        mark_unusable(member, shadow).await?;
        keep_tables_for_restore(&member.server.layout).await?;
        has_room = false;
    }
    if !has_room {
        if source.is_none()
            && let Err(futile @ Futile::TooSlow) = ensure_promising(member, from).await?
        {
            return Err(futile.into());
        }
        remove_before_clone(member, shadow, &record, diverged).await?;
    }
    match fetch_copy(member, &record, from, source.as_ref()).await {
        Err(error) if has_room && (lacks_space(&error) || lacked_space_before(&error)) => {
            tracing::info!(%error, "the volume has no room for two copies: the older one is removed first");
            // The attempt may have taken hours, and the leader may have been lost meanwhile.
            record = ensure_replaceable(member, from).await?;
            remove_before_clone(member, shadow, &record, diverged).await?;
            fetch_copy(member, &record, from, source.as_ref()).await?;
        }
        other => other?,
    }
    let identifier = check_system_identifier(member, &record).await?;
    remove_present_directory(member, shadow, diverged).await?;
    install_copy(member, &record, identifier).await
}

/// Replaces a copy with damaged pages. All its other pages are good, so it stays unless the clone succeeds.
pub(crate) async fn replace_damaged(
    member: &Member,
    shadow: &ShadowContext,
    from: &Upstream,
) -> anyhow::Result<()> {
    ensure!(member.server.postmaster.current_state().is_gone(), "PostgreSQL still runs");
    let record = ensure_replaceable(member, from).await?;
    finish_interrupted_removal(&member.server.layout).await?;
    if let Err(error) = copy_leader(member, from).await {
        remove_unfinished(&member.server.layout).await?;
        let note =
            |promise: &mut Promise| promise.page_damage.iter_mut().for_each(|it| it.clone_failed = true);
        member.promise.update(note).await?;
        return Err(error);
    }
    let identifier = check_system_identifier(member, &record).await?;
    remove_present_directory(member, shadow, false).await?;
    install_copy(member, &record, identifier).await
}

pub(crate) async fn remove_unfinished(layout: &postgres::Layout) -> anyhow::Result<()> {
    let unfinished = layout.unfinished_data();
    off_thread::remove_tree(unfinished).await?;
    Ok(())
}

/// Reads the record again and checks that the leader's data may replace this member's.
async fn ensure_replaceable(member: &Member, from: &Upstream) -> anyhow::Result<Record> {
    let record = ensure_may_be_copied(member, from).await?;
    ensure!(!record.names(&member.id()), "the record names this member");
    Ok(record)
}

/// Removes the data directory before a new copy exists. Refuses if the directory is usable and this member is
/// in an electorate, because an election during the clone could then lack a quorum (S6).
async fn remove_before_clone(
    member: &Member,
    shadow: &ShadowContext,
    record: &Record,
    diverged: bool,
) -> anyhow::Result<()> {
    let (me, promise) = (member.id(), member.promise.get());
    let is_copy = !promise.rewinding && promise.catching_up.is_none();
    ensure!(
        !is_copy || !record.electorates.iter().any(|electorate| electorate.members.contains(&me)),
        "commits depend on this copy, and the volume has no room for a second one: raise {}, or bring \
         back or add another standby, on which commits can depend instead",
        member.config.size_field()
    );
    remove_present_directory(member, shadow, diverged).await
}

fn lacks_space(error: &anyhow::Error) -> bool {
    error.downcast_ref().is_some_and(CloneError::lacks_space)
}

fn lacked_space_before(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(Futile::NoRoom { .. }))
}

/// Returns the circumstances in which a copy of the leader would begin now, unless they have been tried in vain.
async fn ensure_promising(member: &Member, from: &Upstream) -> anyhow::Result<Result<Circumstances, Futile>> {
    let now = Circumstances {
        room: VolumeSpace::measure(&member.server.layout).await?.free,
        generation: member.settings()?.generation,
        written: leader_position(member, from),
        at: crate::clock::now(),
    };
    Ok(member.memory.clones.ensure_promising(now, &member.config.size_field()).map(|()| now))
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
async fn mark_unusable(member: &Member, shadow: &ShadowContext) -> anyhow::Result<()> {
    delayed::ensure_not_held(shadow)?;
    member.promise.update(|promise| promise.rewinding = true).await.map(drop)
}

/// Removes the data directory, or sets it aside if `diverged`.
async fn remove_present_directory(
    member: &Member,
    shadow: &ShadowContext,
    diverged: bool,
) -> anyhow::Result<()> {
    mark_unusable(member, shadow).await?;
    delayed::discard_spool(shadow).await?;
    if diverged {
        set_data_aside(&member.server.layout).await?;
        remove_replaced_tables(&member.server.layout).await?;
    } else {
        remove_replaced(&member.server.layout).await?;
    }
    postgres::command::rewind::marker(&member.server.layout).delete().await?;
    Ok(())
}

/// Copies a backup or the leader's data into a temporary directory. If one source fails, tries the other,
/// unless the volume has no room for the leader's data.
async fn fetch_copy(
    member: &Member,
    record: &Record,
    from: &Upstream,
    source: Option<&CloneSource>,
) -> anyhow::Result<()> {
    let Some(source) = source else { return copy_leader(member, from).await };
    if source.comes_first(member) {
        return if source.try_fetch(member, record).await? {
            Ok(())
        } else {
            copy_leader(member, from).await
        };
    }
    let Err(error) = copy_leader(member, from).await else { return Ok(()) };
    tracing::warn!(error = format!("{error:#}"), "cannot clone the leader");
    if !lacks_space(&error) && source.try_fetch(member, record).await? { Ok(()) } else { Err(error) }
}

async fn copy_leader(member: &Member, from: &Upstream) -> anyhow::Result<()> {
    repeat_if_refused(|| Box::pin(copy_leader_once(member, from))).await
}

/// The leader creates a new member's role and slot when it first hears that member, which is also when the member
/// begins to clone. So a copy that fails at once is repeated, instead of failing the act.
async fn repeat_if_refused<F>(copy: impl Fn() -> F) -> anyhow::Result<()>
where
    F: Future<Output = anyhow::Result<()>>,
{
    let began = tokio::time::Instant::now();
    let may_be_refusal = |error: &anyhow::Error| {
        matches!(error.downcast_ref(), Some(CloneError::Run(_)))
            && !lacks_space(error)
            && began.elapsed() < REFUSED_WITHIN
    };
    for pause in REFUSAL_PAUSES {
        let outcome = copy().await;
        if !outcome.as_ref().is_err_and(may_be_refusal) {
            return outcome;
        }
        tokio::time::sleep(pause).await;
    }
    copy().await
}

async fn copy_leader_once(member: &Member, from: &Upstream) -> anyhow::Result<()> {
    let (binaries, upstream) = (member.server.binaries()?, member.upstream(from)?);
    // An interrupted copy must not count as used space.
    remove_unfinished(&member.server.layout).await?;
    let circumstances = ensure_promising(member, from).await??;
    let incarnation = member.promise.get().incarnation;
    let note = |done, total| member.act_progress.note("cloning", done, total);
    note(0, None);
    let copied = fetch_clone(
        &binaries,
        &member.server.layout,
        &upstream,
        incarnation,
        SourceCheckpoint::Paced,
        STALL_TIMEOUT,
        |progress| {
            note(progress.copied, Some(progress.total));
        },
    );
    let copied = copied.await;
    member.memory.clones.note(circumstances, &copied);
    copied?;
    if member.backups.archiving.is_installed() {
        // `pg_basebackup` marks every received segment as archived, but the archive may still lack some.
        let data = member.server.layout.unfinished_data();
        tokio::task::spawn_blocking(move || archiver::remove_archived_marks(&data)).await??;
    }
    Ok(())
}

async fn check_system_identifier(member: &Member, record: &Record) -> anyhow::Result<u64> {
    let binaries = member.server.binaries()?;
    let control =
        controldata::read(&binaries, &member.server.layout.unfinished_data(), COPY_CONTROL_FILE_TIMEOUT)
            .await?;
    let identifier = control.system_identifier;
    ensure!(
        record.system_identifier.is_none_or(|recorded| recorded == identifier),
        "the clone is of another database, with system identifier {identifier}",
    );
    Ok(identifier)
}

async fn install_copy(member: &Member, record: &Record, identifier: u64) -> anyhow::Result<()> {
    if member.promise.get().system_identifier.is_some_and(|before| before != identifier) {
        continuity::after_switch(member).await?;
    }
    install_clone(&member.server.layout).await?;
    member.server.faults.wal.forget();
    let (me, boot, record) = (member.id(), member.server.postmaster.boot(), record.clone());
    member.promise.update(move |promise| promise_cloned(promise, &record, identifier, &me, boot)).await?;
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
    use std::cell::Cell;
    use std::process::ExitStatus;

    use ha::{Epoch, Incarnation, Timeline};
    use postgres::command::program::ProgramError;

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

    #[tokio::test(start_paused = true)]
    async fn only_a_copy_that_fails_at_once_is_repeated_and_only_a_few_times() {
        for (failures, takes, stderr, expected) in [
            (1, Duration::ZERO, "", (2, true)),
            (9, Duration::ZERO, "", (4, false)),
            (1, REFUSED_WITHIN, "", (1, false)),
            (1, Duration::ZERO, "No space left on device", (1, false)),
        ] {
            let attempts = Cell::new(0);
            let copy = || async {
                tokio::time::sleep(takes).await;
                if attempts.replace(attempts.get() + 1) >= failures {
                    return anyhow::Ok(());
                }
                let (program, status) = ("pg_basebackup".to_owned(), ExitStatus::default());
                Err(CloneError::Run(ProgramError::Failed { program, status, stderr: stderr.to_owned() })
                    .into())
            };
            let is_copied = repeat_if_refused(copy).await.is_ok();
            assert_eq!((attempts.get(), is_copied), expected, "{failures} {takes:?} {stderr}");
        }
    }
}
