//! The disruption budgets: how many members a node drain may evict at a time (K16).

use api::names;
use k8s_openapi::{
    api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec},
    apimachinery::pkg::{apis::meta::v1::LabelSelector, util::intstr::IntOrString},
};

use super::metadata;
use crate::{dereference::pool_facts::PoolFacts, validate::cluster::ValidatedCluster};

/// Allows one eviction at a time, even with a single member. An unready member may always be evicted.
pub fn build(cluster: &ValidatedCluster) -> PodDisruptionBudget {
    let spares = cluster.observed_pools.iter().filter(|pool| !pool.is_passive()).map(|pool| &pool.id);
    one_at_a_time(
        cluster,
        names::disruption_budget(&cluster.name),
        metadata::default_pool_and(cluster, spares),
    )
}

/// A passive pool has its own budget, so that a dead member of it blocks no other member's eviction.
pub(super) fn of_pool(cluster: &ValidatedCluster, pool: &PoolFacts) -> PodDisruptionBudget {
    one_at_a_time(cluster, pool.stateful_set.clone(), metadata::pool_selector(cluster, &pool.id))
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
