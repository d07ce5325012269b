//! The watches that trigger reconciliations: on PostgresClusters, on their ConfigMaps, and on the metadata of
//! their other objects.
//!
//! The label `matriarch.dev/cluster` maps an object to its cluster. Owner references would not work, because
//! objects that must outlive their cluster have none (K15).

use std::{
    collections::HashMap,
    fmt::Debug,
    hash::{BuildHasher as _, RandomState},
};

use api::{
    PostgresCluster,
    names::{self, labels},
};
use futures::{Stream, TryStreamExt as _, future::ready};
use ha::Record;
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    coordination::v1::Lease,
    core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Secret, Service, ServiceAccount},
    discovery::v1::EndpointSlice,
    networking::v1::NetworkPolicy,
    policy::v1::PodDisruptionBudget,
    rbac::v1::{Role, RoleBinding},
};
use kube::{
    Api, Client, Resource, ResourceExt as _,
    core::{NamespaceResourceScope, PartialObjectMeta},
    runtime::{Controller, reflector, reflector::ObjectRef, watcher, watcher::Event},
};
use kubernetes::Guarded;
use parking_lot::Mutex;
use serde::Serialize;

/// With `Guarded`, one unparsable PostgresCluster does not break the watch for all clusters.
pub type Root = Guarded<PostgresCluster>;

/// The controllers for backups and databases watch only the metadata of clusters.
pub type ClusterMetadata = Guarded<PartialObjectMeta<PostgresCluster>>;

/// The namespace and name of a cluster.
pub type ClusterKey = (String, String);

/// Keeps a list of whole ConfigMaps from taking much memory.
const CONFIG_MAPS_PER_PAGE: u32 = 50;

/// Builds the controller for one namespace, or for all.
pub(crate) fn build_controller(client: &Client, namespace: Option<&str>) -> Controller<Root> {
    let config = watcher::Config::default();
    let owned = watcher::Config::default().labels(labels::CLUSTER);
    let root = scoped::<Root>(client, namespace);
    let hasher = RandomState::new();
    let lease_hashes = Mutex::<HashMap<String, (u64, u64)>>::default();
    let watch = Watches { client, namespace, config: owned };
    let (cache, writer) = reflector::store::<Root>();
    let events = reflector(writer, watcher(root, config));
    let root = Controller::for_stream(relevant_changes(events, remove_role_reports), cache);
    let root = watch.add::<StatefulSet>(root);
    let root = watch.add::<Pod>(root);
    let root = watch.add::<Service>(root);
    let root = watch.add::<EndpointSlice>(root);
    let paged = watch.config.clone().page_size(CONFIG_MAPS_PER_PAGE);
    let events = watcher(scoped::<ConfigMap>(client, namespace), paged);
    let root =
        root.watches_stream(relevant_changes(events, remove_list_digest), |map: ConfigMap| cluster_of(&map));
    let root = watch.add::<Secret>(root);
    let root = watch.add::<PersistentVolumeClaim>(root);
    let root = watch.add::<ServiceAccount>(root);
    let root = watch.add::<Role>(root);
    let root = watch.add::<RoleBinding>(root);
    let root = watch.add::<PodDisruptionBudget>(root);
    // Every change of the proxy's Deployment that matters also changes a pod.
    let root = root.watches(
        scoped::<PartialObjectMeta<Pod>>(client, namespace),
        watcher::Config::default().labels(labels::PROXY),
        |pod: PartialObjectMeta<Pod>| {
            Some(ObjectRef::new(pod.labels().get(labels::PROXY)?).within(&pod.namespace()?))
        },
    );
    let clusters = root.store();
    let root = root.watches(
        scoped::<PartialObjectMeta<NetworkPolicy>>(client, namespace),
        watcher::Config::default(),
        // The operator deletes its own policy if a user's policy selects the cluster's pods. Users' policies
        // have no cluster label, so any policy triggers a reconciliation of all clusters in its namespace.
        move |policy: PartialObjectMeta<NetworkPolicy>| {
            let clusters = clusters.state().into_iter();
            let near = clusters.filter(|cluster| cluster.namespace() == policy.namespace());
            near.map(|cluster| ObjectRef::from_obj(cluster.as_ref())).collect::<Vec<_>>()
        },
    );
    root.watches(
        scoped::<PartialObjectMeta<Lease>>(client, namespace),
        watch.config.clone(),
        move |lease: PartialObjectMeta<Lease>| {
            let record = relevant_record(lease.annotations().get(labels::RECORD));
            let now = hasher.hash_one((record, lease.metadata.deletion_timestamp.is_some()));
            // Skip the event if the leader has only renewed the Lease, which happens every few seconds.
            //
            // We compare two hashes with those of the previous event. `now` covers the record, except for the
            // field that renewals change. `written` covers `managedFields`, where the API server notes the
            // time of each write. So after a renewal, `now` is the same and `written` differs.
            //
            // Comparing `now` alone is not enough. Suppose that somebody deletes the Lease. The event then
            // shows the Lease as it last was, with the same record, and we would skip it. But a deletion
            // leaves `written` unchanged too, and that tells it from a renewal.
            let written =
                hasher.hash_one(serde_json::to_string(&lease.metadata.managed_fields).unwrap_or_default());
            let key = lease.uid().unwrap_or_default();
            let before = lease_hashes.lock().insert(key, (now, written));
            let renewed = before.is_some_and(|before| before.0 == now && before.1 != written);
            (!renewed).then(|| cluster_of(&lease)).flatten()
        },
    )
}

/// Yields the object of each event, unless only the parts that `remove_unread` removes have changed.
///
/// Unlike kube's `predicate_filter`, this passes deletions, and all objects of a new list, before which events
/// may have been missed.
fn relevant_changes<K: Resource + Clone + Serialize + Send>(
    events: impl Stream<Item = watcher::Result<Event<K>>> + Send,
    remove_unread: fn(&mut K),
) -> impl Stream<Item = watcher::Result<K>> + Send {
    let hasher = RandomState::new();
    let hash = move |object: &K| {
        let mut object = object.clone();
        remove_unread(&mut object);
        object.meta_mut().resource_version = None;
        object.meta_mut().managed_fields = None;
        // An unreadable cluster has no hash, so each of its changes counts.
        serde_json::to_string(&object).ok().map(|text| hasher.hash_one(text))
    };
    let mut previous = HashMap::<Option<String>, Option<u64>>::new();
    events.try_filter_map(move |event| {
        ready(Ok(match event {
            Event::Init => {
                previous.clear();
                None
            }
            Event::InitApply(object) | Event::Apply(object) => {
                let now = hash(&object);
                let before = previous.insert(object.uid(), now).flatten();
                (now.is_none() || now != before).then_some(object)
            }
            Event::Delete(object) => {
                previous.remove(&object.uid());
                Some(object)
            }
            Event::InitDone => None,
        }))
    })
}

/// No reconciliation of a cluster reads the leader's reports on roles and databases.
fn remove_role_reports(cluster: &mut Root) {
    if let Some(status) = cluster.0.as_mut().ok().and_then(|it| it.status.as_mut()) {
        status.leader.databases.clear();
        status.leader.roles_without_resource.clear();
    }
}

/// The controller for roles and databases writes this key, and only the members act on it.
fn remove_list_digest(map: &mut ConfigMap) {
    if let Some(data) = &mut map.data {
        data.remove(names::DATABASES_KEY);
    }
}

/// Returns the record from the Lease's annotation, minus the field that each renewal changes. An annotation
/// that cannot be parsed is returned unchanged.
fn relevant_record(annotation: Option<&String>) -> Option<String> {
    let text = annotation?;
    let record = serde_json::from_str::<Record>(text).ok();
    let same = record.and_then(|record| serde_json::to_string(&record.without_renewal()).ok());
    Some(same.unwrap_or_else(|| text.clone()))
}

struct Watches<'a> {
    client: &'a Client,
    namespace: Option<&'a str>,
    config: watcher::Config,
}

impl Watches<'_> {
    fn add<K>(&self, root: Controller<Root>) -> Controller<Root>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + Send + 'static,
    {
        let api = scoped::<PartialObjectMeta<K>>(self.client, self.namespace);
        root.watches(api, self.config.clone(), |object: PartialObjectMeta<K>| cluster_of(&object))
    }
}

pub(crate) fn scoped<K>(client: &Client, namespace: Option<&str>) -> Api<K>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
{
    match namespace {
        Some(namespace) => Api::namespaced(client.clone(), namespace),
        None => Api::all(client.clone()),
    }
}

fn cluster_of<K: Resource<DynamicType = ()>>(object: &K) -> Option<ObjectRef<Root>> {
    let namespace = object.namespace()?;
    object.labels().get(labels::CLUSTER).map(|name| ObjectRef::new(name).within(&namespace))
}
