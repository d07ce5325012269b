//! Runs `CHECKPOINT`, however long it takes.
//!
//! With many dirty pages on a slow disk, a checkpoint takes minutes. So `CHECKPOINT` runs in a separate
//! session without a timeout, and is abandoned only if it stalls. Tested by `tests/servers/slow.rs`.

use std::time::Duration;

use crate::command::stall::{Sample, Stalled, run_unless_stalled};
use crate::files::layout::Layout;
use crate::server::session::{ConnectError, Session, SessionOptions, SqlError};

mod paced;

pub use paced::{has_much_to_write, pace_awaited_checkpoints, pace_first_checkpoint, paced_checkpoint};

/// This timeout is long because the server may have to read its catalog from a slow disk.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    #[error("cannot connect for a checkpoint")]
    Connect(#[from] ConnectError),
    #[error("cannot checkpoint")]
    Sql(#[from] SqlError),
    #[error("the checkpoint makes no progress")]
    Stalled(#[from] Stalled),
    #[error("cannot pace the checkpoint")]
    Pace(#[source] std::io::Error),
}

/// Writes a checkpoint, and calls `sample` repeatedly to measure progress. Returns an error if progress
/// stops. PostgreSQL may still complete the checkpoint after that error.
pub async fn checkpoint(layout: &Layout, sample: impl FnMut() -> Sample) -> Result<(), CheckpointError> {
    let session = open_without_timeout(layout).await?;
    run_unless_stalled(session.batch("checkpoint", "CHECKPOINT"), sample).await??;
    Ok(())
}

async fn open_without_timeout(layout: &Layout) -> Result<Session, ConnectError> {
    let options = SessionOptions { statement_timeout: Duration::ZERO, ..SessionOptions::default() };
    Ok(Session::open_with(layout, CONNECT_TIMEOUT, options).await?.with_timeout(Duration::MAX))
}
