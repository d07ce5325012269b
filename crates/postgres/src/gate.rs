//! Opens and closes the gate, which keeps clients out of a server before it may serve (§4 steps 6 and 8, I13).
//!
//! To close it, the agent writes `pg_hba.conf`, reloads, and ends every client session until none is left, including
//! those that still authenticate. A session that stayed open on a standby could write right after the promotion (P21).
//! Tested by `tests/servers/gate.rs`.

use std::collections::BTreeSet;
use std::time::Duration;

use rustix::process::Signal;

use crate::deadline::Deadline;
use crate::layout::Layout;
use crate::procfs;
use crate::reload::{ReloadError, reload};
use crate::server::{postmaster_pid, signal};
use crate::session::{Session, SqlError, column};
use crate::settings::{GateState, Settings, SettingsError};

/// Why the gate could not be opened or closed.
#[derive(Debug, thiserror::Error)]
pub enum GateError {
    #[error("the settings ask for another position of the gate")]
    WrongState,
    #[error("cannot write the gate")]
    Settings(#[from] SettingsError),
    #[error("cannot make the server use the gate")]
    Reload(#[from] ReloadError),
    #[error("cannot end client sessions")]
    Sql(#[from] SqlError),
    #[error("cannot list the server's processes")]
    Processes(#[source] std::io::Error),
    /// Client sessions are left, or processes that have a socket and that PostgreSQL does not list.
    #[error("processes {left:?} may still serve clients after {bound:?}")]
    Left { left: BTreeSet<i32>, bound: Duration },
}

/// Closes the gate and ends every client session. `settings.hba.gate` must be `Closed`.
pub async fn close(
    layout: &Layout,
    session: &Session,
    settings: &Settings,
    bound: Duration,
) -> Result<(), GateError> {
    let deadline = shut(layout, session, settings, bound).await?;
    end_clients(layout, session, deadline).await
}

/// Applies other changes of `settings.hba` while the gate stays closed. Does not end sessions that still authenticate,
/// since they can only be replication. `settings.hba.gate` must be `Closed`.
pub async fn keep_closed(
    layout: &Layout,
    session: &Session,
    settings: &Settings,
    bound: Duration,
) -> Result<(), GateError> {
    let deadline = shut(layout, session, settings, bound).await?;
    if end_sessions(session).await?.clients.is_empty() {
        return Ok(());
    }
    // There are clients, so the gate was open.
    end_clients(layout, session, deadline).await
}

/// Writes the closed `pg_hba.conf` and reloads it. Returns the deadline for the rest.
async fn shut(
    layout: &Layout,
    session: &Session,
    settings: &Settings,
    bound: Duration,
) -> Result<Deadline, GateError> {
    if settings.hba.gate != GateState::Closed {
        return Err(GateError::WrongState);
    }
    let deadline = Deadline::after(bound);
    settings.write_hba(layout).await?;
    reload(layout, session, deadline.remaining()).await?;
    Ok(deadline)
}

/// Opens the gate. `settings.hba.gate` must be `Open`.
///
/// Ends no session: [`close`] has left no client, and the old file refuses new ones until the reload. Waiting for a
/// moment without connections could take for ever, because clients reconnect all the time.
pub async fn open(
    layout: &Layout,
    session: &Session,
    settings: &Settings,
    bound: Duration,
) -> Result<(), GateError> {
    if settings.hba.gate != GateState::Open {
        return Err(GateError::WrongState);
    }
    settings.write_hba(layout).await?;
    reload(layout, session, bound).await?;
    Ok(())
}

/// Updates the list of members that may stream, without a change of the gate, and reloads if it has changed.
pub async fn admit_members(
    layout: &Layout,
    session: &Session,
    settings: &Settings,
    bound: Duration,
) -> Result<(), GateError> {
    if settings.write_hba(layout).await? {
        reload(layout, session, bound).await?;
    }
    Ok(())
}

const WHAT: &str = "end client sessions";

/// Lists the sessions that are logged in, and ends those of clients, except the agent's own. Physical walsenders stay.
/// Logical ones, which are connected to a database, count as clients because they can run any statement. Skips the
/// state `starting`, in which version 18 and later list sessions that are still authenticating.
///
/// This reads the function behind `pg_stat_activity`, because the view also looks up names and takes much longer to
/// plan.
const SESSIONS: &str = "\
SELECT pid, CASE WHEN (backend_type = 'client backend' OR backend_type = 'walsender' AND datid IS NOT NULL)
                  AND pid <> pg_backend_pid()
                  AND NOT (usesysid IS NOT DISTINCT FROM 'postgres'::regrole
                           AND application_name = 'matriarch' AND client_addr IS NULL)
                 THEN pg_terminate_backend(pid) END
  FROM pg_stat_get_activity(NULL) WHERE state IS DISTINCT FROM 'starting'";

/// Ends all client sessions after the reload. A backend uses the `pg_hba.conf` from the time of its fork, so only
/// processes in the first listing can authenticate with the old file. Later ones are ignored: the new file refuses
/// them, and they may never stop coming.
///
/// A process is still authenticating if it has a socket and PostgreSQL does not list it as logged in. An unlisted
/// process without a socket is a background worker without a database. Process titles are less reliable, because users
/// can switch their updates off.
async fn end_clients(layout: &Layout, session: &Session, deadline: Deadline) -> Result<(), GateError> {
    let mut early: Option<BTreeSet<i32>> = None;
    loop {
        // List the processes before the sessions, so that nobody can log in between the two and be missed.
        let there = processes(layout)?;
        let Sessions { admitted, clients } = end_sessions(session).await?;
        let early = early.get_or_insert_with(|| there.clone());
        early
            .retain(|pid| there.contains(pid) && !admitted.contains(pid) && procfs::may_serve_a_client(*pid));
        for pid in early.iter() {
            signal(*pid, Signal::TERM).map_err(GateError::Processes)?;
        }
        if clients.is_empty() && early.is_empty() {
            return Ok(());
        }
        if deadline.passed() {
            return Err(GateError::Left { left: &clients | early, bound: deadline.bound() });
        }
        deadline.sleep(Duration::from_millis(2)).await;
    }
}

/// The process ids of sessions that PostgreSQL lists as logged in.
#[derive(Default)]
struct Sessions {
    admitted: BTreeSet<i32>,
    /// Client sessions, which were asked to end.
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
fn processes(layout: &Layout) -> Result<BTreeSet<i32>, GateError> {
    let missing = || GateError::Processes(std::io::ErrorKind::NotFound.into());
    let postmaster = postmaster_pid(layout).ok_or_else(missing)?;
    let children = procfs::children(postmaster, "").map_err(GateError::Processes)?;
    Ok(children.iter().map(|child| child.pid).collect())
}
