//! Watches the objects that may name a primary: a namespace's pods, Leases, EndpointSlices and Endpoints.
//! Each benchmarked system (Matriarch or Patroni) has its own way to find the primary in these objects.
//!
//! Polling would disturb the benchmark: at ten polls a second, the API server would use a quarter of a core
//! on the machine that is being measured.

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt as _, Stream, StreamExt as _, stream};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Endpoints, Namespace, Pod};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::runtime::reflector::{self, Store};
use kube::runtime::{WatchStreamExt as _, watcher};
use kube::{Api, Resource, ResourceExt as _};
use serde::de::DeserializeOwned;

use crate::world::E2eWorld;

/// The interval between probes that check whether the API server answers. A watch cannot detect a hanging
/// server, because a watch is also silent when nothing changes.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const RESTART_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(crate) struct WatchedObjects {
    pods: Store<Pod>,
    leases: Store<Lease>,
    slices: Store<EndpointSlice>,
    endpoints: Store<Endpoints>,
}

impl WatchedObjects {
    /// Returns the objects, and a stream that keeps them up to date while it is polled.
    ///
    /// The stream yields after each change and each probe of the API server. It yields false if the initial
    /// listing is incomplete, or if a watch or probe has just failed. Otherwise it yields true.
    pub(crate) fn watch(world: &E2eWorld, namespace: &str) -> (Arc<Self>, impl Stream<Item = bool> + use<>) {
        let (pods, of_pods) = watch_kind(world.api(namespace));
        let (leases, of_leases) = watch_kind(world.api(namespace));
        let (slices, of_slices) = watch_kind(world.api(namespace));
        let (endpoints, of_endpoints) = watch_kind(world.api(namespace));
        let objects = Arc::new(Self { pods, leases, slices, endpoints });
        let answers = poll_api_server(Api::all(world.client.clone()), namespace.to_owned());
        let events = stream::select_all([
            of_pods.boxed_local(),
            of_leases.boxed_local(),
            of_slices.boxed_local(),
            of_endpoints.boxed_local(),
            answers.boxed_local(),
        ]);
        let listed = objects.clone();
        (objects, events.map(move |answers| answers && listed.are_listed()))
    }

    fn are_listed(&self) -> bool {
        fn is<K>(store: &Store<K>) -> bool
        where
            K: Resource<DynamicType = ()> + Clone + 'static,
        {
            store.wait_until_ready().now_or_never().is_some_and(|ready| ready.is_ok())
        }
        is(&self.pods) && is(&self.leases) && is(&self.slices) && is(&self.endpoints)
    }

    pub(crate) fn pods(&self, label: &str, value: &str) -> Vec<Arc<Pod>> {
        let mut pods = self.pods.state();
        pods.retain(|pod| pod.labels().get(label).is_some_and(|it| it == value));
        pods
    }

    pub(crate) fn lease(&self, name: &str) -> Option<Arc<Lease>> {
        self.leases.find(|lease| lease.name_any() == name)
    }

    pub(crate) fn slice(&self, name: &str) -> Option<Arc<EndpointSlice>> {
        self.slices.find(|slice| slice.name_any() == name)
    }

    pub(crate) fn endpoints(&self, name: &str) -> Option<Arc<Endpoints>> {
        self.endpoints.find(|endpoints| endpoints.name_any() == name)
    }
}

/// Watches all objects of one kind. The stream yields true for each change, and false when the watch broke.
fn watch_kind<K>(api: Api<K>) -> (Store<K>, impl Stream<Item = bool>)
where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
    K: Clone + std::fmt::Debug + DeserializeOwned + Send + Sync + 'static,
{
    let (store, writer) = reflector::store();
    let changes = watcher(api, watcher::Config::default()).reflect(writer).then(async |event| {
        if event.is_err() {
            tokio::time::sleep(RESTART_PAUSE).await;
        }
        event.is_ok()
    });
    (store, changes)
}

/// Yields whether the API server answered each probe in time. A probe also fails if etcd does not work.
fn poll_api_server(namespaces: Api<Namespace>, name: String) -> impl Stream<Item = bool> {
    stream::unfold((namespaces, name), async |(namespaces, name)| {
        tokio::time::sleep(PROBE_INTERVAL).await;
        let answer = tokio::time::timeout(PROBE_INTERVAL, namespaces.get(&name)).await;
        Some((matches!(answer, Ok(Ok(_))), (namespaces, name)))
    })
}
