//! Returns to one server when `host` leads to several, as a Service of standbys does.
//!
//! Locks and snapshots exist only on the server that has made them. So a connection is repeated until it arrives
//! there. The address that a server reports will not do instead, because it may be another machine's in our network.

use std::time::Duration;

use postgres::command::program::ProgramError;

use super::ForeignError;
use crate::ImportFailure;

/// With ten servers that are chosen at random, all of them miss less than once in a billion times.
pub(super) const MOST_CONNECTIONS: usize = 200;
/// All pauses together outlast a name server that changes its answer every few seconds.
pub(super) const PAUSE: Duration = Duration::from_millis(50);

/// Repeats a `pg_dump` or `psql` that has not found `snapshot`, and has therefore written nothing.
pub(crate) async fn until_snapshot_is_found<T, Dump>(
    snapshot: &str,
    dump: impl Fn() -> Dump,
) -> Result<T, ImportFailure>
where
    Dump: Future<Output = Result<T, ImportFailure>>,
{
    for _ in 0..MOST_CONNECTIONS {
        match dump().await {
            // Whatever the version and the language, only this error contains the snapshot's identifier.
            Err(ImportFailure::Program(ProgramError::Failed { stderr, .. })) if stderr.contains(snapshot) => {
            }
            ended => return ended,
        }
        tokio::time::sleep(PAUSE).await;
    }
    Err(ForeignError::ServerLost.into())
}
