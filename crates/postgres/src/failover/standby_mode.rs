//! Makes PostgreSQL start as a standby or as a primary, and points a running standby at another upstream.
//!
//! A member that is not allowed to lead must always have `standby.signal`, or it would start writable (P24).
//! Tested by `tests/servers/lifecycle.rs` and `tests/servers/crash.rs`.

use std::time::Duration;

use crate::files::durable::{self, DurableError};
use crate::files::layout::Layout;
use crate::files::tablespaces;
use crate::server::session::{Session, SqlError};
use crate::settings::reload::{ReloadError, reload};
use crate::settings::{ServerSettings, ServerSettingsError};

#[derive(Debug, thiserror::Error)]
pub enum FollowError {
    #[error("the settings have no primary_conninfo")]
    NoUpstream,
    #[error("cannot write primary_conninfo")]
    Settings(#[from] ServerSettingsError),
    #[error("cannot make the server follow its upstream")]
    Reload(#[from] ReloadError),
    #[error("cannot resume replay")]
    Resume(#[from] SqlError),
}

/// Durably marks the data directory to start as a standby. Call this before every start, unless the member
/// may lead.
pub async fn prepare_standby_start(layout: &Layout) -> Result<(), DurableError> {
    let (path, data) = (layout.standby_signal(), layout.data());
    durable::run_file_work_in_order(&path.clone(), move || {
        durable::write_if_changed(&path, b"", 0o600)?;
        // A restore may have left `recovery.signal` behind.
        let recovery = path.with_file_name("recovery.signal");
        durable::remove(&recovery)?;
        tablespaces::allow_below(&data)
    })
    .await
}

/// Durably removes all signal files, so that the server starts as a primary.
pub async fn prepare_primary_start(layout: &Layout) -> Result<(), DurableError> {
    let (path, data) = (layout.standby_signal(), layout.data());
    durable::run_file_work_in_order(&path.clone(), move || {
        durable::remove(&path)?;
        durable::remove(&path.with_file_name("recovery.signal"))?;
        // Crash recovery may have to replay `CREATE TABLESPACE`, which needs a writable `pg_tblspc`.
        // `tablespaces::refuse` makes the directory read-only again once the server runs.
        tablespaces::allow_below(&data)
    })
    .await
}

/// The server may still execute a statement for this long after the session that sent it has ended.
const LATE_STATEMENT_DELAY: Duration = Duration::from_millis(100);

const RESUME: &str = "\
SELECT pg_wal_replay_resume()
 WHERE pg_is_in_recovery() AND pg_get_wal_replay_pause_state() <> 'not paused'";

/// Makes a running standby stream from `settings.protocol.upstream`, without a restart. The caller must check
/// that the upstream's life and timeline history match the record (I11).
///
/// Also resumes replay, because sealing pauses replay and may have been interrupted. The server may execute
/// that pause request late, even after the first resume. So this function resumes twice.
///
/// PostgreSQL itself pauses replay if some parameters are lower than on the primary (P19). In that case,
/// resuming shuts the server down, and the agent starts it again with higher values.
pub async fn follow_upstream(
    layout: &Layout,
    session: &Session,
    settings: &ServerSettings,
    timeout: Duration,
) -> Result<(), FollowError> {
    if settings.protocol.upstream.is_none() {
        return Err(FollowError::NoUpstream);
    }
    settings.write_protocol(layout).await?;
    reload(layout, session, timeout).await?;
    session.rows("resume replay", RESUME, &[]).await?;
    tokio::time::sleep(LATE_STATEMENT_DELAY).await;
    session.rows("resume replay", RESUME, &[]).await?;
    Ok(())
}
