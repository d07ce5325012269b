//! The PodDisruptionBudget: how many members a node drain may evict at a time (K16).

use api::names;
use k8s_openapi::{
    api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec},
    apimachinery::pkg::{apis::meta::v1::LabelSelector, util::intstr::IntOrString},
};

use super::metadata;
use crate::validate::cluster::ValidatedCluster;

/// Allows one eviction at a time, even with a single member. An unready member may always be evicted.
pub fn build(cluster: &ValidatedCluster) -> PodDisruptionBudget {
    one_at_a_time(cluster, names::disruption_budget(&cluster.name), metadata::member_selector(cluster))
}

pub(super) fn one_at_a_time(
    cluster: &ValidatedCluster,
    name: String,
    pods: LabelSelector,
) -> PodDisruptionBudget {
    PodDisruptionBudget {
        metadata: metadata::owned(cluster, name),
        spec: Some(PodDisruptionBudgetSpec {
            max_unavailable: Some(IntOrString::Int(1)),
            selector: Some(pods),
            unhealthy_pod_eviction_policy: Some("AlwaysAllow".to_owned()),
            ..PodDisruptionBudgetSpec::default()
        }),
        ..PodDisruptionBudget::default()
    }
}
