//! Clones a member from a backup and the archived WAL instead of from the leader.
//!
//! Such a clone puts no load on the leader, copies files in parallel, and works even if the leader's files
//! are unreadable. The agent fetches the WAL that makes the backup consistent before PostgreSQL starts, because
//! standbys have no `restore_command` (P17). The result is a lagging standby, which then catches up (`catch_up.rs`).
//!
//! A `restore_command` would need less space. But WAL could then arrive after a seal, and a slow store would
//! delay a promotion.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use backup::{BackupInfo, Info, PgBackRest};
use ha::{Lsn, MemberId, Record, Timeline, Upstream};
use postgres::command::controldata;
use postgres::files::off_thread;
use postgres::files::volume::VolumeSpace;
use postgres::wal::timeline_history::{self, History};
use postgres::wal::{SegmentSize, fed_files};

use super::archived_history;
use super::clone::COPY_CONTROL_FILE_TIMEOUT;
use crate::backups::directory_name::directory_of;
use crate::backups::reading::backup_files::{BackupCopy, measure};
use crate::backups::reading::read_ahead::ReadAhead;
use crate::backups::{is_abandoned, open};
use crate::member::Member;

/// This timeout is short, so that an unresponsive repository does not delay cloning from the leader.
const REPOSITORY_TIMEOUT: Duration = Duration::from_secs(10);
/// Each attempt keeps the files of the one before, whereas a copy of the leader begins with nothing.
const COPY_ATTEMPTS: u32 = 3;
/// Replaying one byte of WAL is assumed to take as long as copying this many bytes of the database.
const REPLAY_COST: u64 = 4;
/// Up to this much WAL always counts as little to replay, whatever the size of the database.
const NEGLIGIBLE_WAL_BYTES: u64 = 256 << 20;

/// A backup from which this member can be cloned.
pub(super) struct CloneSource {
    repository: PgBackRest,
    backup: BackupInfo,
    /// The history of the leader's timeline.
    history: History,
    /// Whether to try the backup before the leader. True for a large database with little WAL to replay.
    is_preferred: bool,
}

/// Returns the newest intact backup of the first suitable repository. The repository's archive must have no
/// gap, and the backup and its WAL must fit on the volume, where `reused` bytes of an old copy count as free.
pub(super) async fn find_source(
    member: &Member,
    record: &Record,
    from: &Upstream,
    reused: u64,
) -> Option<CloneSource> {
    if is_in_electorate(record, &member.id()) {
        return None;
    }
    let settings = member.settings().ok()?;
    let wanted = settings.backup.as_ref()?;
    let (written, gaps) = (leader_position(member, from)?, member.backups.archiving.gaps().clone());
    let reused = reused + measure(member.server.layout.unfinished_data()).await.ok()?;
    let free = VolumeSpace::measure(&member.server.layout).await.ok()?.free;
    let room = (free + reused).min(settings.storage_bytes.unwrap_or(u64::MAX));
    let directory = directory_of(&settings, record).to_string();
    for repository in wanted.written() {
        if gaps.contains_key(&repository.name) {
            continue;
        }
        let read = async {
            let repository = open(&member.backups, repository, Some(&directory), "clone").await.ok()?;
            let info = repository.info().await.ok()?;
            let backup = info.backup.iter().rfind(|it| it.error != Some(true))?.clone();
            let history = read_history(&repository, &info, record).await.inspect_err(|error| {
                tracing::warn!(error = format!("{error:#}"), "cannot clone from a backup");
            });
            Some((repository, backup, history.ok()?))
        };
        let Ok(Some((repository, backup, history))) = tokio::time::timeout(REPOSITORY_TIMEOUT, read).await
        else {
            continue;
        };
        let (start, stop) = (backup.lsn.start.parse::<Lsn>().ok()?, backup.lsn.stop.parse::<Lsn>().ok()?);
        let (size, wal) = (backup.info.size, written.0.saturating_sub(start.0));
        // The backup's own WAL counts twice: once for its files, and once for the data that its replay may add.
        if size + 2 * stop.0.saturating_sub(start.0) <= room {
            let is_preferred = size >= wanted.clone_from_size().as_bytes()
                && wal <= NEGLIGIBLE_WAL_BYTES.max(size / REPLAY_COST);
            return Some(CloneSource { repository, backup, history, is_preferred });
        }
    }
    None
}

async fn read_history(repository: &PgBackRest, info: &Info, record: &Record) -> anyhow::Result<History> {
    if record.timeline == Timeline(1) {
        return Ok(History::first());
    }
    let text = repository.read_archived(info, &timeline_history::file_name(record.timeline)).await?;
    archived_history::parse_own(record, &text)
}

/// Such a member must not restore a backup. Elections assume that it still has all WAL that it acknowledged, but
/// the archive may lack the newest WAL (I4).
pub(super) fn is_in_electorate(record: &Record, me: &MemberId) -> bool {
    record.electorates.iter().any(|electorate| electorate.leader == *me || electorate.members.contains(me))
}

pub(super) fn leader_position(member: &Member, leader: &Upstream) -> Option<Lsn> {
    member.channel.heard().get(&leader.member.name)?.announcement.flushed
}

impl CloneSource {
    /// A preferred backup is tried before the leader, but only once until the member streams. If a member that
    /// was cloned from the backup needs another clone before that, it could not catch up from there.
    pub(super) fn comes_first(&self, member: &Member) -> bool {
        self.is_preferred && !member.memory.clones.has_tried_backup()
    }

    /// Returns whether the copy succeeded. An incomplete copy is removed to free its space.
    pub(super) async fn try_fetch(&self, member: &Member, record: &Record) -> anyhow::Result<bool> {
        member.memory.clones.note_backup();
        let Err(error) = Box::pin(self.fetch(member, record)).await else { return Ok(true) };
        tracing::warn!(error = format!("{error:#}"), "cannot clone from a backup");
        let data = member.server.layout.unfinished_data();
        off_thread::remove_tree(data).await?;
        Ok(false)
    }

    /// Copies the backup and its WAL.
    async fn fetch(&self, member: &Member, record: &Record) -> anyhow::Result<()> {
        ensure!(record.timeline == self.history.timeline, "the leader's timeline has changed");
        let data = member.server.layout.unfinished_data();
        let progress = &member.act_progress;
        let copy = BackupCopy::begin(data.clone(), &self.backup, "cloning from a backup", progress).await?;
        let mut failures = 0;
        while let Err(error) = copy.run(&self.repository, record.timeline.0, None).await {
            failures += 1;
            if failures == COPY_ATTEMPTS {
                return Err(error);
            }
            tracing::warn!(error = format!("{error:#}"), "copying the backup has failed, and goes on");
        }
        let size =
            controldata::read(&member.server.binaries()?, &data, COPY_CONTROL_FILE_TIMEOUT).await?.segment;
        let end = self.fetch_wal(member, size).await?;
        off_thread::remove(data.join("recovery.signal")).await?;
        off_thread::sync_file_system(data).await?;
        tracing::info!(backup = self.backup.label, %end, "cloned from a backup");
        Ok(())
    }

    /// Fetches the WAL from the start of the backup to its end. Returns the end of the fetched WAL.
    async fn fetch_wal(&self, member: &Member, size: SegmentSize) -> anyhow::Result<Lsn> {
        let data = member.server.layout.unfinished_data();
        let stop: Lsn = self.backup.lsn.stop.parse()?;
        let first = self.backup.archive.start.as_deref().and_then(|name| size.parse_file_name(name));
        let (_, first) = first.context("the backup does not name its first WAL segment")?;
        let history = &self.history;
        ensure!(!is_abandoned(&self.backup, history, size), "the backup is not part of the leader's history");
        // The archive may lack the files of skipped timelines, at which PostgreSQL's search would stop (B2).
        let (wal, all) = (data.join("pg_wal"), history.clone());
        off_thread::run(move || fed_files::write_histories(&wal, &all)).await?;
        let begin = first * size.bytes();
        let mut end = Lsn(begin);
        let mut reader = ReadAhead::new(&self.repository, &data, size).await?;
        while end < stop {
            let file = history.segment_name(size.segment(end), size);
            ensure!(reader.fetch(&file, &data.join("pg_wal").join(&file)).await?, "the archive lacks {file}");
            end.0 += size.bytes();
            member.act_progress.note("fetching WAL from the archive", end.0 - begin, Some(stop.0 - begin));
        }
        reader.close().await;
        Ok(end)
    }
}
