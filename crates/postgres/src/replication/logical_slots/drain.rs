//! Lets consumers confirm the last commit while the primary still runs.
//!
//! `pg_upgrade` refuses a slot with unconfirmed transactions. A stopping server waits for its consumers, but first
//! ends their ordinary sessions, and Debezium then leaves without confirming.

use std::time::Duration;

use crate::command::deadline::Deadline;
use crate::server::session::{Session, SqlError};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Spares the agent, and the sessions with the role and address of a consumer.
const END_WRITERS: &str = "\
WITH sessions AS (SELECT * FROM pg_stat_get_activity(NULL))
SELECT count(pg_terminate_backend(pid)) > 0 FROM sessions s
 WHERE (backend_type = 'client backend' AND usesysid IS NOT NULL OR backend_xid IS NOT NULL
        OR backend_type LIKE 'logical replication%worker')
   AND (usesysid = 'postgres'::regrole AND application_name = 'matriarch' AND client_addr IS NULL) IS NOT TRUE
   AND NOT EXISTS (SELECT FROM sessions c JOIN pg_replication_slots ON active_pid = c.pid
                    WHERE slot_type = 'logical' AND c.usesysid = s.usesysid
                      AND c.client_addr IS NOT DISTINCT FROM s.client_addr)";
/// A consumer that has left cannot come back through the closed gate, so nothing waits for it.
const MISSING_BYTES: &str = "\
SELECT coalesce(sum(greatest($1::text::pg_lsn - confirmed_flush_lsn, 0)), 0)::int8 FROM pg_replication_slots
 WHERE slot_type = 'logical' AND active AND NOT temporary";
const BEHIND: &str = "\
SELECT ARRAY(SELECT slot_name::text FROM pg_replication_slots
              WHERE slot_type = 'logical' AND NOT temporary AND confirmed_flush_lsn < $1::text::pg_lsn)";
/// Changes whenever a transaction with an id ends.
const SNAPSHOT: &str = "SELECT pg_current_snapshot()::text";
/// This record is flushed soon, and unlike a commit it needs no confirmation itself.
const MARK: &str = "SELECT pg_log_standby_snapshot()::text";

#[derive(Debug, thiserror::Error)]
pub enum DrainError {
    #[error("sessions that may write do not end")]
    Writers,
    #[error("these slots are behind: {}", .0.join(", "))]
    Behind(Vec<String>),
    #[error(transparent)]
    Sql(#[from] SqlError),
}

pub async fn has_consumers(session: &Session) -> Result<bool, SqlError> {
    const QUERY: &str = "SELECT EXISTS (SELECT FROM pg_replication_slots WHERE slot_type = 'logical' AND active AND NOT temporary)";
    session.value("look for consumers", QUERY, &[]).await
}

/// Ends whatever may write, and waits until the connected consumers have confirmed every transaction. Gives up once
/// none of them has advanced for `patience`. The caller must keep new clients out.
pub async fn drain_slots(session: &Session, patience: Duration) -> Result<(), DrainError> {
    const WHAT: &str = "let the consumers confirm";
    let (mut deadline, mut last_missing) = (Deadline::after(patience), i64::MAX);
    let (mut marked, mut mark) = (String::new(), String::new());
    loop {
        let has_writers: bool = session.value(WHAT, END_WRITERS, &[]).await?;
        let snapshot: String = session.value(WHAT, SNAPSHOT, &[]).await?;
        if snapshot != marked {
            (marked, mark) = (snapshot, session.value(WHAT, MARK, &[]).await?);
        }
        let missing: i64 = session.value(WHAT, MISSING_BYTES, &[&mark]).await?;
        // A new mark raises the backlog, so an earlier minimum says nothing about progress.
        if missing < std::mem::replace(&mut last_missing, missing) {
            deadline = Deadline::after(patience);
        }
        if has_writers && deadline.passed() {
            return Err(DrainError::Writers);
        }
        if !has_writers && (missing == 0 || deadline.passed()) {
            let behind: Vec<String> = session.value(WHAT, BEHIND, &[&mark]).await?;
            return if behind.is_empty() { Ok(()) } else { Err(DrainError::Behind(behind)) };
        }
        deadline.sleep(POLL_INTERVAL).await;
    }
}
