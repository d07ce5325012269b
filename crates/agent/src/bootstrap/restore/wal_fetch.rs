//! Answers PostgreSQL's `restore_command` (`crate::cli::restore_command`), which sends one request per file.
//!
//! The answer "missing" ends the recovery. So a request is not answered while the store is away, nor while
//! the original cluster has written the file and not archived it yet.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use backup::PgBackRest;
use ha::Lsn;
use parking_lot::Mutex;
use postgres::wal::SegmentSize;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixListener;
use tokio::time::Instant;

use super::original::OriginalPosition;
use super::plan::RestorePlan;
use crate::backups::reading::read_ahead::ReadAhead;
use crate::backups::reading::source::{Retries, Source};
use crate::backups::wal::transfers::MAX_AT_ONCE;
use crate::cli::archive_command::quote;
use crate::cli::restore_command::{FETCHED, MISSING};
use crate::member::Member;

const PROGRESS: &str = "replaying the archive";
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// If the original reports no problem, a wait for one segment becomes a problem after this time.
const TOLERATED_WAIT: Duration = Duration::from_secs(600);
/// How long the original may take to push a segment that later ones have overtaken. That covers one timeout.
const TOLERATED_HOLE: Duration = Duration::from_secs(240);

pub(super) struct WalFetcher<'a> {
    member: &'a Member,
    source: &'a Source<'a>,
    plan: &'a RestorePlan,
    original: Option<&'a OriginalPosition>,
    size: SegmentSize,
    socket: PathBuf,
    listener: UnixListener,
    is_fetching: AtomicBool,
    unreadable: Mutex<Option<UnreadableFile>>,
    missing: Mutex<Option<String>>,
}

/// A file that the archive has, but cannot deliver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct UnreadableFile {
    pub(super) name: String,
    pub(super) error: String,
}

impl<'a> WalFetcher<'a> {
    #[allow(clippy::disallowed_methods, reason = "the socket is in memory")]
    pub(super) fn listen(
        member: &'a Member,
        source: &'a Source<'a>,
        plan: &'a RestorePlan,
        original: Option<&'a OriginalPosition>,
        size: SegmentSize,
    ) -> anyhow::Result<Self> {
        let socket = member.backups.archiving.directory.join("fetch");
        // An earlier attempt may have left the socket behind.
        let _ = std::fs::remove_file(&socket);
        let listener =
            UnixListener::bind(&socket).with_context(|| format!("listening on {}", socket.display()))?;
        member.act_progress.note(PROGRESS, 0, None);
        let (is_fetching, unreadable, missing) = Default::default();
        Ok(Self { member, source, plan, original, size, socket, listener, is_fetching, unreadable, missing })
    }

    pub(super) fn restore_command(&self) -> anyhow::Result<String> {
        Ok(format!("exec {} fetch --socket {} %f %p", quote(&std::env::current_exe()?), quote(&self.socket)))
    }

    /// Whether PostgreSQL is waiting for a file.
    pub(super) fn is_fetching(&self) -> bool {
        self.is_fetching.load(Ordering::Relaxed)
    }

    pub(super) fn unreadable(&self) -> Option<UnreadableFile> {
        self.unreadable.lock().clone()
    }

    /// The segment that the archive lacked when it was last asked for one that it does not have.
    pub(super) fn missing(&self) -> Option<String> {
        self.missing.lock().clone()
    }

    /// Answers requests until the socket fails.
    pub(super) async fn serve(&self) -> anyhow::Result<std::convert::Infallible> {
        let data = self.member.server.layout.data();
        let mut directory = &self.source.repository;
        let mut reader = self.open_reader(directory, &data).await?;
        loop {
            let mut stream = BufReader::new(self.listener.accept().await?.0);
            let mut request = String::new();
            stream.read_line(&mut request).await?;
            let (file, path) = request.trim_end().split_once(' ').context("restore_command names no file")?;
            let wanted = self.source.directory_of(file);
            // PostgreSQL tries each segment on every timeline, which must not discard what was fetched ahead.
            if !std::ptr::eq(wanted, directory) && !self.plan.is_abandoned(file, self.size) {
                reader.close().await;
                directory = wanted;
                reader = self.open_reader(directory, &data).await?;
            }
            self.is_fetching.store(true, Ordering::Relaxed);
            let is_fetched = self.fetch(&mut reader, file, &data.join(path)).await;
            self.is_fetching.store(false, Ordering::Relaxed);
            stream.write_all(if is_fetched { FETCHED } else { MISSING }.as_bytes()).await?;
        }
    }

    async fn open_reader(&self, directory: &PgBackRest, data: &Path) -> anyhow::Result<ReadAhead> {
        let mut reader = ReadAhead::new(directory, data, self.size).await?;
        reader.expect_end_at(self.plan.last_segment.as_deref());
        Ok(reader)
    }

    async fn fetch(&self, reader: &mut ReadAhead, file: &str, to: &Path) -> bool {
        if self.plan.is_abandoned(file, self.size)
            || self.unreadable().is_some_and(|known| known.name == file)
        {
            return false;
        }
        let fetched = self.fetch_when_archived(reader, file, to).await;
        self.member.act_progress.forget_obstacle();
        match fetched {
            Ok(true) => self.note_progress(file),
            Ok(false) => {
                if self.size.parse_file_name(file).is_some() {
                    *self.missing.lock() = Some(file.to_owned());
                }
                return false;
            }
            Err(error) => {
                let unreadable = UnreadableFile { name: file.to_owned(), error: format!("{error:#}") };
                *self.unreadable.lock() = Some(unreadable);
                return false;
            }
        }
        true
    }

    async fn fetch_when_archived(
        &self,
        reader: &mut ReadAhead,
        file: &str,
        to: &Path,
    ) -> anyhow::Result<bool> {
        let awaited = self.original.and_then(|original| self.plan.awaits(file, original, self.size));
        let mut overtaken_at = None;
        loop {
            if self.fetch_through_outages(reader, file, to).await? {
                return Ok(true);
            }
            let Some((start, original)) = awaited.zip(self.member.settings()?.original.clone()) else {
                return Ok(false);
            };
            let info = self.source.await_info().await.0;
            let last = info.last_segment().and_then(|last| self.size.parse_file_name(last));
            let lead = last.and_then(|(_, last)| last.checked_sub(self.size.segment(start)));
            // If the archive has gone on for too far or too long, the segment is there now or never.
            if lead.is_some_and(|lead| {
                lead >= MAX_AT_ONCE
                    || (!original.stopped
                        && overtaken_at.get_or_insert_with(Instant::now).elapsed() > TOLERATED_HOLE)
            }) {
                return self.fetch_through_outages(reader, file, to).await;
            }
            self.note_wait(&original, start);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn fetch_through_outages(
        &self,
        reader: &mut ReadAhead,
        file: &str,
        to: &Path,
    ) -> anyhow::Result<bool> {
        let mut retries = Retries::default();
        loop {
            match reader.fetch(file, to).await {
                Ok(found) => return Ok(found),
                Err(error) => self.source.prepare_retry(&mut retries, error).await?,
            }
        }
    }

    fn note_wait(&self, original: &api::settings::Original, start: Lsn) {
        let waits = format!("{} has not archived its WAL from {start} on yet", original.name);
        let instead = format!(
            "to restore without that WAL, set bootstrap.restore.target to {}",
            self.plan.advised_target(start)
        );
        let (why, tolerated) = match &original.problem {
            _ if original.stopped => (
                format!(
                    "{waits}, and is stopped, so only its volumes have those writes; start {} with working \
                     backups, and the restore goes on; {instead}",
                    original.name
                ),
                Duration::ZERO,
            ),
            Some(problem) => (
                format!(
                    "{waits}, and the restore goes on once its archiving is corrected; {instead}; {} \
                     reports: {problem}",
                    original.name
                ),
                Duration::ZERO,
            ),
            None => (format!("{waits}; {instead}"), TOLERATED_WAIT),
        };
        self.member.act_progress.note_obstacle(why, tolerated);
    }

    fn note_progress(&self, file: &str) {
        let bytes_until = |name: Option<&str>| {
            let number = |name: Option<&str>| Some(self.size.parse_file_name(name?)?.1);
            let first = number(self.plan.backup.archive.start.as_deref())?;
            Some((number(name)? + 1).saturating_sub(first) * self.size.bytes())
        };
        if let Some(done) = bytes_until(Some(file)) {
            // A target may lie anywhere before the end of the archive.
            let total = bytes_until(self.plan.last_segment.as_deref()).filter(|_| !self.plan.has_target());
            self.member.act_progress.note(PROGRESS, done, total);
        }
    }
}
