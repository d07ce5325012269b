//! Rewinds a diverged data directory with `pg_rewind`, so that it can follow the leader.
//!
//! A half-rewound directory must never be started: it would serve diverged rows or never become consistent
//! (P22). So a durable marker file is written before `pg_rewind` starts, and removed only after the rewound
//! files are flushed. The caller decides whether a rewind is allowed (I12). Tested with real servers in
//! `tests/servers/lifecycle.rs` and `tests/servers/facts/rewind.rs`.

use std::time::Duration;

use ha::{Incarnation, Lsn, Timeline};
use serde::{Deserialize, Serialize};

use super::CopyProgress;
use super::controldata::{self, ClusterState, ControlDataError};
use super::waldump::{WalReadError, WalReader};
use crate::command::program::{PgProgram, ProgramError};
use crate::command::stall::Sample;
use crate::failover::standby_mode::prepare_primary_start;
use crate::files::binaries::Binaries;
use crate::files::durable::{self, DurableError};
use crate::files::durable_file::{DurableFile, DurableFileError};
use crate::files::layout::Layout;
use crate::files::volume::is_own_file_system;
use crate::files::{off_thread, tablespaces};
use crate::server::log_line::{self, LogLine};
use crate::server::rejecting_standby::end_after;
use crate::settings::SUPERUSER;
use crate::settings::conninfo::{ConnectionPurpose, UpstreamServer};
use crate::wal::SegmentSize;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    /// The name and address of the source server of the rewind.
    pub source: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rewound {
    /// The directory had diverged and can now follow the source server.
    From {
        /// The point of divergence, if `pg_rewind` reported it.
        diverged: Option<(Timeline, Lsn)>,
    },
    /// `pg_rewind` found no divergence. This result is unreliable if the source server was just promoted and
    /// its control file still shows the old timeline (P22).
    NotRequired,
}

/// The errors `Prepare` and `Run` leave the marker file in place, so the directory must not be started.
#[derive(Debug, thiserror::Error)]
pub enum RewindError {
    #[error("cannot write or remove the marker of a rewind")]
    Marker(#[from] DurableFileError),
    /// Removing `standby.signal` or making `pg_tblspc` writable failed. Crash recovery needs both steps. Or the
    /// rewound files could not be flushed.
    #[error("cannot prepare the directory for a rewind")]
    Prepare(#[from] DurableError),
    /// `pg_rewind` failed, and may have changed the directory.
    #[error("cannot rewind")]
    Run(#[from] ProgramError),
    /// `pg_rewind` failed before it changed anything. The marker was removed, and the rewind can be repeated.
    #[error("cannot begin to rewind")]
    Untouched(#[source] ProgramError),
}

#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error("cannot find out how far the directory is recovered")]
    Control(#[from] ControlDataError),
    #[error("cannot find out whether all WAL was replayed")]
    Log(#[from] WalReadError),
    #[error("cannot prepare the directory")]
    Prepare(#[from] DurableError),
    #[error("cannot replay the WAL")]
    Run(#[from] ProgramError),
}

const CONTROL_FILE_TIMEOUT: Duration = Duration::from_secs(10);

/// A recovery ends with checkpoints, which would remove the WAL that `pg_rewind` reads back to the last common
/// checkpoint (P22). This is the parameter's highest value.
const KEEP_ALL_WAL: &str = "wal_keep_size=2147483647";

/// The last message that `pg_rewind --progress` prints before it modifies the directory ("the point of no
/// return" in `pg_rewind.c`; checked on PostgreSQL 15, 17 and 18). Until then, `pg_rewind` only connects,
/// finds the last common checkpoint, lists files and reads WAL. It may also run crash recovery, as any server
/// start would.
const POINT_OF_NO_RETURN: &str = "need to copy ";

pub fn marker(layout: &Layout) -> DurableFile<Marker> {
    DurableFile::new(layout.rewind_marker())
}

/// Whether a rewind may have started without finishing. Such a directory must not be started.
pub fn is_dirty(layout: &Layout) -> bool {
    layout.rewind_marker().exists()
}

/// Rewinds the data directory of a stopped server, with `upstream` as the source. Fails if `pg_rewind` makes
/// no progress for the duration `patience`.
///
/// If the server was not stopped cleanly, `pg_rewind` first recovers the directory in single-user mode. After
/// the rewind, the caller must write the configuration files and `standby.signal`. The member must not report
/// WAL positions until recovery has reached a consistent state.
pub async fn rewind(
    binaries: &Binaries,
    layout: &Layout,
    upstream: &UpstreamServer,
    incarnation: Incarnation,
    patience: Duration,
    mut progress: impl FnMut(CopyProgress),
) -> Result<Rewound, RewindError> {
    let content = Marker { source: format!("{} ({})", upstream.server_name, upstream.address) };
    let file = marker(layout);
    let path = layout.rewind_marker();
    let stored = file.clone();
    durable::run_file_work_in_order(&path, move || Ok(stored.store(&content))).await??;
    let (signal, data) = (layout.standby_signal(), layout.data());
    durable::run_file_work_in_order(&signal.clone(), move || {
        durable::remove(&signal)?;
        tablespaces::allow_below(&data)
    })
    .await?;

    let mut found = Rewound::From { diverged: None };
    let mut touched = false;
    // Progress is measured as the CPU time of `pg_rewind` and its children. The children include the
    // single-user server that runs crash recovery.
    let sample = |pid| Sample::of_program(pid, patience);
    let flushes_at_once = is_own_file_system(layout);
    let ran = PgProgram::new(binaries.program("pg_rewind"))
        .arg_if(flushes_at_once, "--no-sync")
        .option("--target-pgdata", layout.data())
        .option("--source-server", upstream.conninfo(incarnation, ConnectionPurpose::Rewind, Some(SUPERUSER)))
        .arg("--progress")
        .run_unless_stalled(sample, |line| {
            if let Some(seen) = CopyProgress::parse(line) {
                progress(seen);
                return;
            }
            tracing::debug!(line, "pg_rewind");
            touched |= line.contains(POINT_OF_NO_RETURN);
            if let Some(result) = parse_line(line) {
                found = result;
            }
        })
        .await;
    match ran {
        Err(failed @ ProgramError::Failed { .. }) if !touched => {
            durable::run_file_work_in_order(&path, move || Ok(file.remove())).await??;
            Err(RewindError::Untouched(failed))
        }
        Err(failed) => Err(failed.into()),
        Ok(_) => {
            if flushes_at_once {
                off_thread::sync_file_system(layout.data()).await?;
            }
            durable::run_file_work_in_order(&path, move || Ok(file.remove())).await??;
            Ok(found)
        }
    }
}

/// Replays any WAL that a stopped server has not replayed yet. Call this before every rewind: `pg_rewind`
/// ignores unreplayed WAL, so it would miss a divergence there (P30). Fails if there is no progress for the
/// duration `patience`.
///
/// If the replay is interrupted, the directory can still be started as a standby.
pub async fn finish_recovery(
    binaries: &Binaries,
    layout: &Layout,
    patience: Duration,
) -> Result<(), RecoveryError> {
    let control = controldata::read(binaries, &layout.data(), CONTROL_FILE_TIMEOUT).await?;
    if control.state == ClusterState::ShutDown {
        return Ok(());
    }
    if let Some(replayed) = control.minimum_recovery_end.filter(|_| control.state.is_clean()) {
        let reader = WalReader::new(binaries, &layout.data(), control.segment);
        if end_after(&reader, replayed, patience).await? <= replayed {
            return Ok(());
        }
    }
    prepare_primary_start(layout).await?;
    // Without `standby.signal` and with an empty stdin, the server replays all WAL, writes a checkpoint and
    // exits.
    let server = PgProgram::new(binaries.program("postgres"))
        .arg("--single")
        .option("-D", layout.data())
        .option("-c", KEEP_ALL_WAL)
        .arg("template1");
    Ok(run_single_user(&server, patience).await?)
}

/// The error quotes only the server's `FATAL` or `PANIC` message, if there is one. That message comes last, so
/// the status would cut it off a longer log.
async fn run_single_user(server: &PgProgram, patience: Duration) -> Result<(), ProgramError> {
    let sample = |pid| Sample::of_program(pid, patience);
    let mut cause = None;
    let observe = |line: &str| {
        tracing::debug!(line, "postgres --single");
        if let LogLine::Message { severity: "FATAL" | "PANIC", text, .. } = log_line::parse(line) {
            cause.get_or_insert_with(|| text.to_owned());
        }
    };
    let mut ran = server.run_unless_stalled(sample, observe).await;
    if let (Err(ProgramError::Failed { stderr, .. }), Some(cause)) = (&mut ran, cause) {
        *stderr = cause;
    }
    ran.map(drop)
}

/// Returns the position at which a rewound directory must begin its replay, if it lacks the WAL there. That
/// happens if the source had removed it: `pg_rewind` succeeds all the same, and deletes the target's copy (P22).
pub async fn find_missing_start(layout: &Layout, segment: SegmentSize) -> Result<Option<Lsn>, DurableError> {
    let wal = layout.wal();
    let path = layout.data().join("backup_label");
    durable::run_off_thread(&layout.data(), move || {
        // The listing comes first, because PostgreSQL removes WAL only after it has removed the label.
        let files = durable::list_entries(&wal, std::fs::FileType::is_file)?;
        let label = match std::fs::read_to_string(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(DurableError::at("read", &path))?,
        };
        let mut present = files.iter().filter_map(|(name, _)| segment.parse_file_name(name));
        Ok(parse_start(&label).filter(|start| !present.any(|(_, number)| number == segment.segment(*start))))
    })
    .await
}

fn parse_start(label: &str) -> Option<Lsn> {
    label.strip_prefix("START WAL LOCATION: ")?.split_whitespace().next()?.parse().ok()
}

fn parse_line(line: &str) -> Option<Rewound> {
    if line.contains("no rewind required") {
        return Some(Rewound::NotRequired);
    }
    let (_, rest) = line.split_once("servers diverged at WAL location ")?;
    let (lsn, timeline) = rest.split_once(" on timeline ")?;
    Some(Rewound::From { diverged: Some((Timeline(timeline.trim().parse().ok()?), lsn.parse().ok()?)) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_divergence_is_read() {
        assert_eq!(
            parse_line("pg_rewind: servers diverged at WAL location 0/3000108 on timeline 1"),
            Some(Rewound::From { diverged: Some((Timeline(1), Lsn(0x0300_0108))) })
        );
        assert_eq!(parse_line("pg_rewind: no rewind required"), Some(Rewound::NotRequired));
        assert_eq!(parse_line("pg_rewind: Done!"), None);
    }

    #[tokio::test]
    async fn a_failed_recovery_quotes_only_its_cause() {
        let log = "echo 'pg|1.000|7|1|not initialized|00000|LOG:  redo in progress' >&2;\
            echo 'pg|1.000|7|2|not initialized|XX000|FATAL:  invalid page' >&2; exit 1";
        let server = PgProgram::new("/bin/sh").option("-c", log);
        let error = run_single_user(&server, Duration::from_secs(60)).await.unwrap_err();
        assert_eq!(error.to_string(), "sh failed (exit status: 1): invalid page");
    }

    #[tokio::test]
    async fn p22_a_failed_rewind_leaves_its_marker() {
        let commands = "echo 'pg_rewind: need to copy 53 MB (total source directory size is 70 MB)' >&2";
        let (error, dirty) = failing_rewind(commands).await;
        assert!(matches!(error, RewindError::Run(_)), "{error:?}");
        assert!(dirty);
    }

    #[tokio::test]
    async fn a_rewind_that_changed_nothing_yet_may_be_tried_again() {
        let unreachable = "echo 'pg_rewind: error: connection to server failed' >&2";
        let lost_while_listing = "echo 'pg_rewind: rewinding from last common checkpoint at 0/2000060 on timeline 1' >&2;\
            echo 'pg_rewind: reading source file list' >&2;\
            echo 'pg_rewind: error: could not fetch file list: SSL SYSCALL error: EOF detected' >&2";
        for commands in [unreachable, lost_while_listing] {
            let (error, dirty) = failing_rewind(commands).await;
            assert!(matches!(error, RewindError::Untouched(_)), "{error:?}");
            assert!(!dirty);
        }
    }

    /// Rewinds with a fake `pg_rewind` that runs the shell `commands` and fails. Returns the error, and
    /// whether the marker file remains.
    async fn failing_rewind(commands: &str) -> (RewindError, bool) {
        let volume = tempfile::tempdir().unwrap();
        let layout = Layout::new(volume.path());
        layout.prepare().unwrap();
        std::fs::create_dir(layout.data()).unwrap();
        let bin = tempfile::tempdir().unwrap();
        for name in crate::files::binaries::PROGRAMS {
            let script = match *name {
                "postgres" => "#!/bin/sh\necho 'postgres (PostgreSQL) 17.1'\n".to_owned(),
                _ => format!("#!/bin/sh\n{commands}\nexit 1\n"),
            };
            std::fs::write(bin.path().join(name), script).unwrap();
            let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
            std::fs::set_permissions(bin.path().join(name), mode).unwrap();
        }
        let binaries = Binaries::at(bin.path()).unwrap();
        let tls = crate::settings::conninfo::ClientTls {
            certificate: "c".into(),
            key: "k".into(),
            authority: "a".into(),
        };
        let upstream =
            UpstreamServer { address: "127.0.0.1".parse().unwrap(), server_name: "x".into(), port: 1, tls };
        let timeout = Duration::from_secs(5);
        let error = rewind(&binaries, &layout, &upstream, Incarnation(1), timeout, |_| {}).await.unwrap_err();
        (error, is_dirty(&layout))
    }
}
