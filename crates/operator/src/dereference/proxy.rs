//! Reads the objects of the session proxy. A cluster without a proxy causes no requests here.

use std::collections::{BTreeMap, BTreeSet};

use api::{
    PostgresCluster,
    health::Kind,
    names::{self, labels},
};
use k8s_openapi::api::{
    apps::v1::Deployment,
    core::v1::{Pod, Secret, Service},
};
use kube::ResourceExt as _;
use kubernetes::{
    CallError, Calls, ErrorClass,
    endpoint_slices::{IpFamily, SliceState, slice_name},
};

use crate::ownership::{has_cluster_label, is_owned_by};

#[derive(Clone, Debug, Default)]
pub struct ObservedProxy {
    pub deployment: Option<Deployment>,
    pub pods: Vec<Pod>,
    /// The UIDs of the pods that both Services of the proxy route to.
    pub routed: BTreeSet<String>,
    /// Whether another owner has a Service with the name of one of the proxy's.
    pub is_name_taken: bool,
}

#[derive(Clone, Debug, Default)]
pub struct ProxySecrets {
    /// The certificate that proxies show to agents, with the authorities that proxies trust.
    pub client: Option<Secret>,
    /// The certificate that proxies show to clients.
    pub server: Option<Secret>,
    /// Like `client`, for proxies in the pods of applications.
    pub sidecar: Option<Secret>,
}

impl ObservedProxy {
    /// Whether a proxy may run, now or soon. Such a proxy needs the agents, even after `spec.proxy` is gone.
    pub fn may_run(&self) -> bool {
        self.deployment.is_some() || !self.pods.is_empty()
    }
}

pub(crate) fn pod_selector(cluster: &str) -> String {
    format!("{}={cluster}", labels::PROXY)
}

/// Returns `None` if the spec asks for no proxy, and nothing suggests that an earlier one has left objects.
/// The proxy's slice is created before all of them and deleted after them.
pub(super) async fn read(
    calls: &Calls,
    cluster: &PostgresCluster,
    slices: &BTreeMap<String, SliceState>,
) -> Result<Option<(ObservedProxy, ProxySecrets)>, CallError> {
    let (namespace, name) = (cluster.namespace().unwrap_or_default(), cluster.name_any());
    let services = names::proxy_services(&name);
    let slices = services.each_ref().map(|service| {
        // Without a proxy, a user may give its name to another Service.
        let is_renamed = cluster.spec.services.has_name(&name, service);
        let slices = [IpFamily::V4, IpFamily::V6].map(|family| slices.get(&slice_name(service, family)));
        slices.into_iter().flatten().filter(|_| !is_renamed).collect::<Vec<_>>()
    });
    let was_reported = cluster.condition(Kind::ProxyReady).is_some();
    if cluster.spec.proxy.is_none() && slices.iter().all(Vec::is_empty) && !was_reported {
        return Ok(None);
    }
    let selector = pod_selector(&name);
    let [client, server, sidecar] =
        [names::proxy_client_secret, names::proxy_server_secret, names::proxy_sidecar_secret]
            .map(|of| of(&name));
    let (write, read, deployment, pods, client, server, sidecar) = tokio::try_join!(
        calls.get::<Service>(&namespace, &services[0]),
        calls.get::<Service>(&namespace, &services[1]),
        read_deployment(calls, cluster),
        calls.list::<Pod>(&namespace, &selector),
        calls.get::<Secret>(&namespace, &client),
        calls.get::<Secret>(&namespace, &server),
        calls.get::<Secret>(&namespace, &sidecar),
    )?;
    let [for_writes, for_reads]: [BTreeSet<String>; 2] = slices.map(|slices| {
        slices.iter().flat_map(|slice| &slice.endpoints).filter_map(|(uid, _)| uid.clone()).collect()
    });
    let routed = &for_writes & &for_reads;
    let own = |secret: Option<Secret>| secret.filter(|it| is_owned_by(it, cluster.metadata.uid.as_deref()));
    let secrets = ProxySecrets { client: own(client), server: own(server), sidecar: own(sidecar) };
    let is_name_taken = write
        .iter()
        .chain(&read)
        .any(|it| !is_owned_by(it, cluster.metadata.uid.as_deref()) && !has_cluster_label(it, &name));
    Ok(Some((ObservedProxy { deployment, pods, routed, is_name_taken }, secrets)))
}

/// Ignores a Deployment of another owner.
pub(crate) async fn read_deployment(
    calls: &Calls,
    cluster: &PostgresCluster,
) -> Result<Option<Deployment>, CallError> {
    let namespace = cluster.namespace().unwrap_or_default();
    match calls.get::<Deployment>(&namespace, &names::proxy(&cluster.name_any())).await {
        Ok(there) => Ok(there.filter(|there| is_owned_by(there, cluster.metadata.uid.as_deref()))),
        // A custom Role may lack this right. The members must still be managed, and the write reports it.
        Err(error) if error.class() == ErrorClass::Denied => Ok(None),
        Err(error) => Err(error),
    }
}
