//! Keeps the objects of a namespace that may name a primary up to date by watches. Polling four kinds of objects ten
//! times a second took a quarter of a core from the API server, which runs on the machine that is measured.
//!
//! How to find the primary in these objects is up to each system.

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

use crate::world::World;

/// The interval between probes of the API server. A watch cannot replace them, because it is silent both when nothing
/// changes and when the server hangs.
const QUESTION: Duration = Duration::from_secs(1);
/// The pause before a failed watch restarts.
const PAUSE: Duration = Duration::from_millis(100);

/// The newest known state of the objects.
#[derive(Debug)]
pub(crate) struct Objects {
    pods: Store<Pod>,
    leases: Store<Lease>,
    slices: Store<EndpointSlice>,
    endpoints: Store<Endpoints>,
}

impl Objects {
    /// Watches as long as the stream is polled. After each change the stream yields whether the state is known: it is
    /// not before all objects were listed, nor while the API server does not answer.
    pub(crate) fn watch(world: &World, namespace: &str) -> (Arc<Self>, impl Stream<Item = bool> + use<>) {
        let (pods, of_pods) = watch_kind(world.api(namespace));
        let (leases, of_leases) = watch_kind(world.api(namespace));
        let (slices, of_slices) = watch_kind(world.api(namespace));
        let (endpoints, of_endpoints) = watch_kind(world.api(namespace));
        let objects = Arc::new(Self { pods, leases, slices, endpoints });
        let answers = poll_api_server(Api::all(world.client.clone()), namespace.to_owned());
        let heard = stream::select_all([
            of_pods.boxed_local(),
            of_leases.boxed_local(),
            of_slices.boxed_local(),
            of_endpoints.boxed_local(),
            answers.boxed_local(),
        ]);
        let listed = objects.clone();
        (objects, heard.map(move |answers| answers && listed.are_listed()))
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

    /// The pods with this label.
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
    let told = watcher(api, watcher::Config::default()).reflect(writer).then(async |told| {
        if told.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
        told.is_ok()
    });
    (store, told)
}

/// Yields each second whether the API server, and etcd behind it, answers in time.
fn poll_api_server(namespaces: Api<Namespace>, name: String) -> impl Stream<Item = bool> {
    stream::unfold((namespaces, name), async |(namespaces, name)| {
        tokio::time::sleep(QUESTION).await;
        let answer = tokio::time::timeout(QUESTION, namespaces.get(&name)).await;
        Some((matches!(answer, Ok(Ok(_))), (namespaces, name)))
    })
}
