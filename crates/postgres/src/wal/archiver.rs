//! Keeps a slow `archive_command` from delaying the server, and reads which files wait for it.
//!
//! PostgreSQL waits for a running archive command before it stops, which can take minutes (P17). So [`suspend`]
//! sets `archive_command` to an empty string and then terminates the running command. The archiver process
//! itself is never signaled. No WAL is lost, because a segment stays in `pg_wal` until it is archived.
//! `archive_mode` is left alone, because changing it needs a restart. Tested by `tests/servers/planned_stop.rs`.
//!
//! A command that waits is also terminated while a process waits at a barrier. One that failed regularly
//! instead would fill the log, raise `pg_stat_archiver.failed_count`, and still delay the barrier.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, SystemTime};

use ha::Lsn;
use rustix::process::Signal;

use crate::command::deadline::Deadline;
use crate::command::procfs;
use crate::files::durable::{self, DurableError};
use crate::files::layout::Layout;
use crate::server::session::{Session, SqlError, column};
use crate::server::signal;
use crate::settings::reload::{ReloadError, reload};
use crate::settings::{ArchiveMode, ServerSettings, ServerSettingsError};

/// Why archiving may still delay the server.
#[derive(Debug, thiserror::Error)]
pub enum ArchiverError {
    #[error("cannot write the empty archive command")]
    Settings(#[from] ServerSettingsError),
    #[error("cannot make the server stop archiving")]
    Reload(#[from] ReloadError),
    #[error("cannot find the archiver")]
    Sql(#[from] SqlError),
    #[error("cannot end the archive command")]
    Processes(#[source] std::io::Error),
    #[error("the archive command runs on after {timeout:?}")]
    StillRunning { timeout: Duration },
}

/// Empties `archive_command` on a running server and terminates the running command. Does nothing if
/// archiving is off in `settings`. Archiving resumes at the next start, when the agent rewrites the settings.
pub async fn suspend(
    layout: &Layout,
    session: &Session,
    settings: &ServerSettings,
    timeout: Duration,
) -> Result<(), ArchiverError> {
    if settings.protocol.archive == ArchiveMode::Off {
        return Ok(());
    }
    let deadline = Deadline::after(timeout);
    let mut held = settings.clone();
    held.protocol.archive = ArchiveMode::Held;
    held.write_protocol(layout).await?;
    reload(layout, session, timeout).await?;
    // The postmaster has reloaded its settings, but the archiver may not have, and may run the old command
    // again. So keep terminating commands until none is running and the archiver is idle (P13).
    loop {
        let archivers = find_archivers(session).await?;
        let mut running = 0;
        for (pid, _) in &archivers {
            for child in procfs::descendants(*pid).map_err(ArchiverError::Processes)? {
                running += 1;
                terminate_command(child)?;
            }
        }
        if running == 0 && archivers.iter().all(|(_, idle)| *idle) {
            return Ok(());
        }
        if deadline.passed() {
            return Err(ArchiverError::StillRunning { timeout });
        }
        deadline.sleep(Duration::from_millis(10)).await;
    }
}

/// Whether a process of the server waits at a barrier.
///
/// Every process must acknowledge a barrier, and the archiver cannot while its command runs. `DROP DATABASE`,
/// its replay on a standby and, from PostgreSQL 19 on, a promotion wait at one.
pub async fn is_barrier_awaited(session: &Session) -> Result<bool, SqlError> {
    // The view `pg_stat_activity` would wait for a lock on the catalogs of roles and databases.
    const QUERY: &str =
        "SELECT EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE wait_event = 'ProcSignalBarrier')";
    session.value("look for a barrier", QUERY, &[]).await
}

/// Terminates a process of `archive_command`. After an ordinary failure of its command, the archiver sleeps for
/// a second. After a signal, it exits at once. The postmaster starts another, which asks for the same file.
pub fn terminate_command(process: i32) -> Result<(), ArchiverError> {
    signal(process, Signal::TERM).map_err(ArchiverError::Processes)
}

/// Call this after [`terminate_command`]. The postmaster starts an archiver at most every 10 s, and only when
/// something wakes it. An idle server could thus lack one for a minute, so this connects once after that time.
pub async fn wake_postmaster(layout: Layout) {
    const START_INTERVAL: Duration = Duration::from_secs(11);
    tokio::time::sleep(START_INTERVAL).await;
    // A refused connection wakes it too.
    let _ = Session::open(&layout, START_INTERVAL).await;
}

/// Removes the `.done` files that mark segments as archived. PostgreSQL will then archive these segments
/// before it removes them. The server must be stopped.
pub fn remove_archived_marks(data: &Path) -> Result<(), DurableError> {
    let status = data.join("pg_wal/archive_status");
    let failed = DurableError::at("list", &status);
    for entry in std::fs::read_dir(&status).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        if path.extension().is_some_and(|extension| extension == "done") {
            durable::remove(&path)?;
        }
    }
    Ok(())
}

/// Lists the files of `pg_wal` that are complete but not archived yet.
pub fn waiting_files(layout: &Layout) -> std::io::Result<BTreeSet<String>> {
    let list = || {
        let mut files = BTreeSet::new();
        for entry in std::fs::read_dir(layout.wal().join("archive_status"))? {
            let name = entry?.file_name();
            files.extend(name.to_str().and_then(|name| name.strip_suffix(".ready")).map(str::to_owned));
        }
        std::io::Result::Ok(files)
    };
    // List twice, because one listing can have gaps: it may miss a segment that is completed meanwhile, yet
    // show a later one. All segments up to `newest` are complete before the second listing starts, so that
    // listing misses none of them.
    let Some(newest) = list()?.pop_last() else { return Ok(BTreeSet::new()) };
    Ok(list()?.into_iter().filter(|file| *file <= newest).collect())
}

/// When this file became one of [`waiting_files`]. `None` if it is not one of them.
pub async fn waiting_since(layout: &Layout, file: &str) -> std::io::Result<Option<SystemTime>> {
    match tokio::fs::metadata(layout.wal().join(format!("archive_status/{file}.ready"))).await {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        mark => mark?.modified().map(Some),
    }
}

/// Whether `archive_command` has succeeded for this file, so that PostgreSQL may recycle it at any moment.
pub async fn is_marked_archived(layout: &Layout, file: &str) -> std::io::Result<bool> {
    tokio::fs::try_exists(layout.wal().join(format!("archive_status/{file}.done"))).await
}

/// The position at which a primary inserts its next WAL record. Every finished segment lies before it.
pub async fn insert_position(session: &Session) -> Result<Lsn, SqlError> {
    session.lsn("read the insert position", "SELECT pg_current_wal_insert_lsn()::text").await
}

/// Returns the archiver's process id and whether it is idle. The list is empty if no archiver runs.
async fn find_archivers(session: &Session) -> Result<Vec<(i32, bool)>, SqlError> {
    const WHAT: &str = "find the archiver";
    const QUERY: &str = "\
SELECT pid, coalesce(wait_event = 'ArchiverMain', false)
  FROM pg_stat_activity WHERE backend_type = 'archiver'";
    session
        .rows(WHAT, QUERY, &[])
        .await?
        .iter()
        .map(|row| Ok((column(WHAT, row, 0)?, column(WHAT, row, 1)?)))
        .collect()
}
