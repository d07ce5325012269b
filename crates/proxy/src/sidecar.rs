//! What differs in a proxy that runs in an application's pod.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use crate::Flags;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The key of the side-cars' Secret, which is mounted at `--agent-tls`.
const CLUSTER_UID_FILE: &str = "cluster-uid";

/// A side-car offers no TLS, so it must not be reachable from other pods.
pub(crate) fn address_for_clients(flags: &Flags) -> IpAddr {
    if flags.sidecar && !flags.bind.is_loopback() { Ipv4Addr::LOCALHOST.into() } else { flags.bind }
}

/// Returns when the cluster was deleted and made again. Nothing that the proxy knows holds for the new one, and
/// Kubernetes reads the flags from the Secret again when it restarts the container.
pub(crate) async fn wait_for_other_cluster(flags: &Flags) {
    if !flags.sidecar {
        return std::future::pending().await;
    }
    // The file can be older than the flag, so only a change counts.
    let mut before = None;
    loop {
        let path = flags.agent_tls.join(CLUSTER_UID_FILE);
        if let Ok(Ok(uid)) = tokio::task::spawn_blocking(|| std::fs::read_to_string(path)).await
            && before.replace(uid.clone()).is_some_and(|before| before != uid)
            && uid != flags.cluster_uid
        {
            return;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
