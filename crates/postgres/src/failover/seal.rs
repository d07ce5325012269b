//! Seals a standby. First stops replication, so that the standby acknowledges no more WAL of the old leader.
//! Then finds the end of the standby's WAL (§4 step 3, I2).
//!
//! The replication stream counts as stopped only when no walreceiver runs and none can still start with the
//! old `primary_conninfo`. Two conditions prove that:
//!
//! 1. The startup process has read the empty `primary_conninfo`. The agent sends it SIGHUP, then pauses
//!    replay *twice* and waits each time until the startup process confirms the pause. That process checks
//!    for signals before each confirmation. The first check may have come just before SIGHUP arrived, but the
//!    second check always comes after it.
//! 2. No walreceiver that the startup process requested earlier is still starting. The agent waits until the
//!    postmaster has forked every requested walreceiver (see `has_processed_requests`). It then looks for
//!    them in `/proc`, which lists them even before they set their `ps` title.
//!
//! Tested by `tests/servers/seal.rs` (P8, P9, P13).

use std::time::Duration;

use ha::{Lsn, Position, Timeline};
use rustix::process::Signal;
use tokio::time::Instant;

use crate::command::deadline::Deadline;
use crate::command::stall::{Sample, StallDetector, poll_interval};
use crate::command::waldump::{WalReadError, WalReader};
use crate::failover::promote::in_recovery;
use crate::files::layout::Layout;
use crate::replication::conflicts::{Suspects, end_blocking_sessions};
use crate::server::rejecting_standby::end_after;
use crate::server::replication_connection::{ReplicationConnection, ReplicationConnectionError};
use crate::server::session::{Session, SqlError, column, lsn_column};
use crate::server::{has_processed_requests, list_children, signal};
use crate::settings::reload;
use crate::settings::{ServerSettings, ServerSettingsError};

/// How long a healthy server may take to react. If replay makes no progress for this long, client sessions
/// are terminated, because they may be blocking replay.
const REACTION_TIME: Duration = Duration::from_millis(100);

/// How long to wait for replay to finish. After that, the end of WAL is read from the WAL files. Replaying a
/// long backlog takes minutes, and the election cannot proceed until the end of WAL is known.
const MAX_REPLAY_WAIT: Duration = Duration::from_millis(150);
/// How long `pg_waldump` may make no progress while it reads WAL that is not replayed yet.
const BACKLOG_READ_PATIENCE: Duration = Duration::from_secs(120);

#[derive(Debug, thiserror::Error)]
pub enum SealError {
    #[error("cannot clear primary_conninfo")]
    Settings(#[from] ServerSettingsError),
    #[error("cannot stop replication")]
    Sql(#[from] SqlError),
    #[error("cannot list or signal the server's processes")]
    Processes(#[source] std::io::Error),
    #[error("cannot find the end of the WAL")]
    Read(#[from] WalReadError),
    #[error("cannot read the replay timeline")]
    Identify(#[from] ReplicationConnectionError),
    /// The stream does not stop, or the startup process does not react. The caller must stop PostgreSQL in
    /// immediate mode and start it again with an empty `primary_conninfo`.
    #[error("the stream did not stop within {timeout:?}: {what}")]
    Stuck { timeout: Duration, what: &'static str },
    #[error("the end of the WAL was not reached, and nothing was replayed for {patience:?}: {what}")]
    NotAtEnd { patience: Duration, what: String },
    #[error("the server is not in recovery")]
    NotInRecovery,
}

/// How long this standby would need to recover if it were killed now, by the WAL since its redo point.
pub async fn restart_cost(session: &Session) -> Result<Duration, SqlError> {
    /// Replay with cold caches is rarely faster.
    const REPLAYED_BYTES_PER_SECOND: u32 = 32 << 20;
    const QUERY: &str =
        "SELECT greatest(pg_last_wal_replay_lsn() - redo_lsn, 0)::int8 FROM pg_control_checkpoint()";
    let bytes: i64 = session.value("read the WAL since the redo point", QUERY, &[]).await?;
    Ok(Duration::from_secs(bytes.unsigned_abs()) / REPLAYED_BYTES_PER_SECOND)
}

/// Stops the stream: writes an empty `primary_conninfo`, reloads, and ends the walreceiver. Repeats this
/// until both conditions in the documentation of this module hold.
///
/// An upstream server in `settings` is ignored. This function is idempotent.
pub async fn stop_receiving(
    layout: &Layout,
    session: &Session,
    settings: &ServerSettings,
    suspects: Suspects,
    timeout: Duration,
) -> Result<(), SealError> {
    let sealed = ServerSettings { protocol: settings.protocol.sealed(), ..settings.clone() };
    let cluster_name = &sealed.protocol.cluster_name;
    let (written, recovers, found) = tokio::join!(
        sealed.write_protocol(layout),
        in_recovery(session),
        list_processes(layout, session, cluster_name),
    );
    written?;
    if !recovers? {
        return Err(SealError::NotInRecovery);
    }
    let mut found = found?;
    // Start the deadline only now: on a slow disk, writing the settings could use up the whole timeout.
    let (deadline, patience) = (Deadline::after(timeout), Deadline::after(REACTION_TIME.min(timeout)));
    let mut what = "the startup process did not confirm";
    loop {
        if deadline.passed() {
            return Err(SealError::Stuck { timeout, what });
        }
        // Signal the startup process first, so that it requests no new walreceiver when the old one ends.
        if let Some(startup) = found.startup {
            signal(startup, Signal::HUP).map_err(SealError::Processes)?;
        }
        terminate(&found.receivers)?;
        // Reload the postmaster too, because new processes inherit its settings.
        let (requested, confirmed) =
            tokio::join!(reload::request_reload(session), confirm_pause_twice(session, deadline));
        requested?;
        if found.startup.is_some() && confirmed? {
            what = "a walreceiver is left";
            if requested_receivers_are_gone(layout, session, cluster_name, deadline).await? {
                return Ok(());
            }
        } else if patience.passed() {
            // A client session may be blocking the startup process with a recovery conflict.
            end_blocking_sessions(session, suspects).await?;
        }
        deadline.sleep(Duration::from_millis(5)).await;
        found = list_processes(layout, session, cluster_name).await?;
    }
}

/// Whether all walreceivers that the startup process has requested so far are gone.
///
/// Waits until the postmaster has handled these requests. Then terminates every child of the postmaster that
/// has no process title yet. Such a child is a new walreceiver, or a backend whose client is still
/// authenticating. Processes forked later are ignored, so that reconnecting clients cannot delay a seal.
async fn requested_receivers_are_gone(
    layout: &Layout,
    session: &Session,
    cluster_name: &str,
    deadline: Deadline,
) -> Result<bool, SealError> {
    // Check a second time if the first round terminates a process. The postmaster runs one walreceiver at a
    // time, and holds back a request for another. So terminating a walreceiver can make a new one start.
    for _ in 0..2 {
        if !has_processed_requests(layout, deadline.remaining().max(REACTION_TIME)).await {
            return Ok(false);
        }
        let mut found = list_processes(layout, session, cluster_name).await?;
        let mut untitled = std::mem::take(&mut found.untitled);
        let none_terminated = untitled.is_empty();
        terminate(&untitled)?;
        // A promotion waits for this worker, which may in turn wait for a leader that is cut off.
        terminate(found.slot_sync.as_slice())?;
        while !untitled.is_empty() {
            if deadline.passed() {
                return Ok(false);
            }
            deadline.sleep(Duration::from_millis(1)).await;
            found = list_processes(layout, session, cluster_name).await?;
            untitled.retain(|pid| found.untitled.contains(pid));
        }
        if none_terminated || !found.receivers.is_empty() {
            return Ok(found.receivers.is_empty());
        }
    }
    Ok(true)
}

/// Whether no walreceiver runs, according to PostgreSQL and `/proc`.
pub async fn has_no_walreceiver(
    layout: &Layout,
    session: &Session,
    cluster_name: &str,
) -> Result<bool, SealError> {
    Ok(list_processes(layout, session, cluster_name).await?.receivers.is_empty())
}

/// Finds the end of local WAL on a sealed standby, even if replay has not reached it yet (§4 steps 3c and
/// 3d). Fails if the end is still unknown and replay has made no progress for the time `patience`.
///
/// The caller must stop the stream first, and must flush the promise file before reporting the end. A
/// damaged record passes for the end too, so the caller must then ask [`crate::wal::damage::examine`].
pub async fn find_end_of_wal(
    layout: &Layout,
    session: &Session,
    connection: &mut ReplicationConnection,
    reader: &WalReader,
    cluster_name: &str,
    suspects: Suspects,
    patience: Duration,
) -> Result<Position, SealError> {
    let began = Instant::now();
    let (mut sampled_at, mut detector) = (began, StallDetector::default());
    let mut last = None;
    let mut end_sessions_at = Deadline::after(REACTION_TIME);
    loop {
        let deadline = Deadline::after(patience);
        let seen = read_wal_state(layout, session, connection, cluster_name, deadline).await?;
        let mut what = None;
        if seen.paused {
            resume_replay(session).await?;
        }
        if seen.streams {
            what = Some("the stream goes on".to_owned());
        }
        if let (None, Some(replayed)) = (&what, seen.replayed) {
            let position = Position { timeline: seen.timeline, lsn: replayed };
            if reader.continues_at(position, deadline.remaining().max(Duration::from_millis(500))).await? {
                if began.elapsed() >= MAX_REPLAY_WAIT {
                    return end_of_backlog(reader, position, seen.received).await;
                }
                what = Some(format!("the record at {position} is not replayed"));
            }
            // `position` is the end only if replay has not moved and there is still no stream (§4 step 3d).
            if what.is_none() {
                let again = read_wal_state(layout, session, connection, cluster_name, deadline).await?;
                if again.replayed == Some(replayed) && again.timeline == seen.timeline && !again.streams {
                    return Ok(position);
                }
            }
        }
        let replayed = seen.replayed.map_or(0, |replayed| replayed.0);
        let (sample, now) = (Sample { position: Some(replayed), patience }, Instant::now());
        if detector.remaining_patience(sample, now - std::mem::replace(&mut sampled_at, now)).is_zero() {
            let what = what.unwrap_or_else(|| "replay has not begun, or goes on".to_owned());
            return Err(SealError::NotAtEnd { patience, what });
        }
        if seen.replayed != last {
            last = seen.replayed;
            end_sessions_at = Deadline::after(REACTION_TIME);
        } else if end_sessions_at.passed() {
            end_blocking_sessions(session, suspects).await?;
            end_sessions_at = Deadline::after(REACTION_TIME);
        }
        // The startup process may sleep although there is unread WAL (P8). SIGHUP wakes it.
        if let Some(startup) = list_processes(layout, session, cluster_name).await?.startup {
            signal(startup, Signal::HUP).map_err(SealError::Processes)?;
        }
        // Each iteration runs `pg_waldump`, which slows replay down, so poll less often over time.
        tokio::time::sleep(poll_interval(began.elapsed(), Duration::from_millis(5))).await;
    }
}

/// Reads the end of WAL from the WAL files, for a standby whose replay is far behind. The files no longer
/// change, because the stream has stopped.
async fn end_of_backlog(
    reader: &WalReader,
    replayed: Position,
    received: Option<Lsn>,
) -> Result<Position, SealError> {
    // PostgreSQL does not say which timeline `received` is on. If no later timeline has WAL files, it must be
    // the replayed timeline, and the search can start near `received`.
    let later = reader.later_timelines(replayed).await?;
    if let Some(lsn) = received.filter(|received| *received > replayed.lsn && later.is_empty())
        && let Some(end) = reader.end_near(Position { lsn, ..replayed }, BACKLOG_READ_PATIENCE).await?
    {
        return Ok(Position { lsn: end.max(replayed.lsn), ..replayed });
    }
    Ok(end_after(reader, replayed, BACKLOG_READ_PATIENCE).await?)
}

/// How far a standby has flushed WAL in this run, and how far it has replayed it.
pub async fn received_and_replayed(session: &Session) -> Result<(Option<Lsn>, Option<Lsn>), SqlError> {
    const WHAT: &str = "read the receive position";
    let row = session
        .row(WHAT, "SELECT pg_last_wal_receive_lsn()::text, pg_last_wal_replay_lsn()::text", &[])
        .await?;
    Ok((lsn_column(WHAT, &row, 0)?, lsn_column(WHAT, &row, 1)?))
}

struct WalState {
    /// The replayed timeline.
    timeline: Timeline,
    received: Option<Lsn>,
    replayed: Option<Lsn>,
    paused: bool,
    /// Whether `primary_conninfo` is set or a walreceiver runs.
    streams: bool,
}

async fn read_wal_state(
    layout: &Layout,
    session: &Session,
    connection: &mut ReplicationConnection,
    cluster_name: &str,
    deadline: Deadline,
) -> Result<WalState, SealError> {
    const WHAT: &str = "read the replay position";
    const QUERY: &str = "\
SELECT pg_last_wal_receive_lsn()::text, pg_last_wal_replay_lsn()::text,
       CASE WHEN pg_is_in_recovery() THEN pg_get_wal_replay_pause_state() END,
       current_setting('primary_conninfo') <> ''";
    let (row, identity, no_walreceiver) = tokio::try_join!(
        async { Ok(session.row(WHAT, QUERY, &[]).await?) },
        async { Ok(connection.identify_system(deadline.remaining().max(REACTION_TIME)).await?) },
        has_no_walreceiver(layout, session, cluster_name),
    )?;
    let pause: Option<String> = column(WHAT, &row, 2)?;
    let Some(pause) = pause else { return Err(SealError::NotInRecovery) };
    Ok(WalState {
        timeline: identity.timeline,
        received: lsn_column(WHAT, &row, 0)?,
        replayed: lsn_column(WHAT, &row, 1)?,
        paused: pause != "not paused",
        streams: column(WHAT, &row, 3)? || !no_walreceiver,
    })
}

/// Proves that the startup process has handled the preceding SIGHUP, by making it confirm a pause of replay
/// twice (see the module documentation). Returns false if it does not confirm. Resumes replay afterwards.
async fn confirm_pause_twice(session: &Session, deadline: Deadline) -> Result<bool, SealError> {
    let confirmed = confirm_pause(session, deadline).await? && confirm_pause(session, deadline).await?;
    resume_replay(session).await?;
    Ok(confirmed)
}

async fn confirm_pause(session: &Session, deadline: Deadline) -> Result<bool, SealError> {
    const WHAT: &str = "ask the startup process to confirm";
    // Resume first, because an earlier pause proves nothing.
    session.batch(WHAT, "SELECT pg_wal_replay_resume(); SELECT pg_wal_replay_pause()").await?;
    let round = Deadline::after(REACTION_TIME.min(deadline.remaining()));
    loop {
        let state: String = session.value(WHAT, "SELECT pg_get_wal_replay_pause_state()", &[]).await?;
        if state == "paused" {
            return Ok(true);
        }
        if round.passed() {
            return Ok(false);
        }
        round.sleep(Duration::from_millis(1)).await;
    }
}

pub async fn resume_replay(session: &Session) -> Result<(), SealError> {
    session.rows("resume replay", "SELECT pg_wal_replay_resume()", &[]).await?;
    Ok(())
}

struct RecoveryProcesses {
    startup: Option<i32>,
    receivers: Vec<i32>,
    slot_sync: Option<i32>,
    /// Children of the postmaster without a process title.
    untitled: Vec<i32>,
}

async fn list_processes(
    layout: &Layout,
    session: &Session,
    cluster_name: &str,
) -> Result<RecoveryProcesses, SealError> {
    const WHAT: &str = "list the server's processes";
    // Call the function behind the view `pg_stat_activity` directly. The view also looks up role and database
    // names, and takes much longer to plan.
    const QUERY: &str = "SELECT pid, backend_type FROM pg_stat_get_activity(NULL)";
    let missing = || SealError::Processes(std::io::ErrorKind::NotFound.into());
    let children =
        list_children(layout, cluster_name).await.map_err(SealError::Processes)?.ok_or_else(missing)?;
    let rows = session.rows(WHAT, QUERY, &[]).await?;
    let mut startup = None;
    let mut receivers = Vec::new();
    let mut listed = Vec::new();
    for row in &rows {
        let pid: Option<i32> = column(WHAT, row, 0)?;
        let kind: Option<String> = column(WHAT, row, 1)?;
        let Some(pid) = pid else { continue };
        listed.push(pid);
        match kind.as_deref() {
            Some("startup") => startup = Some(pid),
            Some("walreceiver") => receivers.push(pid),
            _ => {}
        }
    }
    let unlisted = children.iter().filter(|c| c.looks_like_walreceiver() && !listed.contains(&c.pid));
    receivers.extend(unlisted.map(|c| c.pid));
    let untitled = children.iter().filter(|c| c.title.is_none() && !listed.contains(&c.pid)).map(|c| c.pid);
    let slot_sync = children.iter().find(|c| c.syncs_slots()).map(|c| c.pid);
    Ok(RecoveryProcesses { startup, receivers, slot_sync, untitled: untitled.collect() })
}

/// Sends SIGTERM. A SIGKILL would make PostgreSQL restart all its processes.
fn terminate(processes: &[i32]) -> Result<(), SealError> {
    processes.iter().try_for_each(|pid| signal(*pid, Signal::TERM)).map_err(SealError::Processes)
}
