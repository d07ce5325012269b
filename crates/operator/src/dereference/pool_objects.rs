//! Reads the StatefulSets of `spec.pools`, and finds objects of other owners that have a pool's names.
//!
//! The pool `b` of the cluster `a` has the same names as the default pool of the cluster `a--b`. A StatefulSet
//! takes its claims by name, so it would give one cluster's data to the pods of the other.

use std::collections::BTreeMap;

use api::{
    PoolRole, PostgresCluster,
    names::{self, labels},
};
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{PersistentVolumeClaim, Service},
};
use kube::{Resource, ResourceExt as _};
use kubernetes::{CallError, Calls};

use super::pool_id::PoolId;
use crate::ownership::{cluster_selector, has_cluster_label, is_owned_by};

#[derive(Clone, Debug, Default)]
pub struct PoolObjects {
    /// The StatefulSets of all pools but the default one, including pools that the spec no longer has.
    pub stateful_sets: BTreeMap<PoolId, StatefulSet>,
    pub taken: BTreeMap<PoolId, TakenName>,
}

/// An object of another owner that has a name which a pool needs.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TakenName {
    #[error("the StatefulSet {0} belongs to another owner")]
    StatefulSet(String),
    #[error("the Service {0} belongs to another owner")]
    Service(String),
    #[error("the volume claim {claim} has the data of the cluster {cluster}")]
    Claim { claim: String, cluster: String },
}

/// Whether `set`, which is named like the cluster, is that of another cluster's pool.
pub(super) fn is_of_other_cluster(set: &StatefulSet, cluster: &PostgresCluster) -> bool {
    could_be_pool(cluster) && set.labels().contains_key(labels::CLUSTER) && !is_ours(set, cluster)
}

fn could_be_pool(cluster: &PostgresCluster) -> bool {
    cluster.name_any().contains(&names::pool("", ""))
}

fn is_ours(object: &impl Resource, cluster: &PostgresCluster) -> bool {
    is_owned_by(object, cluster.metadata.uid.as_deref()) || has_cluster_label(object, &cluster.name_any())
}

/// `default_set` is the StatefulSet that is named like the cluster. `claims` have the cluster's label.
pub(super) async fn read(
    calls: &Calls,
    cluster: &PostgresCluster,
    default_set: Option<&StatefulSet>,
    claims: &[PersistentVolumeClaim],
) -> Result<PoolObjects, CallError> {
    let (namespace, name) = (cluster.namespace().unwrap_or_default(), cluster.name_any());
    let mut found = PoolObjects::default();
    for set in calls.list::<StatefulSet>(&namespace, &cluster_selector(&name)).await? {
        let pool = PoolId::of_stateful_set(&name, &set.name_any()).filter(|pool| *pool != PoolId::Default);
        found.stateful_sets.extend(pool.map(|pool| (pool, set)));
    }
    if could_be_pool(cluster) {
        let taken = if default_set.is_some_and(|set| is_of_other_cluster(set, cluster)) {
            Some(TakenName::StatefulSet(name.clone()))
        } else {
            find_taken_claim(calls, cluster, &PoolId::Default, cluster.spec.instances, claims).await?
        };
        found.taken.extend(taken.map(|taken| (PoolId::Default, taken)));
    }
    for pool in &cluster.spec.pools {
        let Some(id) = PoolId::named(&pool.name) else { continue };
        let (own_name, mut taken) = (id.stateful_set(&name), None);
        if !found.stateful_sets.contains_key(&id)
            && let Some(set) = calls.get::<StatefulSet>(&namespace, &own_name).await?
        {
            if is_ours(&set, cluster) {
                found.stateful_sets.insert(id.clone(), set);
            } else {
                taken = Some(TakenName::StatefulSet(own_name.clone()));
            }
        }
        if pool.role == PoolRole::Reporting
            && calls.get::<Service>(&namespace, &own_name).await?.is_some_and(|it| !is_ours(&it, cluster))
        {
            taken = Some(TakenName::Service(own_name));
        }
        if taken.is_none() {
            taken = find_taken_claim(calls, cluster, &id, pool.instances, claims).await?;
        }
        found.taken.extend(taken.map(|taken| (id, taken)));
    }
    Ok(found)
}

/// Makes no requests for a pool that has all its claims.
async fn find_taken_claim(
    calls: &Calls,
    cluster: &PostgresCluster,
    pool: &PoolId,
    instances: i32,
    own: &[PersistentVolumeClaim],
) -> Result<Option<TakenName>, CallError> {
    let (namespace, name) = (cluster.namespace().unwrap_or_default(), cluster.name_any());
    for ordinal in 0..u32::try_from(instances).unwrap_or_default() {
        let claim = names::data_claim(&names::pod(&pool.stateful_set(&name), ordinal));
        if own.iter().any(|own| own.name_any() == claim) {
            continue;
        }
        let there = calls.get::<PersistentVolumeClaim>(&namespace, &claim).await?;
        let owner = there.and_then(|there| there.labels().get(labels::CLUSTER).cloned());
        if let Some(cluster) = owner.filter(|owner| *owner != name) {
            return Ok(Some(TakenName::Claim { claim, cluster }));
        }
    }
    Ok(None)
}
