//! Measures how long finished WAL waits for one repository, and reports an archive that falls behind.

use std::sync::Arc;
use std::time::Duration;

use postgres::wal::archiver::waiting_since;
use tokio::time::Instant;

use super::backlog::Listing;
use crate::backups::archive_state::destination::Destination;
use crate::server::local_server::LocalServer;

const INTERVAL: Duration = Duration::from_secs(2);
/// An archive is behind from this lag on, and until the lag is below `CAUGHT_UP` again. The two limits differ,
/// so that the condition does not flap.
const BEHIND: Duration = Duration::from_secs(120);
const CAUGHT_UP: Duration = Duration::from_secs(60);

/// Never returns.
pub(crate) async fn keep_measuring(server: Arc<LocalServer>, destination: Arc<Destination>) {
    loop {
        let mut due = Instant::now() + INTERVAL;
        let lag = measure(&server, &destination, &mut due).await;
        let lag = lag.inspect_err(|error| tracing::debug!(%error, "the archive's lag is unknown")).ok();
        {
            let mut state = destination.state();
            state.lag = lag;
            if let Some(lag) = lag {
                let limit = if state.status.behind { CAUGHT_UP } else { BEHIND };
                state.status.behind = destination.is_connected() && lag >= limit;
            }
        }
        tokio::time::sleep_until(due).await;
    }
}

/// Postpones `due`, the next measurement, if this one was expensive.
async fn measure(
    server: &LocalServer,
    destination: &Destination,
    due: &mut Instant,
) -> anyhow::Result<Duration> {
    let size = server.segment_size().await?;
    let Listing { files: mut waiting, next_due } = Listing::make(&server.layout).await?;
    *due = next_due.max(*due);
    waiting
        .retain(|file| size.parse_file_name(file).is_some() && !destination.state().settled.contains(file));
    for segment in waiting {
        if let Some(since) = waiting_since(&server.layout, &segment).await? {
            return Ok(since.elapsed().unwrap_or_default());
        }
    }
    Ok(Duration::ZERO)
}
