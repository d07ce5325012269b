//! Checks that the name and the port which `spec.proxy` needs are free.

use api::{
    PostgresClusterSpec,
    names::{self, ports},
};
use k8s_openapi::api::core::v1::{Container, PodTemplateSpec};

use super::refusal::SpecRefusal;

pub(super) fn find_refusals(
    cluster: &str,
    spec: &PostgresClusterSpec,
    pod_template: Option<&PodTemplateSpec>,
) -> Vec<SpecRefusal> {
    if spec.proxy.is_none() {
        return Vec::new();
    }
    let name = names::proxy(cluster);
    let is_taken = [spec.services.write_name(cluster), spec.services.read_name(cluster)].contains(&name);
    let pod = pod_template.and_then(|template| template.spec.as_ref());
    let containers =
        pod.into_iter().flat_map(|pod| pod.containers.iter().chain(pod.init_containers.iter().flatten()));
    let sidecars = containers.filter(|container| container.name != names::CONTAINER && has_port(container));
    let sidecars = sidecars.map(|container| SpecRefusal::ProxyPort { container: container.name.clone() });
    sidecars.chain(is_taken.then_some(SpecRefusal::ServiceName { name })).collect()
}

fn has_port(container: &Container) -> bool {
    container.ports.iter().flatten().any(|port| {
        port.container_port == i32::from(ports::PROXY_EVENTS)
            && port.protocol.as_ref().is_none_or(|it| it == "TCP")
    })
}
