//! Reads a directory of diverged WAL, to tell whether it holds a transaction that somebody may miss.

use std::ops::ControlFlow;
use std::time::Duration;

use ha::{Lsn, Position};
use jiff::Timestamp;

use super::{KeptContents, KeptDirectory, Manifest, tail};
use crate::command::waldump::{WalReadError, WalReader, WalRecord};
use crate::files::binaries::Binaries;
use crate::files::durable::{self, DurableError};
use crate::replication::spool::search::commit_time;
use crate::wal::SegmentSize;

/// A fixed time is enough, because a directory holds at most [`super::LIMIT`].
const READ_TIMEOUT: Duration = Duration::from_secs(300);

/// Why a directory may hold more than was counted.
#[derive(Debug, thiserror::Error)]
pub enum Doubt {
    #[error(
        "it is the WAL of a data directory that a clone has replaced, and where it diverged is not known"
    )]
    Replaced,
    #[error("its list of files cannot be read: {0}")]
    NoManifest(String),
    #[error("where it diverged is not known")]
    NoFork,
    #[error("there was no room for {0} of its files")]
    LeftOut(usize),
    #[error("its files are not consecutive segments of one timeline")]
    NotConsecutive,
    #[error("the record at {0} cannot be read")]
    Unreadable(Lsn),
    #[error(transparent)]
    Program(#[from] WalReadError),
    #[error(transparent)]
    File(#[from] DurableError),
}

/// What the WAL holds after the fork.
#[derive(Debug, Default)]
pub struct Summary {
    pub fork: Option<Position>,
    pub commits: u64,
    /// Records that prepare a transaction or end a prepared one.
    pub two_phase_records: u64,
    pub first_commit: Option<Timestamp>,
    pub last_commit: Option<Timestamp>,
    /// `None` if the WAL was read whole. Otherwise the counts are lower bounds.
    pub doubt: Option<Doubt>,
}

impl Summary {
    pub async fn of(binaries: &Binaries, kept: &KeptDirectory) -> Self {
        let mut summary = Self::default();
        summary.doubt = match &kept.contents {
            KeptContents::Log(manifest) => summary.read_records(binaries, kept, manifest).await.err(),
            KeptContents::Replaced => Some(Doubt::Replaced),
            KeptContents::Unknown { why } => Some(Doubt::NoManifest(why.clone())),
        };
        summary
    }

    pub fn is_harmless(&self) -> bool {
        self.doubt.is_none() && self.commits == 0 && self.two_phase_records == 0
    }

    async fn read_records(
        &mut self,
        binaries: &Binaries,
        kept: &KeptDirectory,
        manifest: &Manifest,
    ) -> Result<(), Doubt> {
        self.fork = manifest.fork;
        let fork = manifest.fork.ok_or(Doubt::NoFork)?;
        let all = manifest.files.iter().chain(&manifest.left_out);
        let segments: Vec<_> = all.filter(|file| !file.name.ends_with(".history")).collect();
        let size =
            segments.first().and_then(|file| SegmentSize::new(file.bytes)).ok_or(Doubt::NotConsecutive)?;

        let (mut last, mut next, mut has_hole) = (None, size.record_start(fork.lsn), false);
        let visit = |record: WalRecord| {
            // `pg_waldump` skips ahead to its first record, and the reader skips lines that it cannot parse.
            // Only crash recovery leaves a hole by design, where a record was never finished.
            has_hole = record.start != next
                && (record.manager.as_str(), kind(&record)) != ("XLOG", "OVERWRITE_CONTRECORD");
            if has_hole {
                return ControlFlow::Break(());
            }
            (last, next) = (Some(record.start), size.record_start(record.end));
            self.count(&record);
            ControlFlow::Continue(())
        };
        let reader = WalReader::in_directory(binaries, kept.path.clone(), size);
        reader.each_record(fork.timeline, fork.lsn, None, READ_TIMEOUT, visit).await?;

        if !manifest.is_complete() {
            return Err(Doubt::LeftOut(manifest.left_out.len()));
        }
        let mut end = size.start(fork.lsn);
        for file in segments {
            if file.name != size.file_name(fork.timeline, end) {
                return Err(Doubt::NotConsecutive);
            }
            end.0 += size.bytes();
        }
        let last = last.filter(|_| !has_hole).ok_or(Doubt::Unreadable(next))?;
        let tail = tail::Tail {
            directory: kept.path.clone(),
            timeline: fork.timeline,
            size,
            last,
            start: next,
            end,
        };
        let is_damaged = durable::run_off_thread(&kept.path, move || tail.is_damaged()).await?;
        if is_damaged { Err(Doubt::Unreadable(next)) } else { Ok(()) }
    }

    fn count(&mut self, record: &WalRecord) {
        if record.manager != "Transaction" {
            return;
        }
        match kind(record) {
            "ABORT" | "ASSIGNMENT" | "INVALIDATION" => {}
            "PREPARE" | "COMMIT_PREPARED" | "ABORT_PREPARED" => self.two_phase_records += 1,
            // A kind that a later PostgreSQL adds counts as a commit, so that it is kept.
            _ => self.commits += 1,
        }
        if let Some(time) = commit_time(record).filter(|time| *time != Timestamp::MAX) {
            self.first_commit = Some(self.first_commit.map_or(time, |first| first.min(time)));
            self.last_commit = self.last_commit.max(Some(time));
        }
    }
}

fn kind(record: &WalRecord) -> &str {
    record.description.split([' ', ';']).next().unwrap_or_default()
}
