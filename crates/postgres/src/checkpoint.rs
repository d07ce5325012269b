//! Runs `CHECKPOINT`, however long it takes.
//!
//! With many dirty pages on a slow disk it takes minutes. So it has a session of its own, and ends early only if it
//! stalls. Tested by `tests/servers/slow.rs`.

use std::time::Duration;

use crate::layout::Layout;
use crate::session::{ConnectError, Session, SessionOptions, SqlError};
use crate::stall::{Sample, Stalled, run_unless_stalled};

/// Timeout of the connection. It is long because the server may have to read its catalog from a slow disk.
const CONNECT: Duration = Duration::from_secs(5);

/// Why a checkpoint did not happen.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    #[error("cannot connect for a checkpoint")]
    Connect(#[from] ConnectError),
    #[error("cannot checkpoint")]
    Sql(#[from] SqlError),
    #[error("the checkpoint makes no progress")]
    Stalled(#[from] Stalled),
}

/// Writes a checkpoint. Fails if `sample` shows no progress; the checkpoint may still complete later.
pub async fn checkpoint(layout: &Layout, sample: impl FnMut() -> Sample) -> Result<(), CheckpointError> {
    let options = SessionOptions { statement_timeout: Duration::ZERO, ..SessionOptions::default() };
    let session = Session::open_with(layout, CONNECT, options).await?.with_bound(Duration::MAX);
    run_unless_stalled(session.batch("checkpoint", "CHECKPOINT"), sample).await??;
    Ok(())
}
