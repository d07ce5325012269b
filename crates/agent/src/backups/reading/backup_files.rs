//! Copies the files of a backup into a new data directory, and measures the progress.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use backup::{BackupInfo, PgBackRest};
use postgres::command::stall::{Sample, pause_after, run_unless_stalled};
use postgres::files::off_thread;
use tokio::time::Instant;

use crate::configuration::memory_limit::read_container_limits;
use crate::member::act_progress::ActProgress;

const STALL_TIMEOUT: Duration = Duration::from_secs(600);
/// A resumed copy first compares the checksums of the files that exist, at least this many bytes a second.
const MIN_COMPARE_RATE: u64 = 10 << 20;
const MIN_MEASURE_INTERVAL: Duration = Duration::from_secs(1);
const MAX_MEASURE_INTERVAL: Duration = Duration::from_secs(300);

pub(crate) struct BackupCopy<'a> {
    directory: PathBuf,
    backup: &'a BackupInfo,
    /// The name of the work in progress reports.
    what: &'static str,
    progress: &'a ActProgress,
    copied: AtomicU64,
}

impl<'a> BackupCopy<'a> {
    /// Keeps those files of an earlier copy in `directory` that equal the backup's.
    pub(crate) async fn begin(
        directory: PathBuf,
        backup: &'a BackupInfo,
        what: &'static str,
        progress: &'a ActProgress,
    ) -> anyhow::Result<Self> {
        progress.note(what, 0, Some(backup.info.size));
        // pgBackRest recognises a data directory by one of these files.
        let is_usable = off_thread::exists(directory.join("PG_VERSION")).await
            || off_thread::exists(directory.join("backup.manifest")).await;
        if is_usable {
            off_thread::remove(directory.join("postmaster.pid")).await?;
            off_thread::remove_tree(directory.join("pg_wal")).await?;
        } else {
            off_thread::remove_tree(directory.clone()).await?;
            tokio::fs::DirBuilder::new().mode(0o700).create(&directory).await?;
        }
        let copied = AtomicU64::new(measure(directory.clone()).await?);
        Ok(Self { directory, backup, what, progress, copied })
    }

    /// Copies the files that are still missing, and fails if that stalls. May be called again after an error.
    pub(crate) async fn run(
        &self,
        repository: &PgBackRest,
        timeline: u32,
        processes: Option<u16>,
    ) -> anyhow::Result<()> {
        let processes = restore_processes(processes);
        let copied = || self.copied.load(Ordering::Relaxed);
        let patience = STALL_TIMEOUT + Duration::from_secs(copied() / MIN_COMPARE_RATE);
        let copying = repository.restore(&self.backup.label, timeline, &self.directory, processes);
        tokio::select! {
            ended = run_unless_stalled(copying, || Sample { position: Some(copied()), patience }) => {
                Ok(ended.context("copying the backup has stalled")??)
            }
            error = self.keep_measuring() => Err(error),
        }
    }

    /// Measures the directory itself, because the free space of a shared disk also changes for other reasons.
    async fn keep_measuring(&self) -> anyhow::Error {
        loop {
            let began = Instant::now();
            let bytes = match measure(self.directory.clone()).await {
                Ok(bytes) => bytes,
                Err(error) => return error,
            };
            self.copied.store(bytes, Ordering::Relaxed);
            self.progress.note(self.what, bytes, Some(self.backup.info.size));
            tokio::time::sleep(pause_after(began.elapsed(), MIN_MEASURE_INTERVAL..=MAX_MEASURE_INTERVAL))
                .await;
        }
    }
}

/// The user's choice, or what suits the container.
pub(crate) fn restore_processes(chosen: Option<u16>) -> usize {
    // PostgreSQL does not run yet, so the copy may use the whole container.
    const MEMORY_PER_PROCESS: u64 = 128 << 20;
    chosen.map_or_else(|| read_container_limits().processes(MEMORY_PER_PROCESS), usize::from)
}

/// The bytes that the files below `directory` take on the volume.
pub(crate) async fn measure(directory: PathBuf) -> anyhow::Result<u64> {
    Ok(tokio::task::spawn_blocking(move || allocated_bytes(&directory)).await?)
}

/// Counts blocks, because pgBackRest gives each file its final length before it writes the content.
#[allow(clippy::disallowed_methods, reason = "on another thread")]
fn allocated_bytes(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => allocated_bytes(&entry.path()),
        Ok(found) => found.blocks() * 512,
        Err(_) => 0,
    };
    entries.map(size).sum()
}
