//! Removes the diverged WAL that certainly holds no commit, so that an ordinary failover needs no person.

use std::sync::Arc;
use std::time::Duration;

use postgres::wal::diverged_wal::summary::Summary;
use postgres::wal::diverged_wal::{self, KeptDirectory};

use crate::member::findings::SharedFindings;
use crate::server::local_server::LocalServer;

const LIST_INTERVAL: Duration = Duration::from_secs(2);

/// A failure is only logged, because the directory then stays and is reported.
pub(super) async fn remove_if_harmless(server: &LocalServer, kept: &KeptDirectory) {
    let (at, bytes) = (kept.path.display().to_string(), kept.bytes);
    let removal = async {
        let summary = Summary::of(&server.binaries()?, kept).await;
        if summary.is_harmless() {
            diverged_wal::discard(&server.layout, kept).await?;
            tracing::info!(at, bytes, "diverged WAL without a commit was removed");
        } else {
            let Summary { commits, two_phase_records, doubt, .. } = summary;
            let doubt = doubt.map(|doubt| telemetry::report(&doubt));
            tracing::warn!(at, bytes, commits, two_phase_records, doubt, "diverged WAL is kept aside");
        }
        anyhow::Ok(())
    };
    if let Err(error) = removal.await {
        tracing::warn!(at, error = format!("{error:#}"), "diverged WAL could not be checked or removed");
    }
}

/// Removes the harmless WAL that earlier agents have left. Then notices when a user discards the rest, also while
/// PostgreSQL is stopped. Never returns.
pub(crate) async fn monitor_diverged_wal(server: Arc<LocalServer>, findings: SharedFindings) {
    let mut checked = remove_leftovers(&server, &findings).await;
    loop {
        if let Err(error) = checked {
            tracing::warn!(error = format!("{error:#}"), "diverged WAL could not be listed");
        }
        tokio::time::sleep(LIST_INTERVAL).await;
        let is_reported = !findings.get().diverged_wal.is_empty();
        checked = if is_reported { findings.update_diverged_wal(&server.layout).await } else { Ok(()) };
    }
}

async fn remove_leftovers(server: &LocalServer, findings: &SharedFindings) -> anyhow::Result<()> {
    diverged_wal::finish_discarding(&server.layout).await?;
    for kept in diverged_wal::list_kept(&server.layout).await? {
        remove_if_harmless(server, &kept).await;
    }
    findings.update_diverged_wal(&server.layout).await
}
