//! What several programs need to know about a member's pod: its readiness, its conditions and its placement.

use k8s_openapi::{
    api::core::v1::{
        ContainerStatus, Pod, PodAffinityTerm, PodAntiAffinity, PodCondition, WeightedPodAffinityTerm,
    },
    apimachinery::pkg::apis::meta::v1::LabelSelector,
};

use crate::names;

/// The containers that keep the pod unready although PostgreSQL is ready. Empty if PostgreSQL is not.
///
/// Init containers count too: beside a running PostgreSQL, only those that are side-cars can be unready.
pub fn unready_side_cars(pod: &Pod) -> Vec<&ContainerStatus> {
    let is_postgres_ready = containers(pod).any(|it| it.name == names::CONTAINER && it.ready);
    containers(pod).filter(|it| is_postgres_ready && !it.ready).collect()
}

/// The pod's condition of this type, if it has this status.
pub fn condition<'a>(pod: &'a Pod, type_: &str, status: &str) -> Option<&'a PodCondition> {
    pod.status.as_ref()?.conditions.iter().flatten().find(|it| it.type_ == type_ && it.status == status)
}

/// All containers, in the order in which they start.
pub fn containers(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status.iter().flat_map(|it| it.init_container_statuses.iter().chain(&it.container_statuses)).flatten()
}

/// Prefers nodes without the selected pods, each with its weight. This never keeps a pod from running.
pub fn avoid_nodes_of(pods: impl IntoIterator<Item = (i32, LabelSelector)>) -> PodAntiAffinity {
    let apart = |(weight, pods)| WeightedPodAffinityTerm {
        weight,
        pod_affinity_term: PodAffinityTerm {
            label_selector: Some(pods),
            topology_key: "kubernetes.io/hostname".to_owned(),
            ..PodAffinityTerm::default()
        },
    };
    PodAntiAffinity {
        preferred_during_scheduling_ignored_during_execution: Some(pods.into_iter().map(apart).collect()),
        ..PodAntiAffinity::default()
    }
}
