//! Clones a member from a backup and the archived WAL instead of from the leader.
//!
//! Such a clone puts no load on the leader, copies files in parallel, and works even if the leader's files
//! are unreadable. The agent fetches the archived WAL before PostgreSQL starts, because standbys have no
//! `restore_command` (P17). The result looks like the data directory of a lagging standby.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use backup::{BackupInfo, PgBackRest};
use ha::{Lsn, Record, Timeline, Upstream};
use postgres::command::controldata;
use postgres::files::off_thread;
use postgres::files::volume::VolumeSpace;
use postgres::wal::SegmentSize;
use postgres::wal::timeline_history::{self, History};

use super::clone::COPY_CONTROL_FILE_TIMEOUT;
use crate::acts::context::Context;
use crate::backups::directory_name::directory_of;
use crate::backups::reading::backup_files::BackupCopy;
use crate::backups::reading::read_ahead::ReadAhead;
use crate::backups::{is_abandoned, open};

/// This timeout is short, so that an unresponsive repository does not delay cloning from the leader.
const REPOSITORY_TIMEOUT: Duration = Duration::from_secs(10);
/// Replaying one byte of WAL is assumed to take as long as copying this many bytes of the database.
const REPLAY_COST: u64 = 4;
/// Up to this much WAL always counts as little to replay, whatever the size of the database.
const NEGLIGIBLE_WAL_BYTES: u64 = 256 << 20;

/// A backup from which this member can be cloned.
pub(super) struct CloneSource {
    repository: PgBackRest,
    backup: BackupInfo,
    /// Whether to try the backup before the leader. True for a large database with little WAL to replay.
    pub(super) is_preferred: bool,
}

/// Returns the newest intact backup of the first suitable repository. The repository's archive must have no
/// gap, and the backup and its WAL must fit on the volume.
pub(super) async fn find_source(context: &Context, record: &Record, from: &Upstream) -> Option<CloneSource> {
    // A member of an electorate must not clone from a backup. Elections assume that such a member still has
    // all WAL that it acknowledged, but the archive may lack the newest WAL (I4).
    let me = context.member();
    if record.electorates.iter().any(|electorate| electorate.leader == me || electorate.members.contains(&me))
    {
        return None;
    }
    let settings = context.settings().ok()?;
    let wanted = settings.backup.as_ref()?;
    let (written, gaps) = (leader_position(context, from)?, context.backups.archiving.gaps().clone());
    let room = free_bytes(context).await.ok()?.min(settings.storage_bytes.unwrap_or(u64::MAX));
    let directory = directory_of(&settings, record).to_string();
    for repository in wanted.written() {
        if gaps.contains_key(&repository.name) {
            continue;
        }
        let read = async {
            let repository = open(&context.backups, repository, Some(&directory), "clone").await.ok()?;
            let backup =
                repository.info().await.ok()?.backup.into_iter().rfind(|it| it.error != Some(true))?;
            Some((repository, backup))
        };
        let Ok(Some((repository, backup))) = tokio::time::timeout(REPOSITORY_TIMEOUT, read).await else {
            continue;
        };
        let (size, wal) =
            (backup.info.size, written.0.saturating_sub(backup.lsn.start.parse::<Lsn>().ok()?.0));
        // The WAL counts twice: once for its files, and once for the data that its replay may add.
        if size + 2 * wal <= room {
            let is_preferred = size >= wanted.clone_from_size().as_bytes()
                && wal <= NEGLIGIBLE_WAL_BYTES.max(size / REPLAY_COST);
            return Some(CloneSource { repository, backup, is_preferred });
        }
    }
    None
}

fn leader_position(context: &Context, leader: &Upstream) -> Option<Lsn> {
    context.channel.heard().get(&leader.member.name)?.announcement.flushed
}

async fn free_bytes(context: &Context) -> anyhow::Result<u64> {
    Ok(VolumeSpace::measure(&context.server.layout).await?.free)
}

impl CloneSource {
    /// Returns whether the copy succeeded. An incomplete copy is removed to free its space.
    pub(super) async fn try_fetch(
        &self,
        context: &Context,
        record: &Record,
        from: &Upstream,
    ) -> anyhow::Result<bool> {
        let Err(error) = Box::pin(self.fetch(context, record, from)).await else { return Ok(true) };
        tracing::warn!(error = format!("{error:#}"), "cannot clone from a backup");
        let data = context.server.layout.unfinished_data();
        off_thread::remove_tree(data).await?;
        Ok(false)
    }

    /// Copies the backup and the archived WAL. Fails if the leader no longer has the WAL that comes next.
    async fn fetch(&self, context: &Context, record: &Record, from: &Upstream) -> anyhow::Result<()> {
        let data = context.server.layout.unfinished_data();
        let progress = &context.act_progress;
        let copy = BackupCopy::begin(data.clone(), &self.backup, "cloning from a backup", progress).await?;
        copy.run(&self.repository, record.timeline.0, None).await?;
        let size =
            controldata::read(&context.server.binaries()?, &data, COPY_CONTROL_FILE_TIMEOUT).await?.segment;
        let end = self.fetch_wal(context, from, record.timeline, size).await?;
        let begins = context.channel.heard().get(&from.member.name).and_then(|it| it.announcement.wal_begins);
        // The last WAL record may be incomplete, so the standby may have to stream the last segment again.
        let needs = Lsn(end.0.saturating_sub(size.bytes()));
        ensure!(
            end >= self.backup.lsn.stop.parse()? && begins.is_some_and(|begins| begins <= needs),
            "the archive ends at {end}, and the leader no longer has the WAL after that"
        );
        off_thread::remove(data.join("recovery.signal")).await?;
        off_thread::sync_file_system(data).await?;
        tracing::info!(backup = self.backup.label, %end, "cloned from a backup");
        Ok(())
    }

    /// Fetches the WAL from the start of the backup up to the leader's position or the end of the archive.
    /// Returns the end of the fetched WAL.
    async fn fetch_wal(
        &self,
        context: &Context,
        leader: &Upstream,
        timeline: Timeline,
        size: SegmentSize,
    ) -> anyhow::Result<Lsn> {
        let data = context.server.layout.unfinished_data();
        let mut written =
            leader_position(context, leader).context("the leader has not announced its WAL position")?;
        let first = self.backup.archive.start.as_deref().and_then(|name| size.parse_file_name(name));
        let (first_timeline, first) = first.context("the backup does not name its first WAL segment")?;
        // Fetch every history file, because PostgreSQL's search for the newest timeline stops at the first
        // missing file (B2). Timeline 1 has no history file.
        for number in first_timeline.0.max(2)..=timeline.0 {
            let file = timeline_history::file_name(Timeline(number));
            ensure!(self.repository.fetch(&file, &data).await?, "the archive lacks {file}");
        }
        let history = History::read(data.join("pg_wal"), timeline).await?.unwrap_or_else(History::first);
        ensure!(
            !is_abandoned(&self.backup, &history, size),
            "the backup is not part of the leader's history"
        );
        let begin = first * size.bytes();
        let mut end = Lsn(begin);
        let mut reader = ReadAhead::new(&self.repository, &data, size).await?;
        loop {
            let file = history.segment_name(size.segment(end), size);
            // Read the leader's position again, because the leader writes and removes WAL during the fetch.
            // If the fetch ended at an old position, the leader might no longer have the next segment.
            written = leader_position(context, leader).unwrap_or(written);
            if end > written || !reader.fetch(&file, &data.join("pg_wal").join(&file)).await? {
                reader.close().await;
                return Ok(end);
            }
            end.0 += size.bytes();
            ensure!(
                free_bytes(context).await? > end.0 - begin,
                "the volume has no room to replay the WAL since the backup"
            );
            context.act_progress.note("fetching WAL from the archive", end.0 - begin, None);
        }
    }
}
