//! The leader election among the replicas of the operator.
//!
//! The Lease lasts 30 s by default. With 15 s, no replica could lead while the API server takes 3 s to
//! answer. With a minute, the status would be stale for that long when the leader's node is lost.

use std::{
    convert::Infallible,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use elector::{Elector, Lead, Settings};
use kubernetes::client::Clients;

pub(super) const LEASE: &str = "matriarch-operator";

/// This replica's part in the election.
#[derive(Debug)]
pub(super) struct ReplicaLeadership {
    elector: Elector,
}

impl ReplicaLeadership {
    pub(super) fn join_election(
        clients: &Clients,
        namespace: &str,
        identity: &str,
        ttl: Duration,
    ) -> anyhow::Result<Self> {
        let mut settings = Settings::new(LEASE, namespace, identity);
        settings.ttl = ttl;
        // The Helm chart creates an empty Lease. Let the first replica acquire it at once, instead of after
        // `ttl`. If the Lease is ever recreated, two replicas may then lead briefly, which does no harm.
        settings.fresh_is_free = true;
        Ok(Self { elector: Elector::start(clients, settings)? })
    }

    pub(super) async fn wait_until_won(&self) -> Lead {
        self.elector.lead().await
    }

    /// Sets `ready` when the API server has answered. The future never ends.
    pub(super) fn set_ready_when_connected(
        &self,
        ready: std::sync::Arc<AtomicBool>,
    ) -> impl Future<Output = Infallible> + use<> {
        let mut view = self.elector.view();
        async move {
            if view.wait_for(|view| view.confirmed.is_some()).await.is_ok() {
                ready.store(true, Ordering::Relaxed);
            }
            std::future::pending().await
        }
    }

    /// Releases the Lease, so that another replica can lead at once.
    pub(super) async fn release(self) {
        self.elector.leave().await;
    }
}
