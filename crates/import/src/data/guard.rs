//! Gives way when the import blocks a session of the source.
//!
//! While a request for an exclusive lock waits for the import, every later reader of that table waits too.
//! Statements such as `CREATE INDEX CONCURRENTLY` wait for its snapshot.

use std::time::Duration;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use tokio::time::Instant;

use crate::ImportFailure;
use crate::foreign::{ForeignDatabase, ForeignError, ForeignSession};

const BLOCKING_LIMIT: Duration = Duration::from_secs(10);
const INTERVAL: Duration = Duration::from_millis(500);
/// While the source does not answer, the import cannot know whom it blocks.
const SILENCE_LIMIT: Duration = Duration::from_secs(30);

/// Needs no privilege. On a standby, the waiter is the process that replays WAL.
const WAITER: &str = "
    WITH ours AS (SELECT pid FROM pg_stat_activity WHERE usename = session_user AND datname = current_database()
                     AND application_name = current_setting('application_name')),
         waiters AS MATERIALIZED (
             SELECT pid, relation FROM pg_locks WHERE NOT granted AND locktype IN ('relation', 'virtualxid'))
    SELECT pid, relation::regclass::text AS table, blockers
    FROM waiters w, LATERAL (SELECT array_agg(pid) AS blockers FROM unnest(pg_blocking_pids(w.pid)) pid
                             WHERE pid IN (TABLE ours)) b
    WHERE blockers IS NOT NULL LIMIT 1";

const END_OWN_SESSIONS: &str = "
    SELECT pg_terminate_backend(pid) FROM pg_stat_activity
    WHERE pid = ANY ($1::int[]) AND usename = session_user AND application_name = current_setting('application_name')";

#[derive(Deserialize)]
struct LockWaiter {
    pid: i32,
    table: Option<String>,
    blockers: Vec<i32>,
}

/// Runs `work`, but drops it if it keeps sessions of the source waiting, or if the source stops answering.
pub(super) async fn unless_blocking<T>(
    source: &ForeignDatabase,
    work: impl Future<Output = Result<T, ImportFailure>>,
) -> Result<T, ImportFailure> {
    let mut session = source.session().await?.with_timeout(SILENCE_LIMIT);
    let outcome = tokio::select! {
        done = work => Ok(done),
        waiter = wait_for_blocking(&mut session) => Err(waiter?),
    };
    let result = match outcome {
        Ok(done) => done,
        Err(LockWaiter { pid, table, blockers }) => {
            // Before version 14, a busy session does not notice that its program was killed.
            let blockers = [json!(blockers)];
            let _ =
                session.rows::<IgnoredAny>("end the import's sessions", END_OWN_SESSIONS, &blockers).await;
            let cause =
                table.map_or_else(|| "snapshot".to_owned(), |it| format!("lock on {}", text::printable(&it)));
            Err(ImportFailure::Blocking { pid, cause, waited: BLOCKING_LIMIT })
        }
    };
    session.close().await;
    result
}

/// Waiters that follow each other without a gap count as one, because the queue behind them is the same.
async fn wait_for_blocking(session: &mut ForeignSession) -> Result<LockWaiter, ForeignError> {
    let mut since = None;
    loop {
        tokio::time::sleep(INTERVAL).await;
        match session.rows("look for sessions that wait for the import", WAITER, &[]).await?.pop() {
            None => since = None,
            Some(waiter) => {
                if since.get_or_insert_with(Instant::now).elapsed() + INTERVAL >= BLOCKING_LIMIT {
                    return Ok(waiter);
                }
            }
        }
    }
}
