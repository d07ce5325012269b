//! Opens and closes the gate: the `pg_hba.conf` that keeps clients out until a new primary may serve them
//! (§4 steps 6 and 8, I13).
//!
//! To close the gate, the agent writes `pg_hba.conf`, reloads, and terminates all client sessions, including
//! those that are still authenticating. A session that stayed open on a standby could write right after the
//! promotion (P21). Tested by `tests/servers/gate.rs`.

use std::collections::BTreeSet;
use std::time::Duration;

use rustix::process::Signal;

use crate::command::deadline::Deadline;
use crate::command::procfs;
use crate::files::layout::Layout;
use crate::server::session::{Session, SqlError, column};
use crate::server::{list_children, signal};
use crate::settings::reload::{ReloadError, reload};
use crate::settings::{GateState, ServerSettings, ServerSettingsError};

#[derive(Debug, thiserror::Error)]
pub enum GateError {
    #[error("the new pg_hba.conf does not admit or reject clients as requested")]
    WrongState,
    #[error("cannot write pg_hba.conf")]
    Settings(#[from] ServerSettingsError),
    #[error("cannot make the server load pg_hba.conf")]
    Reload(#[from] ReloadError),
    #[error("cannot end client sessions")]
    Sql(#[from] SqlError),
    #[error("cannot list the server's processes")]
    Processes(#[source] std::io::Error),
    /// The timeout passed, and there are still client sessions or processes that may be authenticating a
    /// client.
    #[error("processes {left:?} may still serve clients after {timeout:?}")]
    Left { left: BTreeSet<i32>, timeout: Duration },
}

/// Closes the gate and ends every client session. `settings.hba.gate` must be `Closed`.
pub async fn close(
    layout: &Layout,
    session: &Session,
    settings: &ServerSettings,
    timeout: Duration,
) -> Result<(), GateError> {
    let deadline = write_closed_gate(layout, session, settings, timeout).await?;
    end_clients(layout, session, deadline).await
}

/// Applies changes of `settings.hba` when the gate is already closed. Unlike [`close`], this does not
/// terminate connections that are still authenticating, because the closed gate already keeps clients out.
/// `settings.hba.gate` must be `Closed`.
pub async fn keep_closed(
    layout: &Layout,
    session: &Session,
    settings: &ServerSettings,
    timeout: Duration,
) -> Result<(), GateError> {
    let deadline = write_closed_gate(layout, session, settings, timeout).await?;
    if end_sessions(session).await?.clients.is_empty() {
        return Ok(());
    }
    // There are clients, so the gate was open after all. Continue as `close` does.
    end_clients(layout, session, deadline).await
}

/// Returns the deadline for the remaining steps.
async fn write_closed_gate(
    layout: &Layout,
    session: &Session,
    settings: &ServerSettings,
    timeout: Duration,
) -> Result<Deadline, GateError> {
    if settings.hba.gate != GateState::Closed {
        return Err(GateError::WrongState);
    }
    let deadline = Deadline::after(timeout);
    settings.write_hba(layout).await?;
    reload(layout, session, deadline.remaining()).await?;
    Ok(deadline)
}

/// Opens the gate. `settings.hba.gate` must be `Open`.
///
/// Unlike [`close`], this terminates nothing, because the closed gate has admitted no client. Nor does it
/// wait for pending connections to end: clients keep reconnecting, so the wait might never end.
pub async fn open(
    layout: &Layout,
    session: &Session,
    settings: &ServerSettings,
    timeout: Duration,
) -> Result<(), GateError> {
    if settings.hba.gate != GateState::Open {
        return Err(GateError::WrongState);
    }
    settings.write_hba(layout).await?;
    reload(layout, session, timeout).await?;
    Ok(())
}

/// Updates the list of members that may stream, and reloads if the list has changed. This writes the whole
/// `pg_hba.conf`, so `settings.hba.gate` must be the gate's current state.
pub async fn admit_members(
    layout: &Layout,
    session: &Session,
    settings: &ServerSettings,
    timeout: Duration,
) -> Result<(), GateError> {
    if settings.write_hba(layout).await? {
        reload(layout, session, timeout).await?;
    }
    Ok(())
}

const WHAT: &str = "end client sessions";

/// Lists all logged-in sessions, and terminates the client sessions among them. Logical walsenders count as
/// clients, because they can run any statement. Physical walsenders and the agent's own sessions do not. A
/// session in the state `starting` (PostgreSQL 18 and later) is still authenticating, so it is not listed.
///
/// The query calls `pg_stat_get_activity` directly. The view `pg_stat_activity` would also look up role and
/// database names, and takes much longer to plan.
const SESSIONS: &str = "\
SELECT pid, CASE WHEN (backend_type = 'client backend' OR backend_type = 'walsender' AND datid IS NOT NULL)
                  AND pid <> pg_backend_pid()
                  AND NOT (usesysid IS NOT DISTINCT FROM 'postgres'::regrole
                           AND application_name = 'matriarch' AND client_addr IS NULL)
                 THEN pg_terminate_backend(pid) END
  FROM pg_stat_get_activity(NULL) WHERE state IS DISTINCT FROM 'starting'";

/// Terminates all client sessions. Call this after the server has reloaded the closed `pg_hba.conf`.
///
/// A backend uses the `pg_hba.conf` that was in effect when it was forked. So a backend that exists when this
/// function begins may still authenticate with the old file, and must be terminated too. There is no wait for
/// later backends: the new file rejects their clients, and new ones may keep coming.
///
/// A process counts as authenticating if `SESSIONS` does not list it and it has a socket. Background workers
/// without a database connection are not listed either, but they have no socket. Process titles cannot tell
/// the two apart, because users can turn `update_process_title` off.
///
/// Thousands of sessions need a while to exit, so the deadline begins anew whenever fewer are left than ever.
async fn end_clients(layout: &Layout, session: &Session, mut deadline: Deadline) -> Result<(), GateError> {
    let mut forked_before_reload: Option<BTreeSet<i32>> = None;
    let mut fewest = None;
    loop {
        // List the processes before the sessions, so that a client that logs in between the two listings is
        // not missed.
        let running = processes(layout).await?;
        let Sessions { admitted, clients } = end_sessions(session).await?;
        let forked_before_reload = forked_before_reload.get_or_insert_with(|| running.clone());
        forked_before_reload.retain(|pid| {
            running.contains(pid) && !admitted.contains(pid) && procfs::may_serve_a_client(*pid)
        });
        for pid in forked_before_reload.iter() {
            signal(*pid, Signal::TERM).map_err(GateError::Processes)?;
        }
        if clients.is_empty() && forked_before_reload.is_empty() {
            return Ok(());
        }
        let left = clients.len() + forked_before_reload.len();
        if left < *fewest.get_or_insert(left) {
            fewest = Some(left);
            deadline = Deadline::after(deadline.timeout());
        }
        if deadline.passed() {
            return Err(GateError::Left {
                left: &clients | forked_before_reload,
                timeout: deadline.timeout(),
            });
        }
        deadline.sleep(Duration::from_millis(2)).await;
    }
}

/// Ends every connection without SQL, also the agent's. Call this after the postmaster has loaded the closed
/// `pg_hba.conf`, on a standby that does not stream.
pub async fn end_all_connections(layout: &Layout, timeout: Duration) -> Result<(), GateError> {
    let deadline = Deadline::after(timeout);
    let mut left = processes(layout).await?;
    loop {
        left.retain(|pid| procfs::may_serve_a_client(*pid));
        if left.is_empty() {
            return Ok(());
        }
        if deadline.passed() {
            return Err(GateError::Left { left, timeout });
        }
        for pid in &left {
            signal(*pid, Signal::TERM).map_err(GateError::Processes)?;
        }
        deadline.sleep(Duration::from_millis(2)).await;
    }
}

/// The process ids of sessions that PostgreSQL lists as logged in.
#[derive(Default)]
struct Sessions {
    admitted: BTreeSet<i32>,
    /// The client sessions in `admitted`. They have been told to terminate.
    clients: BTreeSet<i32>,
}

async fn end_sessions(session: &Session) -> Result<Sessions, GateError> {
    let mut sessions = Sessions::default();
    for row in session.rows(WHAT, SESSIONS, &[]).await? {
        let pid = column(WHAT, &row, 0)?;
        sessions.admitted.insert(pid);
        if column::<Option<bool>>(WHAT, &row, 1)?.is_some() {
            sessions.clients.insert(pid);
        }
    }
    Ok(sessions)
}

/// The server's processes as the kernel lists them.
async fn processes(layout: &Layout) -> Result<BTreeSet<i32>, GateError> {
    let missing = || GateError::Processes(std::io::ErrorKind::NotFound.into());
    let children = list_children(layout, "").await.map_err(GateError::Processes)?.ok_or_else(missing)?;
    Ok(children.iter().map(|child| child.pid).collect())
}
