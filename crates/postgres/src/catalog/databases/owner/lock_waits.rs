//! Takes the locks of a change of owner so that no client becomes the victim of a deadlock.
//!
//! A session looks for a deadlock once, when it has waited for `deadlock_timeout`, and aborts itself if it finds one.
//! So the change looks much sooner, and stops waiting before any client looks. After giving way, it begins again with
//! the object that was in use, and thus learns the order in which clients take their locks.

use std::time::Duration;

use tokio::time::Instant;
use tokio_postgres::error::SqlState;

use crate::catalog::databases::DatabasesError;
use crate::server::session::{Session, SqlError};

/// Clients queue behind a lock request, so a long `deadlock_timeout` must not prolong it.
const LONGEST_WAIT: Duration = Duration::from_secs(2);
/// No new transaction begins after this time. The agent's other work waits meanwhile.
const PATIENCE: Duration = Duration::from_secs(5);

/// The time in which one transaction may wait for locks.
pub(super) struct LockWindow {
    end: Instant,
}

impl LockWindow {
    /// Call this in the transaction, before its first lock on a user's object.
    pub(super) async fn open(session: &Session) -> Result<Self, SqlError> {
        // A client that waits already will look sooner, and could be part of a cycle.
        const MILLISECONDS: &str = "
            SELECT (1000 * extract(epoch FROM timeout / 2 + least('0', (
                       SELECT min(waitstart) FROM pg_locks WHERE waitstart > clock_timestamp() - timeout
                   ) - clock_timestamp())))::int8
              FROM CAST(current_setting('deadlock_timeout') AS interval) AS timeout";
        let began = Instant::now();
        let left: i64 = session.value("find how long a lock may be awaited", MILLISECONDS, &[]).await?;
        session.batch("give way in deadlocks", "SET LOCAL deadlock_timeout = '20ms'").await?;
        let left = Duration::from_millis(u64::try_from(left).unwrap_or_default());
        Ok(Self { end: began + left.min(LONGEST_WAIT) })
    }

    /// Runs a statement that locks `object`. Later statements of the transaction do not wait for locks.
    pub(super) async fn run(
        &self,
        session: &Session,
        object: &str,
        statement: &str,
    ) -> Result<(), DatabasesError> {
        // Zero would mean no limit.
        let left = self.end.saturating_duration_since(Instant::now()).as_millis().max(1);
        let limited = format!("SET LOCAL lock_timeout = {left}; {statement}; SET LOCAL lock_timeout = 1");
        match session.batch("give an object of the former owner to the new one", &limited).await {
            Err(error) if has_given_way(&error) => Err(DatabasesError::OwnerChangeBlocked {
                object: object.to_owned(),
                is_deadlock: error.code() == Some(&SqlState::T_R_DEADLOCK_DETECTED),
            }),
            other => Ok(other?),
        }
    }
}

fn has_given_way(error: &SqlError) -> bool {
    matches!(error.code(), Some(&SqlState::LOCK_NOT_AVAILABLE | &SqlState::T_R_DEADLOCK_DETECTED))
}

/// Decides whether a transaction that has given way is repeated, and what it locks first.
pub(super) struct Retries {
    began: Instant,
    last_began: Instant,
    /// The objects that were in use, the latest one first.
    contended: Vec<String>,
}

impl Retries {
    pub(super) fn new() -> Self {
        Self { began: Instant::now(), last_began: Instant::now(), contended: Vec::new() }
    }

    pub(super) fn contended(&self) -> &[String] {
        &self.contended
    }

    /// Returns `error` unless another transaction may succeed. Clients first get as much time as they have lost.
    pub(super) async fn wait_after(&mut self, error: DatabasesError) -> Result<(), DatabasesError> {
        if self.began.elapsed() > PATIENCE {
            return Err(error);
        }
        match &error {
            DatabasesError::OwnerChangeBlocked { object, is_deadlock } => {
                // No order helps against a long transaction.
                if !is_deadlock && self.contended.first() == Some(object) {
                    return Err(error);
                }
                self.contended.retain(|other| other != object);
                self.contended.insert(0, object.clone());
            }
            DatabasesError::Sql(cause) if has_given_way(cause) => {}
            _ => return Err(error),
        }
        tokio::time::sleep(self.last_began.elapsed().min(LONGEST_WAIT)).await;
        self.last_began = Instant::now();
        Ok(())
    }
}
