//! Ends the server connections of a proxy that has vanished, so that their locks go.
//!
//! Keepalives notice only an idle connection, and no frozen proxy. `tcp_user_timeout` would notice more, but also
//! ends the connection of a client that reads slowly.
//!
//! The sessions are found by the process ids that the proxy has reported, because a sidecar shares its
//! address with direct connections.

use std::net::IpAddr;
use std::time::Duration;

use postgres::Session;
use postgres::server::orphans;
use tokio::time::{Instant, sleep, timeout};

use super::Proxies;
use super::heard::HeardProxies;
use crate::clock;

/// A proxy on a busy node has this long to connect again.
const PATIENCE: Duration = Duration::from_secs(40);
const SQL_TIMEOUT: Duration = Duration::from_secs(5);
const ATTEMPTS: usize = 5;

/// What a proxy has said on one connection.
#[derive(Default)]
pub(super) struct Backends {
    pub(super) pod_uid: String,
    pub(super) pids: Vec<i32>,
}

/// Call this when the connection has ended.
pub(super) async fn end_backends(proxies: &Proxies, Backends { pod_uid, pids }: Backends, from: IpAddr) {
    let (since, mut heard) = (Instant::now(), proxies.heard.subscribe());
    // With two IP families, the proxy's other connection may be just as dead, and not have ended yet.
    let ended = clock::now();
    let is_back = |heard: &HeardProxies| heard.has_spoken_since(&pod_uid, ended);
    if pids.is_empty() || timeout(PATIENCE, heard.wait_for(is_back)).await.is_ok() {
        return;
    }
    for _ in 0..ATTEMPTS {
        let end = async {
            let session = Session::open(&proxies.server.layout, SQL_TIMEOUT).await?;
            if is_back(&heard.borrow()) {
                return Ok(0);
            }
            anyhow::Ok(orphans::end(&session, &pids, from, since.elapsed()).await?)
        };
        match end.await {
            Ok(0) => return,
            Ok(sessions) => {
                return tracing::warn!(proxy = %from, sessions, "ended the sessions of a silent proxy");
            }
            Err(error) => tracing::debug!(error = format!("{error:#}"), "cannot end the sessions of a proxy"),
        }
        sleep(SQL_TIMEOUT).await;
    }
}
