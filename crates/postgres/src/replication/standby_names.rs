//! Changes `synchronous_standby_names` and proves that the new value is in effect (§4 step 7a, I7, P5).
//!
//! `SHOW` is no proof. A backend waits for standbys only if a flag in shared memory is set, and only the
//! checkpointer updates that flag. So a change that turns the waiting on is proven by a test commit that is
//! *seen* waiting in `pg_stat_activity`. Tested by `tests/servers/standby_names.rs`.

use std::time::Duration;

use ha::Names;
use tokio_postgres::error::SqlState;

use crate::command::deadline::Deadline;
use crate::files::layout::Layout;
use crate::server::session::{ConnectError, Session, SessionOptions, SqlError};
use crate::settings::reload::{ReloadError, reload};
use crate::settings::{ServerSettings, ServerSettingsError};

/// Why the new `synchronous_standby_names` may not be in effect.
#[derive(Debug, thiserror::Error)]
pub enum NamesError {
    #[error("cannot write the names")]
    Settings(#[from] ServerSettingsError),
    #[error("cannot make the server read the names")]
    Reload(#[from] ReloadError),
    #[error("cannot verify that synchronous_standby_names is in effect")]
    Sql(#[from] SqlError),
    /// The previous value is still in effect.
    #[error("cannot connect for the probe")]
    Connect(#[from] ConnectError),
    #[error("no commit was seen waiting within {timeout:?}: synchronous_standby_names is not in effect")]
    NotInForce { timeout: Duration },
}

/// Applies `settings.protocol.names` on a primary. `from` is the previous value, or [`Names::Unknown`].
///
/// - If commits must wait from now on and are not known to wait already, this function first sets a
///   placeholder name that no standby has. It proves that commits wait, and then sets the real names.
/// - Otherwise it only writes the configuration file and reloads. After a change from one quorum to another,
///   processes may use either quorum for a while. That is safe, because the record lists both (§6).
///
/// To make every walsender use the new names, terminate the walsenders afterwards.
pub async fn apply_standby_names(
    layout: &Layout,
    session: &Session,
    settings: &ServerSettings,
    from: &Names,
    timeout: Duration,
) -> Result<(), NamesError> {
    let deadline = Deadline::after(timeout);
    let waits = |names: &Names| matches!(names, Names::Placeholder | Names::Quorum { .. });
    if waits(&settings.protocol.names) && !waits(from) {
        // The placeholder stops all commits, so it is set only once the probe has its session.
        let probe = open_probe(layout, deadline).await?;
        let mut first = settings.clone();
        first.protocol.names = Names::Placeholder;
        write_names(layout, session, &first, deadline).await?;
        watch_probe(&probe, session, deadline.remaining()).await?;
        if settings.protocol.names == Names::Placeholder {
            return Ok(());
        }
    }
    write_names(layout, session, settings, deadline).await
}

async fn write_names(
    layout: &Layout,
    session: &Session,
    settings: &ServerSettings,
    deadline: Deadline,
) -> Result<(), NamesError> {
    settings.write_protocol(layout).await?;
    reload(layout, session, deadline.remaining()).await?;
    Ok(())
}

/// Proves that commits wait for standbys: makes a test commit and checks that its wait event is `SyncRep`.
/// `synchronous_standby_names` must already be the placeholder, a name that no standby has.
///
/// Nothing but a standby ends that wait. So a commit that still waits is the proof for later calls too.
pub async fn prove_commits_wait(
    layout: &Layout,
    session: &Session,
    timeout: Duration,
) -> Result<(), NamesError> {
    let deadline = Deadline::after(timeout);
    watch_probe(&open_probe(layout, deadline).await?, session, deadline.remaining()).await
}

async fn open_probe(layout: &Layout, deadline: Deadline) -> Result<Session, ConnectError> {
    let open = |is_walsender| {
        let options = SessionOptions {
            overrides: &[("synchronous_commit", "on")],
            statement_timeout: Duration::ZERO,
            is_walsender,
            ..SessionOptions::default()
        };
        Session::open_with(layout, deadline.remaining(), options)
    };
    match open(false).await {
        // Clients that log in as superusers can hold the reserved connections too.
        Err(error) if error.has_code(&SqlState::TOO_MANY_CONNECTIONS) => open(true).await,
        other => other,
    }
}

async fn watch_probe(probe: &Session, session: &Session, timeout: Duration) -> Result<(), NamesError> {
    const COMMIT: &str = "SELECT pg_logical_emit_message(true, 'matriarch', 'probe')";
    let deadline = Deadline::after(timeout);
    if is_own_commit_waiting(session).await? {
        return Ok(());
    }
    let keep_committing = async {
        // A commit that returns proves nothing: the checkpointer may not have set its flag yet.
        loop {
            if let Err(error) = probe.batch("commit the probe", COMMIT).await {
                return Err(error.into());
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let watch = async {
        while !deadline.passed() {
            if is_own_commit_waiting(session).await? {
                return Ok(());
            }
            deadline.sleep(Duration::from_millis(2)).await;
        }
        Err(NamesError::NotInForce { timeout })
    };
    tokio::select! {
        failed = keep_committing => failed,
        seen = watch => seen,
    }
}

async fn is_own_commit_waiting(session: &Session) -> Result<bool, SqlError> {
    const QUERY: &str = "\
SELECT EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE wait_event = 'SyncRep'
                  AND usesysid = 'postgres'::regrole AND application_name = 'matriarch' AND client_addr IS NULL)";
    session.value("observe the probe", QUERY, &[]).await
}
