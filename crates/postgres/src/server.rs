//! Builds the command that starts a server, removes the files that an earlier server has left, and signals
//! server processes.
//!
//! In a pod, the supervisor runs the start command. The tests are in `tests/servers/lifecycle.rs`.

pub mod checkpoint;
pub mod checksum_failures;
pub mod commit_status;
mod connection_probe;
pub mod log_line;
pub mod orphans;
mod prober;
pub mod quoting;
pub mod raw_text;
pub mod rejecting_standby;
pub mod replication_connection;
pub mod session;
pub mod statistics;
pub mod subtransactions;

use std::ffi::OsString;
use std::path::PathBuf;

use rustix::process::{Pid, Signal, kill_process};

use crate::command::{procfs, rewind};
use crate::files::binaries::Binaries;
use crate::files::durable::{self, DurableError};
use crate::files::layout::Layout;
use crate::files::off_thread;
use crate::server::session::{Session, SqlError};
use crate::steps::{self, StepKind};

pub use connection_probe::{
    ProbeResult, has_processed_requests, has_processed_signals, is_process_stopped, probe_connection,
};
pub use prober::{Observation, ObservedPrimary, ObservedStandby, Prober};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartCommand {
    pub program: PathBuf,
    /// The arguments, without the name of the program.
    pub args: Vec<OsString>,
}

#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    #[error("there is no data directory")]
    NoData,
    #[error("a rewind of the data directory did not end")]
    Dirty,
    /// Stale files could not be removed, or directory permissions could not be reset to 0700.
    #[error("cannot prepare the data directory")]
    Prepare(#[from] DurableError),
}

impl StartCommand {
    /// Builds a command without settings, because they are all in the configuration files. Fails after an
    /// unfinished rewind, because no server may start on such a data directory (P22).
    pub fn new(binaries: &Binaries, layout: &Layout) -> Result<Self, ServerError> {
        if !layout.has_data() {
            return Err(ServerError::NoData);
        }
        if rewind::is_dirty(layout) {
            return Err(ServerError::Dirty);
        }
        let program = binaries.program("postgres");
        let args = vec!["-D".into(), layout.data().into()];
        Ok(Self { program, args })
    }

    /// The server's settings must have been written with [`crate::settings::Protocol::commit_guard`].
    #[must_use]
    pub fn with_commit_guard(mut self, layout: &Layout) -> Self {
        let mut argument = OsString::from("--config-file=");
        argument.push(crate::settings::commit_guard::main_file(layout));
        self.args.push(argument);
        self
    }
}

/// Resets directory permissions, and removes the lock files and the socket of an earlier server. A stale lock
/// file blocks the start if its process id has been reused. The caller must hold the lock on the volume, and
/// must know that no process of the earlier server is left.
pub fn remove_stale_files(layout: &Layout) -> Result<(), ServerError> {
    layout.prepare()?;
    durable::remove(&layout.data().join("postmaster.pid"))?;
    let mut lock = layout.socket().into_os_string();
    lock.push(".lock");
    durable::remove(&PathBuf::from(lock))?;
    durable::remove(&layout.socket())?;
    Ok(())
}

/// The process id in `postmaster.pid`; `None` if there is no such file or it is unreadable.
pub fn postmaster_pid(layout: &Layout) -> Option<i32> {
    let text = std::fs::read_to_string(layout.data().join("postmaster.pid")).ok()?;
    text.lines().next()?.trim().parse().ok().filter(|pid| *pid > 1)
}

/// Lists the postmaster's children on another thread, because there may be thousands. `None` without a postmaster.
pub(crate) async fn list_children(
    layout: &Layout,
    cluster_name: &str,
) -> std::io::Result<Option<Vec<procfs::Child>>> {
    let (layout, cluster_name) = (layout.clone(), cluster_name.to_owned());
    off_thread::run(move || {
        postmaster_pid(&layout).map(|pid| procfs::children(pid, &cluster_name)).transpose()
    })
    .await
}

/// The process id of the checkpointer, which writes the last checkpoint and the statistics during a shutdown.
pub async fn checkpointer_pid(session: &Session) -> Result<i32, SqlError> {
    const QUERY: &str = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
    session.value("find the checkpointer", QUERY, &[]).await
}

/// The start time of the postmaster in Unix microseconds, or `None` if the server is in recovery.
pub async fn primary_start_time(session: &Session) -> Result<Option<i64>, SqlError> {
    const QUERY: &str = "SELECT CASE WHEN NOT pg_is_in_recovery()
        THEN (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint END";
    session.value("read the start time", QUERY, &[]).await
}

/// Like [`primary_start_time`], but `None` unless the server is in recovery.
pub async fn standby_start_time(session: &Session) -> Result<Option<i64>, SqlError> {
    const QUERY: &str = "SELECT CASE WHEN pg_is_in_recovery()
        THEN (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint END";
    session.value("read the start time", QUERY, &[]).await
}

/// Sends a signal. A process that has already exited is not an error.
pub(crate) fn signal(pid: i32, signal: Signal) -> std::io::Result<()> {
    let Some(pid) = Pid::from_raw(pid) else { return Ok(()) };
    match kill_process(pid, signal) {
        Ok(()) => {
            steps::report(StepKind::Signal, || format!("{signal:?}"));
            Ok(())
        }
        Err(rustix::io::Errno::SRCH) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
