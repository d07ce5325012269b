//! Clones a running server with `pg_basebackup`.
//!
//! The clone is written beside its final place, flushed, and renamed when it is complete, so that a data directory is
//! always complete (I3). It must not use the member's own application name, because it reports flush positions (P14).
//! Tested by `tests/servers/lifecycle.rs`, too.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ha::Incarnation;

use super::CopyProgress;
use crate::binaries::Binaries;
use crate::conninfo::{Purpose, Upstream};
use crate::durable::{self, DurableError};
use crate::layout::Layout;
use crate::process_work::ProcessWork;
use crate::program::{Program, ProgramError};
use crate::stall::Sample;

/// Until the first byte arrives, the stall timeout is multiplied by this factor. In that time the source writes a
/// checkpoint and measures its files, which cannot be observed here.
const BEFORE_THE_FIRST_BYTE: u32 = 12;

/// Why a clone failed.
#[derive(Debug, thiserror::Error)]
pub enum CloneError {
    /// There is a data directory already. The caller has to decide what to do with it.
    #[error("there is a data directory already")]
    Exists,
    #[error("cannot clone")]
    Run(#[from] ProgramError),
    #[error("cannot put the clone in place")]
    Install(#[from] DurableError),
}

impl CloneError {
    /// Whether the volume was full. Its free space does not show that later, because `pg_basebackup` removes its copy.
    pub fn lacks_space(&self) -> bool {
        matches!(self, Self::Run(ProgramError::Failed { stderr, .. }) if stderr.contains("No space left on device"))
    }
}

/// Runs [`fetch_clone`] and [`install_clone`]. There must be no data directory yet.
pub async fn clone_from(
    binaries: &Binaries,
    layout: &Layout,
    upstream: &Upstream,
    incarnation: Incarnation,
    patience: Duration,
    progress: impl FnMut(CopyProgress),
) -> Result<(), CloneError> {
    if layout.data().exists() {
        return Err(CloneError::Exists);
    }
    fetch_clone(binaries, layout, upstream, incarnation, patience, progress).await?;
    install_clone(layout).await
}

/// Copies the data directory of `upstream` to [`Layout::unfinished_data`], with all WAL that it needs to become
/// consistent. Fails if nothing is copied for `patience`.
///
/// The WAL comes through the member's slot, which the leader has created before. The slot advances with the copy and
/// keeps what the standby needs next. The caller writes settings and `standby.signal` before the first start.
pub async fn fetch_clone(
    binaries: &Binaries,
    layout: &Layout,
    upstream: &Upstream,
    incarnation: Incarnation,
    patience: Duration,
    mut progress: impl FnMut(CopyProgress),
) -> Result<(), CloneError> {
    let fresh = layout.unfinished_data();
    let leftover = fresh.clone();
    durable::run_off_thread(&fresh, move || durable::remove_tree(&leftover)).await?;
    let program = Program::new(binaries.program("pg_basebackup"))
        .option("--dbname", upstream.conninfo(incarnation, Purpose::Clone, None))
        .option("--pgdata", &fresh)
        .arg("--wal-method=stream")
        .option("--slot", ha::types::application_name(incarnation))
        .arg("--checkpoint=fast")
        .arg("--progress")
        .arg("--no-password");
    let (copied, total) = (AtomicU64::new(0), AtomicU64::new(0));
    let sample = |pid| match (copied.load(Ordering::Relaxed), total.load(Ordering::Relaxed)) {
        (0, _) => Sample { position: Some(0), patience: patience * BEFORE_THE_FIRST_BYTE },
        // Measure only the program itself, because its child process receives WAL even if the copy has stalled.
        (copied, total) if copied < total => {
            Sample { position: run_time(ProcessWork::of_process(pid)), patience }
        }
        // After the copy, the program waits for that child and then flushes everything.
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
    Ok(())
}

/// Moves a complete clone to the place of the data directory.
pub async fn install_clone(layout: &Layout) -> Result<(), CloneError> {
    let (fresh, target) = (layout.unfinished_data(), layout.data());
    if target.exists() {
        return Err(CloneError::Exists);
    }
    durable::run_off_thread(&fresh.clone(), move || {
        crate::layout::private_directory(&fresh)?;
        durable::rename(&fresh, &target)
    })
    .await?;
    Ok(())
}

/// Moves a data directory with diverged WAL aside before a clone replaces it. Returns false if there is none. Does not
/// overwrite directories that were moved aside earlier (§4 step 10).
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

/// Removes the tables of data directories that were moved aside, because the leader has them. The WAL and the control
/// file stay, because nobody else has them. This takes minutes for a large database and can be repeated after an
/// interruption.
pub async fn remove_replaced_tables(layout: &Layout) -> Result<(), DurableError> {
    let (volume, base) = (layout.volume().to_owned(), layout.diverged_data());
    durable::run_off_thread(&volume.clone(), move || {
        let failed = |source| DurableError { step: "list", path: volume.clone(), source };
        for entry in std::fs::read_dir(&volume).map_err(failed)? {
            let replaced = entry.map_err(failed)?.path();
            // All but the first have a number after the name.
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

/// Removes a data directory whose content the leader has, too. The directory is renamed first, so that a crash never
/// leaves it half removed in its place. The next call removes such a leftover.
pub async fn remove_replaced(layout: &Layout) -> Result<(), DurableError> {
    let (data, replaced) = (layout.data(), layout.replaced_data());
    durable::run_off_thread(&data.clone(), move || {
        durable::remove_tree(&replaced)?;
        if data.exists() {
            durable::rename(&data, &replaced)?;
            durable::remove_tree(&replaced)?;
        }
        Ok(())
    })
    .await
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
    async fn a_directory_without_diverged_wal_goes_whole() {
        let volume = tempfile::tempdir().unwrap();
        let layout = Layout::new(volume.path());
        // A crash left this directory behind while an earlier one was removed.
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
