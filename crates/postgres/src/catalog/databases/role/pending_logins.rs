//! Keeps a login with a role's former password from succeeding as the role opens.
//!
//! PostgreSQL reads the password when a login begins, and `LOGIN` when it ends. So a role opens in three steps: it
//! gets its new password, the logins that have begun end, and it gets `LOGIN`. Tested by
//! `tests/servers/databases/closing.rs`.

use std::time::Duration;

use crate::server::session::{Session, SqlError};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A login is terminated after this many intervals. Its role is not visible, so it may be that of any client.
const MAX_POLLS: u32 = 150;

/// Returns when all logins that have begun on this server are over. Call this outside a transaction.
pub(super) async fn wait_for_pending_logins(session: &Session) -> Result<(), SqlError> {
    const WHAT: &str = "wait for the logins that have begun";
    // A login runs in a transaction. `pg_stat_activity` lacks its process, or from PostgreSQL 18 on its role.
    const PENDING: &str = "
        SELECT ARRAY(
            SELECT virtualxid FROM pg_locks l
             WHERE virtualxid = virtualtransaction
               AND NOT EXISTS (SELECT FROM pg_stat_activity a
                                WHERE a.pid = l.pid
                                  AND (backend_type NOT IN ('client backend', 'walsender') OR usesysid IS NOT NULL)))";
    const TERMINATE: &str = "SELECT count(pg_terminate_backend(pid)) FROM pg_locks
                              WHERE virtualxid = virtualtransaction AND virtualxid = ANY ($1::text[])";
    let mut pending: Vec<String> = session.value(WHAT, PENDING, &[]).await?;
    for _ in 0..MAX_POLLS {
        if pending.is_empty() {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let now: Vec<String> = session.value(WHAT, PENDING, &[]).await?;
        pending.retain(|login| now.contains(login));
    }
    let logins: i64 = session.value(WHAT, TERMINATE, &[&pending]).await?;
    tracing::info!(
        logins,
        "ended slow logins, because they could have the former password of a role that opens"
    );
    Ok(())
}
