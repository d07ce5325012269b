//! Lets the reconciliations that follow one change share the lists that the first of them has read.
//!
//! A new role takes several reconciliations, because the leader reports twice and the operator's own writes trigger
//! more. Listing hundreds of resources and Secrets again would take most of their time.
//!
//! Together they act like one slow reconciliation: they never see an older state than an earlier one, and never mix
//! two states of the specs. So a late watch only delays a change. Any new, edited or deleted resource, and any edit of
//! the cluster, leads to new lists. Nothing is shared while a resource is being deleted.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use api::{PostgresCluster, PostgresDatabase, PostgresRole, databases::Kind};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt as _;
use kubernetes::{Calls, Guarded, Object};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::login_secret::ListedSecrets;
use crate::watches::ClusterKey;

/// How long the lists, and the passwords in them, stay in memory. This is shorter than every requeue interval.
const LIFETIME: Duration = Duration::from_secs(3);
/// With more changed objects, new lists are cheaper than a request for each.
const MOST_CHANGED: usize = 16;

pub(super) struct Reads {
    pub(super) roles: Vec<PostgresRole>,
    pub(super) databases: Vec<PostgresDatabase>,
    /// `None` until they are listed.
    pub(super) secrets: Option<ListedSecrets>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Changed {
    Resource(Kind),
    Secret,
}

#[derive(Default)]
pub(super) struct RecentReads(Arc<Mutex<HashMap<ClusterKey, Entry>>>);

struct Entry {
    expires: Instant,
    cluster_version: (Option<String>, Option<i64>),
    namespaces: BTreeSet<String>,
    /// With their namespaces and names.
    changed: HashSet<(Changed, String, String)>,
    /// `None` during a reconciliation, so that one that fails or is cancelled leaves nothing behind.
    reads: Option<Reads>,
}

impl RecentReads {
    /// Call this before listing, so that no change goes unnoticed.
    pub(super) fn start_anew(&self, cluster: &PostgresCluster, namespaces: &BTreeSet<String>) {
        let expires = Instant::now() + LIFETIME;
        let entry = Entry {
            expires,
            cluster_version: version_of(cluster),
            namespaces: namespaces.clone(),
            changed: HashSet::new(),
            reads: None,
        };
        self.0.lock().insert(key_of(cluster), entry);
        let entries = Arc::clone(&self.0);
        tokio::spawn(async move {
            tokio::time::sleep_until(expires).await;
            entries.lock().retain(|_, entry| entry.expires > expires);
        });
    }

    /// Call this for each watch event, and for each write of the operator, whose event may be late.
    pub(super) fn note_change(&self, cluster: &ClusterKey, what: Changed, object: &ObjectMeta) {
        if let Some(entry) = self.0.lock().get_mut(cluster) {
            let (namespace, name) = (object.namespace.clone(), object.name.clone());
            entry.changed.insert((what, namespace.unwrap_or_default(), name.unwrap_or_default()));
        }
    }

    pub(super) fn keep(&self, cluster: &PostgresCluster, reads: Reads) {
        if let Some(entry) = self.0.lock().get_mut(&key_of(cluster)) {
            entry.reads = Some(reads);
        }
    }

    /// Returns the kept lists, with the current status of each resource and without the changed Secrets. Returns
    /// `None` if new lists are needed.
    pub(super) async fn take(
        &self,
        calls: &Calls,
        cluster: &PostgresCluster,
        namespaces: &BTreeSet<String>,
    ) -> Option<Reads> {
        let (mut reads, changed) = {
            let mut entries = self.0.lock();
            let entry = entries.get_mut(&key_of(cluster)).filter(|entry| {
                Instant::now() < entry.expires
                    && entry.cluster_version == version_of(cluster)
                    && entry.namespaces == *namespaces
                    && entry.changed.len() <= MOST_CHANGED
            })?;
            (entry.reads.take()?, std::mem::take(&mut entry.changed))
        };
        for (what, namespace, name) in changed {
            match what {
                Changed::Resource(Kind::Role) => refresh(calls, &mut reads.roles, &namespace, &name).await?,
                Changed::Resource(Kind::Database) => {
                    refresh(calls, &mut reads.databases, &namespace, &name).await?;
                }
                Changed::Secret => {
                    reads.secrets.as_mut()?.remove(&(namespace, name));
                }
            }
        }
        Some(reads)
    }
}

/// Reads one of `all` again. Returns `None` if that fails, or if the resource is new, edited or deleted.
async fn refresh<K: Object>(calls: &Calls, all: &mut [K], namespace: &str, name: &str) -> Option<()> {
    let kept =
        all.iter_mut().find(|it| it.name_any() == name && it.namespace().as_deref() == Some(namespace))?;
    let Ok(Some(Guarded(Ok(current)))) = calls.get::<Guarded<K>>(namespace, name).await else { return None };
    let is_same_request = version_of(&current) == version_of(&*kept)
        && current.annotations() == kept.annotations()
        && current.meta().deletion_timestamp.is_none();
    *kept = current;
    is_same_request.then_some(())
}

/// The UID and the generation.
fn version_of<K: Object>(object: &K) -> (Option<String>, Option<i64>) {
    (object.uid(), object.meta().generation)
}

pub(super) fn key_of(cluster: &PostgresCluster) -> ClusterKey {
    (cluster.namespace().unwrap_or_default(), cluster.name_any())
}
