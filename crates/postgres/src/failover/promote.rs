//! Promotes a standby to primary, on the timeline given by the record on the Lease (§4 step 7, I11).
//!
//! A promotion is complete when recovery has ended. This module does not wait for the following checkpoint,
//! which may take minutes.
//!
//! The caller must hold a `FenceToken`, the proof that it won the election. The caller must also have closed
//! the gate, set `synchronous_standby_names` and written the timeline history files that make PostgreSQL
//! choose that timeline (`timeline_history/planted_files.rs`). Tested by `tests/servers/lifecycle.rs`.

use std::time::Duration;

use ha::{Lsn, Timeline};
use tokio::time::Instant;

use crate::command::stall::{Sample, Stalled, poll_interval, run_unless_stalled};
use crate::server::session::{Session, SqlError};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Promoted {
    pub timeline: Timeline,
    /// A position at or after the end of the timeline's first WAL record. The gate opens when a quorum of
    /// standbys has flushed WAL up to this position (I13).
    pub first_record: Lsn,
    /// The result of [`fence_xid`]. All visible transactions of earlier epochs have lower ids (§4 step 8).
    pub fence_xid: u64,
}

/// Why a promotion did not complete. Do not retry until the record on the Lease has changed: a half-promoted
/// server that restarts may accept writes on the old timeline (P24).
#[derive(Debug, thiserror::Error)]
pub enum PromoteError {
    #[error("the server is not in recovery")]
    NotInRecovery,
    #[error("cannot promote")]
    Sql(#[from] SqlError),
    #[error("the server did not accept the promotion")]
    Refused,
    #[error("the server is still in recovery")]
    Stalled(#[from] Stalled),
    /// The server's new timeline differs from the one in the record on the Lease. The server must stop.
    #[error("promoted to timeline {found} instead of {expected}")]
    WrongTimeline { expected: Timeline, found: Timeline },
}

/// Starts the promotion and does not wait for its end.
pub async fn request_promotion(session: &Session) -> Result<(), PromoteError> {
    if !in_recovery(session).await? {
        return Err(PromoteError::NotInRecovery);
    }
    // `pg_promote(true)` would wait, but polls only every 100 ms. `wait_until_promoted` polls faster (P18).
    if !session.value::<bool>("promote", "SELECT pg_promote(false)", &[]).await? {
        return Err(PromoteError::Refused);
    }
    Ok(())
}

/// Waits after [`request_promotion`] until the server is a primary on the timeline `expected`. Fails if
/// `sample` shows that recovery has stalled.
pub async fn wait_until_promoted(
    session: &Session,
    expected: Timeline,
    sample: impl FnMut() -> Sample,
) -> Result<Promoted, PromoteError> {
    run_unless_stalled(wait_for_end_of_recovery(session), sample).await??;
    // The flush position serves as `first_record`: the timeline begins with the end-of-recovery WAL record,
    // which PostgreSQL flushes before recovery ends.
    let (found, first_record, fence_xid) =
        tokio::try_join!(written_timeline(session), flush_position(session), fence_xid(session))?;
    if found != expected {
        return Err(PromoteError::WrongTimeline { expected, found });
    }
    Ok(Promoted { timeline: expected, first_record, fence_xid })
}

async fn wait_for_end_of_recovery(session: &Session) -> Result<(), SqlError> {
    let began = Instant::now();
    loop {
        match in_recovery(session).await {
            Ok(false) => return Ok(()),
            // Keep polling after a timeout. The caller sends other queries on this session meanwhile, and the
            // poll queues behind them. They may wait for a lock that replay holds until the promotion ends.
            Ok(true) | Err(SqlError::Timeout { .. }) => {}
            Err(error) => return Err(error),
        }
        tokio::time::sleep(poll_interval(began.elapsed(), Duration::from_millis(2))).await;
    }
}

/// The timeline that a primary writes to.
pub async fn written_timeline(session: &Session) -> Result<Timeline, SqlError> {
    const WHAT: &str = "read the timeline";
    timeline_of_wal_file(
        WHAT,
        session.value(WHAT, "SELECT pg_walfile_name(pg_current_wal_lsn())", &[]).await?,
    )
}

pub(crate) fn timeline_of_wal_file(what: &'static str, file: String) -> Result<Timeline, SqlError> {
    Timeline::of_wal_file(&file).ok_or(SqlError::Answer { what, value: file })
}

pub async fn in_recovery(session: &Session) -> Result<bool, SqlError> {
    session.value("read whether the server is in recovery", "SELECT pg_is_in_recovery()", &[]).await
}

/// The flush position of a primary. It advances even if no standby acknowledges anything (P10).
pub async fn flush_position(session: &Session) -> Result<Lsn, SqlError> {
    session.lsn("read the flush position", "SELECT pg_current_wal_flush_lsn()::text").await
}

/// Completes the current WAL segment, so that it can be archived. Returns where the WAL in it ends.
pub async fn switch_segment(session: &Session) -> Result<Lsn, SqlError> {
    session.lsn("switch to a new WAL segment", "SELECT pg_switch_wal()::text").await
}

/// Writes and flushes a WAL record, and returns a position at or after its end. After a start as primary, the
/// gate opens only when a quorum has flushed new WAL. This write provides that WAL, because PostgreSQL writes
/// none when it starts after a clean stop (I13).
pub async fn write_first_record(session: &Session) -> Result<Lsn, SqlError> {
    let write = "SELECT pg_logical_emit_message(true, 'matriarch', 'start')::text";
    session.value::<String>("write the first record", write, &[]).await?;
    flush_position(session).await
}

/// Returns the highest completed transaction id plus one, as a 64-bit id. All visible transactions of earlier
/// leaders have lower ids. The record on the Lease stores this value as `fenceXid` (§4 step 8).
pub async fn fence_xid(session: &Session) -> Result<u64, SqlError> {
    const WHAT: &str = "read the next transaction id";
    let text: String =
        session.value(WHAT, "SELECT pg_snapshot_xmax(pg_current_snapshot())::text", &[]).await?;
    text.parse().map_err(|_| SqlError::Answer { what: WHAT, value: text })
}
