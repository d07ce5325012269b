//! Tells a member of a cluster with `postgres.tuning: auto` how much memory its own pod has.
//!
//! The amount is in the pod's environment, because the settings reach all members at once, while pods are
//! replaced one at a time. Old pods would get buffers that exceed their limit. The cgroup would not show a
//! request.

use api::names;
use k8s_openapi::api::core::v1::{EnvVar, EnvVarSource, PodSpec, ResourceFieldSelector};

use super::variable;
use crate::validate::{cluster::ValidatedCluster, memory, pool::ValidatedPool};

/// `pod` already includes `spec.podTemplate`.
pub(super) fn add_to(pod: &mut PodSpec, cluster: &ValidatedCluster, pool: &ValidatedPool) {
    let postgres = pod.containers.iter_mut().find(|it| it.name == names::CONTAINER);
    let Some(postgres) = postgres.filter(|_| cluster.spec.postgres.is_tuned()) else { return };
    let resources = postgres.resources.clone().unwrap_or_default();
    let variables = postgres.env.get_or_insert_default();
    variables.push(variable(names::TUNED_VARIABLE, "true".to_owned()));

    let has_limit = resources.limits.as_ref().is_some_and(|limits| limits.contains_key("memory"));
    // The operator's own default request says nothing about the memory that the user wants to give.
    let resource = match (has_limit, states_request(cluster, pool)) {
        (true, _) => "limits.memory",
        (false, true) => "requests.memory",
        (false, false) => return,
    };
    // The kubelet supplies the amount, because a webhook or an autoscaler may change it in the pod.
    let selector = ResourceFieldSelector {
        container_name: Some(names::CONTAINER.to_owned()),
        resource: resource.to_owned(),
        divisor: Some(k8s_openapi::apimachinery::pkg::api::resource::Quantity("1".to_owned())),
    };
    let source = EnvVarSource { resource_field_ref: Some(selector), ..EnvVarSource::default() };
    variables.push(EnvVar { name: names::MEMORY_VARIABLE.to_owned(), value: None, value_from: Some(source) });
    let huge_pages = memory::huge_pages(&resources);
    variables.extend((huge_pages > 0).then(|| variable(names::HUGE_PAGES_VARIABLE, huge_pages.to_string())));
}

fn states_request(cluster: &ValidatedCluster, pool: &ValidatedPool) -> bool {
    let in_spec = pool.resources.as_ref().is_some_and(|it| it.requests.contains_key("memory"));
    let containers = cluster.pod_template.iter().flat_map(|it| &it.spec).flat_map(|pod| &pod.containers);
    let mut requests = containers
        .filter(|container| container.name == names::CONTAINER)
        .filter_map(|container| container.resources.as_ref()?.requests.as_ref());
    in_spec || requests.any(|it| it.contains_key("memory"))
}
