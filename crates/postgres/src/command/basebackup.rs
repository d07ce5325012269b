//! Clones a running server with `pg_basebackup`.
//!
//! The clone is written to a temporary directory, flushed and then renamed, so that a data directory is never
//! incomplete (I3).
//!
//! `pg_basebackup` reports flush positions like a standby. It must not use the member's `application_name`,
//! or it would count as a synchronous standby (P14). Tested on real servers by `tests/servers/lifecycle.rs`.
//!
//! The clone streams through the member's own slot. With a temporary slot, the member's would not advance, so
//! a long clone would exceed `max_slot_wal_keep_size` and start again forever.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ha::Incarnation;

use super::CopyProgress;
use crate::command::process_work::ProcessWork;
use crate::command::program::{PgProgram, ProgramError};
use crate::command::stall::Sample;
use crate::files::binaries::Binaries;
use crate::files::durable::{self, DurableError};
use crate::files::layout::Layout;
use crate::files::off_thread;
use crate::files::volume::is_own_file_system;
use crate::settings::conninfo::{ConnectionPurpose, UpstreamServer};

/// Multiplies the `patience` of [`fetch_clone`] until the first byte arrives. The source server first writes
/// a checkpoint and estimates the size of the backup, and shows no progress during that time.
const STARTUP_PATIENCE_FACTOR: u32 = 12;

/// How the source writes the checkpoint with which a clone begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceCheckpoint {
    /// Its agent must pace the checkpoint, or the clone waits for minutes.
    Paced,
    /// Its commits may wait.
    Fast,
}

#[derive(Debug, thiserror::Error)]
pub enum CloneError {
    #[error("there is a data directory already")]
    Exists,
    #[error("cannot clone")]
    Run(#[from] ProgramError),
    #[error("cannot put the clone in place")]
    Install(#[from] DurableError),
}

impl CloneError {
    /// Whether the clone failed because the volume was full. The free space afterwards does not show this,
    /// because `pg_basebackup` removes its partial copy.
    pub fn lacks_space(&self) -> bool {
        matches!(self, Self::Run(ProgramError::Failed { stderr, .. }) if stderr.contains("No space left on device"))
    }
}

/// Copies the data directory of `upstream` to [`Layout::unfinished_data`], including all WAL that the copy
/// needs to become consistent. Fails if the copy makes no progress for the duration `patience`.
///
/// The WAL is streamed through this member's replication slot, which the leader must have created. The slot
/// advances during the copy and retains the WAL that the standby needs next. The caller must write the
/// settings and `standby.signal` before the first start.
pub async fn fetch_clone(
    binaries: &Binaries,
    layout: &Layout,
    upstream: &UpstreamServer,
    incarnation: Incarnation,
    checkpoint: SourceCheckpoint,
    patience: Duration,
    mut progress: impl FnMut(CopyProgress),
) -> Result<(), CloneError> {
    let fresh = layout.unfinished_data();
    off_thread::remove_tree(fresh.clone()).await?;
    let flushes_at_once = is_own_file_system(layout);
    let program = PgProgram::new(binaries.program("pg_basebackup"))
        .arg_if(flushes_at_once, "--no-sync")
        .option("--dbname", upstream.conninfo(incarnation, ConnectionPurpose::Clone, None))
        .option("--pgdata", &fresh)
        .arg("--wal-method=stream")
        .option("--slot", ha::types::application_name(incarnation))
        .option("--checkpoint", if checkpoint == SourceCheckpoint::Paced { "spread" } else { "fast" })
        .arg("--progress")
        .arg("--no-password");
    let (copied, total) = (AtomicU64::new(0), AtomicU64::new(0));
    let sample = |pid| match (copied.load(Ordering::Relaxed), total.load(Ordering::Relaxed)) {
        (0, _) => Sample { position: Some(0), patience: patience * STARTUP_PATIENCE_FACTOR },
        // During the copy, measure progress by the CPU time of the main `pg_basebackup` process only. Its
        // child process keeps receiving WAL even if the copy has stalled.
        (copied, total) if copied < total => {
            Sample { position: run_time(ProcessWork::of_process(pid)), patience }
        }
        // After the copy, the main process waits for the child and then flushes, so count both processes.
        _ => Sample { position: run_time(ProcessWork::of_program(pid)), patience },
    };
    program
        .run_unless_stalled(sample, |line| {
            if let Some(seen) = CopyProgress::parse(line) {
                copied.store(seen.copied, Ordering::Relaxed);
                total.store(seen.total, Ordering::Relaxed);
                progress(seen);
            } else {
                tracing::debug!(line, "pg_basebackup");
            }
        })
        .await?;
    if flushes_at_once {
        off_thread::sync_file_system(fresh).await?;
    }
    Ok(())
}

/// Renames a complete clone to the data directory.
pub async fn install_clone(layout: &Layout) -> Result<(), CloneError> {
    let (fresh, target) = (layout.unfinished_data(), layout.data());
    if off_thread::exists(target.clone()).await {
        return Err(CloneError::Exists);
    }
    durable::run_off_thread(&fresh.clone(), move || {
        crate::files::layout::private_directory(&fresh)?;
        durable::rename(&fresh, &target)
    })
    .await?;
    Ok(())
}

/// Moves the tables of a data directory that is being given up to [`Layout::unfinished_data`], so that a backup can
/// be restored over them. Does nothing if that has happened before.
pub async fn keep_tables_for_restore(layout: &Layout) -> Result<(), DurableError> {
    let (data, fresh) = (layout.data(), layout.unfinished_data());
    durable::run_off_thread(&data.clone(), move || {
        let version = data.join("PG_VERSION");
        if !data.join("base").exists() || !version.exists() {
            return Ok(());
        }
        durable::remove_tree(&fresh)?;
        crate::files::layout::private_directory(&fresh)?;
        let content = std::fs::read(&version).map_err(DurableError::at("read", &version))?;
        durable::write(&fresh.join("PG_VERSION"), &content, 0o600)?;
        durable::rename(&data.join("base"), &fresh.join("base"))
    })
    .await
}

/// Moves a data directory with diverged WAL aside before a clone replaces it. Returns false if there is no
/// data directory. Never overwrites directories that were moved aside earlier (§4 step 10).
pub async fn set_data_aside(layout: &Layout) -> Result<bool, DurableError> {
    let (data, base) = (layout.data(), layout.diverged_data());
    durable::run_off_thread(&data.clone(), move || {
        if !data.exists() {
            return Ok(false);
        }
        let mut target = base.clone();
        let mut number = 1_u32;
        while target.exists() {
            number += 1;
            target = base.with_extension(format!("diverged.{number}"));
        }
        durable::rename(&data, &target)?;
        Ok(true)
    })
    .await
}

/// Removes the table files from data directories that were moved aside, because the leader has the tables.
/// Keeps the diverged WAL and the control file, which exist nowhere else. The removal takes minutes for a
/// large database. If it is interrupted, the function can be called again.
pub async fn remove_replaced_tables(layout: &Layout) -> Result<(), DurableError> {
    let (volume, base) = (layout.volume().to_owned(), layout.diverged_data());
    durable::run_off_thread(&volume.clone(), move || {
        let failed = DurableError::at("list", &volume);
        for entry in std::fs::read_dir(&volume).map_err(failed)? {
            let replaced = entry.map_err(failed)?.path();
            // Match `pgdata.diverged` and `pgdata.diverged.N`.
            if replaced != base && replaced.with_extension("") != base {
                continue;
            }
            for name in ["base", "pg_tblspc", "pg_xact", "pg_multixact", "pg_subtrans"] {
                durable::remove_tree(&replaced.join(name))?;
            }
        }
        Ok(())
    })
    .await
}

/// Removes a data directory that has no diverged WAL. The directory is renamed first, so that a crash never
/// leaves a half-removed data directory.
pub async fn remove_replaced(layout: &Layout) -> Result<(), DurableError> {
    finish_interrupted_removal(layout).await?;
    let (data, replaced) = (layout.data(), layout.replaced_data());
    durable::run_off_thread(&data.clone(), move || {
        if data.exists() {
            durable::rename(&data, &replaced)?;
            durable::remove_tree(&replaced)?;
        }
        Ok(())
    })
    .await
}

/// Removes what a crash in [`remove_replaced`] has left, which can be as large as the database.
pub async fn finish_interrupted_removal(layout: &Layout) -> Result<(), DurableError> {
    off_thread::remove_tree(layout.replaced_data()).await.map(drop)
}

fn run_time(work: Option<ProcessWork>) -> Option<u64> {
    work.map(|work| work.run_time)
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::ExitStatus;

    use super::*;

    #[test]
    fn a_full_volume_differs_from_a_lost_source() {
        let failed = |stderr: &str| {
            let (program, status) = ("pg_basebackup".to_owned(), ExitStatus::from_raw(256));
            CloneError::from(ProgramError::Failed { program, status, stderr: stderr.to_owned() })
        };
        let full = "pg_basebackup: error: could not write to file \"/v/new/base/5/3456\": No space left on device; \
                    pg_basebackup: removing data directory \"/v/new\"";
        assert!(failed(full).lacks_space());
        assert!(!failed("pg_basebackup: error: could not read COPY data: SSL SYSCALL error").lacks_space());
    }

    #[tokio::test]
    async fn a_directory_without_diverged_wal_is_removed_completely() {
        let volume = tempfile::tempdir().unwrap();
        let layout = Layout::new(volume.path());
        // Simulate the leftover of a removal that a crash interrupted.
        std::fs::create_dir_all(layout.replaced_data().join("base")).unwrap();
        for _ in 0..2 {
            std::fs::create_dir_all(layout.wal()).unwrap();
            remove_replaced(&layout).await.unwrap();
            assert_eq!(std::fs::read_dir(layout.volume()).unwrap().count(), 0);
        }
        remove_replaced(&layout).await.unwrap();
    }

    #[tokio::test]
    async fn a_replaced_directory_keeps_its_wal() {
        let volume = tempfile::tempdir().unwrap();
        let layout = Layout::new(volume.path());
        for round in 0..2 {
            std::fs::create_dir_all(layout.wal()).unwrap();
            std::fs::create_dir_all(layout.data().join("base/1")).unwrap();
            assert!(set_data_aside(&layout).await.unwrap(), "round {round}");
        }
        assert!(!set_data_aside(&layout).await.unwrap());
        remove_replaced_tables(&layout).await.unwrap();
        remove_replaced_tables(&layout).await.unwrap();
        let second = layout.volume().join("pgdata.diverged.2");
        for kept in [layout.diverged_data(), second] {
            assert!(kept.join("pg_wal").exists() && !kept.join("base").exists(), "{}", kept.display());
        }
    }
}
