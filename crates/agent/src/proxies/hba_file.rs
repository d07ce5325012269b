//! Tells proxies when `pg_hba.conf` was written, so that they check their clients again.

use std::path::Path;
use std::time::UNIX_EPOCH;

use wire::proxy::STATE_INTERVAL;

use super::Proxies;

/// Looks at the file, because logins are judged by it, whichever act has written it. Never returns.
pub(super) async fn announce_changes(proxies: Proxies) {
    loop {
        if proxies.open_run().is_some() {
            let written = modification_time(&proxies.server.layout.data().join("pg_hba.conf")).await;
            proxies
                .role
                .send_if_modified(|role| std::mem::replace(&mut role.hba_written, written) != written);
        }
        tokio::time::sleep(STATE_INTERVAL).await;
    }
}

async fn modification_time(path: &Path) -> Option<u64> {
    let modified = tokio::fs::metadata(path).await.ok()?.modified().ok()?;
    modified.duration_since(UNIX_EPOCH).ok()?.as_micros().try_into().ok()
}
