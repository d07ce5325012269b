//! Checks that the names and the port which `spec.proxy` needs are free.

use api::{
    PostgresClusterSpec,
    names::{self, ports},
};
use k8s_openapi::api::core::v1::{Container, PodTemplateSpec};
use kube::ResourceExt as _;

use super::refusal::SpecRefusal;
use crate::dereference::{ObservedCluster, proxy::ObservedProxy};

pub(super) fn find_refusals(
    cluster: &str,
    spec: &PostgresClusterSpec,
    pod_template: Option<&PodTemplateSpec>,
) -> Vec<SpecRefusal> {
    if spec.proxy.is_none() {
        return Vec::new();
    }
    let pod = pod_template.and_then(|template| template.spec.as_ref());
    let containers =
        pod.into_iter().flat_map(|pod| pod.containers.iter().chain(pod.init_containers.iter().flatten()));
    let sidecars = containers.filter(|container| container.name != names::CONTAINER && has_port(container));
    let sidecars = sidecars.map(|container| SpecRefusal::ProxyPort { container: container.name.clone() });
    sidecars
        .chain(spec.services.taken_proxy_name(cluster).map(|name| SpecRefusal::ServiceName { name }))
        .collect()
}

/// Whether proxies of an earlier spec still need the members. They lose them if the spec has given their
/// Service's name to another Service, because the leader cannot route one Service in two ways.
pub(super) fn is_draining(observed: &ObservedCluster) -> bool {
    let name = observed.cluster.name_any();
    observed.objects.proxy.as_ref().is_some_and(ObservedProxy::may_run)
        && observed.cluster.spec.services.taken_proxy_name(&name).is_none()
}

fn has_port(container: &Container) -> bool {
    container.ports.iter().flatten().any(|port| {
        port.container_port == i32::from(ports::PROXY_EVENTS)
            && port.protocol.as_ref().is_none_or(|it| it == "TCP")
    })
}
