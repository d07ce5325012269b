//! Tells the readiness of a member from that of its pod, which also depends on the user's side-cars.

use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodCondition};

use crate::names;

/// The containers that keep the pod unready although PostgreSQL is ready. Empty if PostgreSQL is not.
///
/// Init containers count too: beside a running PostgreSQL, only those that are side-cars can be unready.
pub fn unready_side_cars(pod: &Pod) -> Vec<&ContainerStatus> {
    let is_postgres_ready = containers(pod).any(|it| it.name == names::CONTAINER && it.ready);
    containers(pod).filter(|it| is_postgres_ready && !it.ready).collect()
}

/// All containers, in the order in which they start.
pub fn containers(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status.iter().flat_map(|it| it.init_container_statuses.iter().chain(&it.container_statuses)).flatten()
}

/// The pod's condition of this type.
pub fn condition<'a>(pod: &'a Pod, type_: &str) -> Option<&'a PodCondition> {
    pod.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == type_)
}
