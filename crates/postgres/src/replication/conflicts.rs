//! Finds out whether a standby's replay waits for a query, and ends the sessions that may be the cause.
//!
//! Lowering `max_standby_streaming_delay` would not help, because the startup process reads no new settings
//! while it waits (P13). Tested by `tests/agent/src/pools/reporting.rs`.
//!
//! PostgreSQL does not show which session replay waits for, but it cannot be one without a transaction.

use crate::server::session::{Session, SqlError};

/// Which sessions to end, because PostgreSQL does not show the one that replay waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Suspects {
    /// Every client session. An election must not depend on finding the right one.
    AllSessions,
    /// The sessions with an open transaction, and those only while replay waits for a query.
    OpenTransactions,
}

/// Whether replay waits for a snapshot, a lock or a buffer pin of a query.
pub async fn is_replay_blocked(session: &Session) -> Result<bool, SqlError> {
    // PostgreSQL 19 has renamed `BufferPin` to `BufferCleanup`.
    const QUERY: &str = "\
SELECT EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE backend_type = 'startup'
   AND (wait_event_type = 'Lock' OR wait_event IN
        ('RecoveryConflictSnapshot', 'RecoveryConflictTablespace', 'BufferPin', 'BufferCleanup')))";
    session.value("observe the startup process", QUERY, &[]).await
}

/// Ends client sessions, but not the agent's. Returns their number.
pub async fn end_blocking_sessions(session: &Session, suspects: Suspects) -> Result<usize, SqlError> {
    const ALL: &str = "\
SELECT pg_terminate_backend(pid) FROM pg_stat_activity
 WHERE backend_type = 'client backend' AND application_name <> 'matriarch'";
    // Each transaction locks its own virtual id. Unlike `xact_start`, that needs no `track_activities`.
    const IN_TRANSACTION: &str = "\
SELECT pg_terminate_backend(pid) FROM pg_stat_activity
 WHERE backend_type = 'client backend' AND (application_name <> 'matriarch' OR usename <> current_user)
   AND pid IN (SELECT pid FROM pg_locks WHERE locktype = 'virtualxid')";
    let query = match suspects {
        Suspects::AllSessions => ALL,
        Suspects::OpenTransactions if is_replay_blocked(session).await? => IN_TRANSACTION,
        Suspects::OpenTransactions => return Ok(0),
    };
    Ok(session.rows("end sessions that may block replay", query, &[]).await?.len())
}
