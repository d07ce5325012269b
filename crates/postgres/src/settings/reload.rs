//! Reloads the configuration and waits until the postmaster has read it.
//!
//! `pg_reload_conf()` only sends a signal. The postmaster handles signals before it accepts the next
//! connection. So an answer to a new connection proves that the postmaster has read the configuration files.
//! Other processes may read the files later (P13). Tested by `tests/servers/settings.rs` and
//! `tests/servers/gate.rs`.

use std::time::Duration;

use crate::files::layout::Layout;
use crate::server::has_processed_signals;
use crate::server::session::{Session, SqlError, column};

/// Why the new configuration may not be in effect.
#[derive(Debug, thiserror::Error)]
pub enum ReloadError {
    #[error("cannot reload")]
    Sql(#[from] SqlError),
    #[error("the server has not read the configuration within {timeout:?}")]
    Timeout { timeout: Duration },
    /// A file has errors, so the server has not applied all of it.
    #[error("the configuration has errors: {}", .0.messages.join("; "))]
    Problems(FileErrors),
}

/// The errors in the configuration files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FileErrors {
    /// Each entry names the file and the line.
    pub messages: Vec<String>,
    /// Whether some are in `pg_hba.conf` or `pg_ident.conf`.
    pub in_access_rules: bool,
    /// The parameters of `postgresql.conf` whose lines PostgreSQL skips, while it applies all other lines.
    /// Each has one of the messages.
    pub skipped: Vec<String>,
}

/// Reloads and waits until the postmaster has read all files. Fails if a file has errors, except for
/// [`FileErrors::skipped`]: a user's wrong value must not stop a start or a promotion.
pub async fn reload(layout: &Layout, session: &Session, timeout: Duration) -> Result<(), ReloadError> {
    reload_and_judge(layout, session, timeout, |errors| errors.messages.len() > errors.skipped.len()).await
}

/// Like [`reload`], but fails on every error.
pub async fn reload_strictly(
    layout: &Layout,
    session: &Session,
    timeout: Duration,
) -> Result<(), ReloadError> {
    reload_and_judge(layout, session, timeout, |_| true).await
}

async fn reload_and_judge(
    layout: &Layout,
    session: &Session,
    timeout: Duration,
    is_failure: fn(&FileErrors) -> bool,
) -> Result<(), ReloadError> {
    request_reload(session).await?;
    let (read, problems) = tokio::join!(has_processed_signals(layout, timeout), find_errors(session));
    if let Some(problems) = problems?.filter(is_failure) {
        return Err(ReloadError::Problems(problems));
    }
    if read { Ok(()) } else { Err(ReloadError::Timeout { timeout }) }
}

/// Sends the reload signal without waiting.
pub(crate) async fn request_reload(session: &Session) -> Result<(), SqlError> {
    session.value::<bool>("request a reload", "SELECT pg_reload_conf()", &[]).await.map(|_| ())
}

/// Finds errors in the configuration files on disk. A change that only needs a restart is not an error.
pub async fn find_errors(session: &Session) -> Result<Option<FileErrors>, SqlError> {
    const WHAT: &str = "find errors in the configuration";
    const SETTINGS: &str = "\
SELECT name, format('%s line %s: %s: %s', regexp_replace(sourcefile, '.*/', ''), sourceline, name, error),
       (sourcefile LIKE '%/postgresql.conf' AND error = 'setting could not be applied') IS TRUE
  FROM pg_file_settings
 WHERE error IS NOT NULL AND error NOT LIKE '%cannot be changed without restarting the server'";
    const ACCESS: &str = "\
SELECT format('pg_hba.conf line %s: %s', line_number, error) FROM pg_hba_file_rules WHERE error IS NOT NULL
UNION ALL
SELECT format('pg_ident.conf line %s: %s', line_number, error) FROM pg_ident_file_mappings WHERE error IS NOT NULL";
    // `pg_file_settings` shows the same error for invalid values and for values that need a restart; only
    // `pending_restart` tells them apart. Query `pg_file_settings` first, because reading it sets that flag.
    let settings = session.rows(WHAT, SETTINGS, &[]).await?;
    let (waiting, access) = tokio::try_join!(
        async {
            if settings.is_empty() {
                Ok(None)
            } else {
                crate::settings::parameters::pending_restart(session).await.map(Some)
            }
        },
        session.rows(WHAT, ACCESS, &[])
    )?;
    let waiting = waiting.unwrap_or_default();
    let mut found = FileErrors { in_access_rules: !access.is_empty(), ..FileErrors::default() };
    for row in &settings {
        let name: Option<String> = column(WHAT, row, 0)?;
        if name.as_ref().is_none_or(|name| !waiting.contains(name)) {
            found.messages.push(column(WHAT, row, 1)?);
            let is_skipped: bool = column(WHAT, row, 2)?;
            found.skipped.extend(name.filter(|_| is_skipped));
        }
    }
    for row in &access {
        found.messages.push(column(WHAT, row, 0)?);
    }
    Ok((!found.messages.is_empty()).then_some(found))
}
