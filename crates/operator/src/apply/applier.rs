//! Writes single objects by server-side apply. Skips unchanged objects, and refuses objects of other owners.
//!
//! An idle cluster must cause no writes (L2). So for each object the applier remembers the content that it
//! last applied, and the resulting version (`version_of`). It applies the object again only if the desired
//! content or the version on the API server has changed. After the operator restarts, each object is applied
//! once.

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
};

use kube::ResourceExt as _;
use kubernetes::{Calls, FieldManager, Object};
use parking_lot::Mutex;

use super::{Changes, error::ApplyError};
use crate::{
    ownership::{has_cluster_label, is_owned_by},
    validate::cluster::ValidatedCluster,
};

mod foreign_edit;

/// The hash of the content that was applied to an object, and the object's version afterwards.
#[derive(Debug, PartialEq, Eq)]
struct LastApply {
    content: u64,
    version: String,
}

#[derive(Debug)]
pub struct Applier {
    calls: Calls,
    /// The key consists of kind, namespace and name.
    last: Mutex<HashMap<(String, String, String), LastApply>>,
}

impl Applier {
    pub fn new(calls: Calls) -> Self {
        Self { calls, last: Mutex::default() }
    }

    pub fn calls(&self) -> &Calls {
        &self.calls
    }

    pub(super) async fn get<K: Object>(
        &self,
        cluster: &ValidatedCluster,
        name: &str,
    ) -> Result<Option<K>, ApplyError> {
        self.calls.get(&cluster.namespace, name).await.map_err(|source| ApplyError::object::<K>(name, source))
    }

    /// Adds `spec.commonMetadata`. Returns the API server's copy of the object.
    pub async fn apply<K: Object>(&self, cluster: &ValidatedCluster, object: &K) -> Result<K, ApplyError> {
        self.write(cluster, object, None).await
    }

    /// Whether `seen`, which the caller has read, is what the last apply of `object` has left. The caller may
    /// then omit the apply and its read, because a later change triggers another reconciliation.
    pub(super) fn is_applied<K: Object>(
        &self,
        cluster: &ValidatedCluster,
        object: &K,
        seen: Option<&K>,
    ) -> bool {
        let Some(seen) = seen.filter(|seen| check_owner(cluster, *seen).is_ok()) else { return false };
        let content = hash_content(&*with_common_metadata(cluster, object));
        self.last.lock().get(&key_of(cluster, object))
            == Some(&LastApply { content, version: version_of(seen) })
    }

    /// Applies a StatefulSet or Deployment, and notes in `changes` if that undoes someone else's edit.
    pub(super) async fn apply_workload<K: Object>(
        &self,
        cluster: &ValidatedCluster,
        workload: &K,
        changes: &mut Changes,
    ) -> Result<(), ApplyError> {
        self.write(cluster, workload, Some(&mut changes.undone_edits)).await.map(drop)
    }

    async fn write<K: Object>(
        &self,
        cluster: &ValidatedCluster,
        object: &K,
        undone_edits: Option<&mut Vec<String>>,
    ) -> Result<K, ApplyError> {
        let (kind, name) = (K::kind(&()).into_owned(), object.name_any());
        let there = self.get::<K>(cluster, &name).await?.map(Box::new);
        let object = with_common_metadata(cluster, object);
        let object = object.as_ref();
        let content = hash_content(object);
        let key = key_of(cluster, object);
        if let Some(there) = there.as_deref() {
            check_owner(cluster, there)?;
            let version = version_of(there);
            if self.last.lock().get(&key) == Some(&LastApply { content, version }) {
                return Ok(there.clone());
            }
        } else if object.meta().resource_version.is_some() {
            // The caller read the object, but it is gone now. An apply would recreate it from stale data.
            return Err(ApplyError::Gone { kind, name });
        }
        let applied = self.calls.apply(FieldManager::OPERATOR, object).await;
        let applied = applied.map_err(|source| ApplyError::object::<K>(&name, source))?;
        let version = version_of(&applied);
        let previous = self.last.lock().insert(key, LastApply { content, version });
        if let Some((notes, before)) = undone_edits.zip(there.as_deref()) {
            let is_repeated = previous.is_some_and(|it| it.content == content);
            notes.extend(foreign_edit::describe(&cluster.name, before, &applied, is_repeated));
        }
        tracing::debug!(kind, name, "applied");
        Ok(applied)
    }
}

fn key_of<K: Object>(cluster: &ValidatedCluster, object: &K) -> (String, String, String) {
    (K::kind(&()).into_owned(), cluster.namespace.clone(), object.name_any())
}

fn with_common_metadata<K: Object>(cluster: &ValidatedCluster, object: &K) -> Box<K> {
    let mut object = Box::new(object.clone());
    cluster.spec.common_metadata.add_to(object.meta_mut());
    object
}

/// Kubernetes removes these finalizers by itself. Any other may wait for a controller that is gone.
const PASSING_FINALIZERS: [&str; 3] = ["orphan", "foregroundDeletion", "kubernetes.io/pvc-protection"];

fn check_owner<K: Object>(cluster: &ValidatedCluster, there: &K) -> Result<(), ApplyError> {
    let (kind, name) = (K::kind(&()).into_owned(), there.name_any());
    let other = there
        .owner_references()
        .iter()
        .any(|owner| owner.controller == Some(true) && owner.uid != cluster.uid);
    // An object that the cluster owns is ours even without the label, which a user may have removed.
    let ours = is_owned_by(there, Some(&cluster.uid)) || has_cluster_label(there, &cluster.name);
    let finalizer = there.finalizers().iter().find(|it| !PASSING_FINALIZERS.contains(&it.as_str()));
    match (ours, other, there.meta().deletion_timestamp.is_some()) {
        (true, false, false) => Ok(()),
        (true, false, true) => Err(match finalizer {
            Some(finalizer) => ApplyError::Finalizing { kind, name, finalizer: finalizer.clone() },
            None => ApplyError::Leaving { kind, name },
        }),
        (true, true, _) => Err(ApplyError::Leaving { kind, name }),
        (false, _, _) => Err(ApplyError::NameTaken { kind, name }),
    }
}

/// Returns a string that changes whenever the applied fields may have changed. Prefers the generation to the
/// resourceVersion, because the resourceVersion also changes with every status update.
fn version_of<K: Object>(object: &K) -> String {
    let meta = object.meta();
    match meta.generation {
        None => meta.resource_version.clone().unwrap_or_default(),
        Some(generation) => {
            let metadata = (&meta.uid, &meta.labels, &meta.annotations, &meta.owner_references);
            format!("{generation} {}", serde_json::to_string(&metadata).unwrap_or_default())
        }
    }
}

/// Hashes an object without its resourceVersion, which is only a precondition and changes with each write.
fn hash_content<K: Object>(object: &K) -> u64 {
    let mut hasher = DefaultHasher::new();
    let mut object = object.clone();
    object.meta_mut().resource_version = None;
    serde_json::to_string(&object).unwrap_or_default().hash(&mut hasher);
    hasher.finish()
}
