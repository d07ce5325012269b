//! Gets a primary's logical slots copied to its standbys.

use std::time::Duration;

use rustix::process::Signal;

use crate::files::layout::Layout;
use crate::server::replication_connection::{ReplicationConnectionError, set_failover};
use crate::server::session::{Session, SqlError, column};
use crate::server::signal;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, thiserror::Error)]
pub enum SyncError {
    #[error(transparent)]
    Sql(#[from] SqlError),
    #[error("cannot make the slot a failover slot")]
    Alter(#[from] ReplicationConnectionError),
    #[error("cannot wake the slot sync worker")]
    Signal(#[from] std::io::Error),
}

/// Makes `name` a failover slot. The command waits for the slot, and only then is the consumer ended. So one
/// that reconnects at once still comes second.
pub async fn make_failover_slot(
    layout: &Layout,
    session: &Session,
    name: &str,
    timeout: Duration,
) -> Result<(), SyncError> {
    const WAITING: &str = "\
SELECT pid FROM pg_stat_get_activity(NULL)
 WHERE backend_type = 'walsender' AND datid IS NULL AND application_name = 'matriarch'
   AND wait_event = 'ReplicationSlotDrop'";
    const END_CONSUMER: &str = "\
SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots
 WHERE slot_name = $1::text::name AND NOT failover AND active_pid <> $2";
    const WHAT: &str = "take a slot from its consumer";
    let mut altering = std::pin::pin!(set_failover(layout, name, timeout));
    loop {
        let altered = tokio::time::timeout(POLL_INTERVAL, &mut altering).await;
        for row in session.rows(WHAT, WAITING, &[]).await? {
            let pid: i32 = column(WHAT, &row, 0)?;
            if altered.is_ok() {
                // A walsender that waits does not notice that its client has given up.
                session.rows(WHAT, "SELECT pg_terminate_backend($1)", &[&pid]).await?;
            } else {
                session.rows(WHAT, END_CONSUMER, &[&name, &pid]).await?;
            }
        }
        if let Ok(altered) = altered {
            return Ok(altered?);
        }
    }
}

/// Logs the running transactions. A new copy gets ready only once the consumer has passed such a record.
pub async fn log_snapshot(session: &Session) -> Result<(), SqlError> {
    session
        .rows("log the running transactions", "SELECT pg_log_standby_snapshot()::text", &[])
        .await
        .map(drop)
}

/// Makes a standby copy the slots now. Its worker sleeps for up to 30 seconds while nothing changes.
pub async fn wake_worker(session: &Session) -> Result<(), SyncError> {
    const WHAT: &str = "find the slot sync worker";
    const QUERY: &str = "SELECT pid FROM pg_stat_get_activity(NULL) WHERE backend_type = 'slotsync worker'";
    for row in session.rows(WHAT, QUERY, &[]).await? {
        signal(column(WHAT, &row, 0)?, Signal::HUP)?;
    }
    Ok(())
}

/// Whether a standby's worker has got through a round, or is busy with a long one. It exits at the first slot that
/// it cannot copy, such as one whose copy is ahead of a new primary's slot, and never reaches the later ones.
pub async fn is_worker_copying(session: &Session) -> Result<bool, SqlError> {
    const QUERY: &str = "\
SELECT EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE backend_type = 'slotsync worker'
                  AND (wait_event = 'ReplicationSlotsyncMain' OR backend_start < now() - interval '5 s'))";
    session.value("look at the slot sync worker", QUERY, &[]).await
}

/// Drops a slot of a standby. If it is in use, only ends its consumer, so call this until the slot is gone.
pub async fn drop_on_standby(session: &Session, name: &str) -> Result<(), SqlError> {
    const DROP: &str = "\
SELECT CASE WHEN active THEN pg_terminate_backend(active_pid)::text
            ELSE pg_drop_replication_slot(slot_name)::text END
  FROM pg_replication_slots WHERE slot_name = $1::text::name AND pg_is_in_recovery()";
    session.rows("drop a standby's own slot", DROP, &[&name]).await.map(drop)
}
