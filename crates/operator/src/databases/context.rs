//! The clients and settings that all reconciliations of roles and databases share.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use api::databases::ClusterReference;
use kubernetes::{Calls, events::EventRecorder};
use parking_lot::Mutex;

use super::{checked_verifiers::CheckedVerifiers, recent_reads::RecentReads};
use crate::watches::ClusterKey;

pub struct DatabasesContext {
    pub(super) calls: Calls,
    pub(super) events: EventRecorder,
    /// Maps a cluster to the namespaces of the roles and databases that refer to it.
    pub(super) referenced_clusters: Mutex<HashMap<ClusterKey, BTreeSet<String>>>,
    pub(super) round_locks: RoundLocks,
    pub(super) recent: RecentReads,
    pub(super) verifiers: CheckedVerifiers,
}

/// Lets one reconciliation run for each cluster. With `watchNamespaces`, each namespace has a controller, and
/// two of them could give a new role different passwords, or publish an older list after a newer one.
#[derive(Default)]
pub(super) struct RoundLocks(Mutex<HashMap<ClusterKey, Arc<tokio::sync::Mutex<()>>>>);

impl RoundLocks {
    pub(super) fn of(&self, namespace: &str, cluster: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.0.lock();
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry((namespace.to_owned(), cluster.to_owned())).or_default())
    }
}

impl DatabasesContext {
    pub fn new(calls: Calls, events: EventRecorder) -> Self {
        Self {
            calls,
            events,
            referenced_clusters: Mutex::default(),
            round_locks: RoundLocks::default(),
            recent: RecentReads::default(),
            verifiers: CheckedVerifiers::default(),
        }
    }

    pub(super) fn note_reference(&self, namespace: String, cluster: ClusterReference) -> ClusterKey {
        let key = (cluster.namespace.unwrap_or_else(|| namespace.clone()), cluster.name);
        self.referenced_clusters.lock().entry(key.clone()).or_default().insert(namespace);
        key
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_holds_up_only_those_of_its_cluster() {
        let locks = RoundLocks::default();
        let _running = locks.of("a", "pg").try_lock_owned().unwrap();
        assert!(locks.of("b", "pg").try_lock_owned().is_ok());
        assert!(locks.of("a", "pg").try_lock_owned().is_err());
    }
}
