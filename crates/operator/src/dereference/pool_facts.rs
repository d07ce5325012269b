//! Compares `spec.pools` with what exists, and says how many members each pool should have now.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use api::{Pool, PoolRole, PostgresCluster, names, settings::Replay};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PodSpec;
use kube::ResourceExt as _;

use super::{
    facts::template_hash, objects::ObservedObjects, pool_id::PoolId, pool_objects::TakenName, replay,
};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoolFacts {
    pub id: PoolId,
    pub stateful_set: String,
    /// The role that the pool's pods have, which may differ from the spec. `None` for the default pool.
    pub role: Option<PoolRole>,
    pub state: PoolState,
    /// How many members the pool should have now. This is 0 in a stopped cluster, and in any `state` but
    /// `Wanted`. A pool whose name is `taken` does not grow.
    pub instances: u32,
    /// `spec.replicas` of the StatefulSet, or `None` if there is no StatefulSet.
    pub replicas: Option<u32>,
    pub taken: Option<TakenName>,
    /// The hash of the last template with which all members of the pool were ready.
    pub good_hash: Option<String>,
    pub replay: Replay,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PoolState {
    #[default]
    Wanted,
    /// The pool is created once the cluster has data.
    AwaitsData,
    /// The spec no longer has the pool.
    Removed,
    /// The pool was removed, and added again with another role. The new pool waits until the old one is gone.
    Superseded,
}

impl PoolFacts {
    pub fn is_passive(&self) -> bool {
        self.role.is_some_and(PoolRole::is_passive)
    }

    pub fn is_leaving(&self) -> bool {
        matches!(self.state, PoolState::Removed | PoolState::Superseded)
    }

    pub fn has_service(&self) -> bool {
        let is_free = match &self.taken {
            None => true,
            Some(TakenName::Service(_)) => false,
            Some(_) => self.replicas.is_some(),
        };
        self.role == Some(PoolRole::Reporting) && is_free
    }

    pub fn pod_names(&self, ordinals: Range<u32>) -> Vec<String> {
        ordinals.map(|ordinal| names::pod(&self.stateful_set, ordinal)).collect()
    }

    pub fn wanted_pods(&self) -> Vec<String> {
        self.pod_names(0..self.instances)
    }

    /// The pods that the spec or the StatefulSet asks for.
    pub fn known_pods(&self) -> Vec<String> {
        self.pod_names(0..self.instances.max(self.replicas.unwrap_or_default()))
    }

    pub fn ordinal(&self, pod: &str) -> Option<u32> {
        names::ordinal(&self.stateful_set, pod)
    }
}

/// Returns the pools of the spec, and the removed pools that still have a StatefulSet, a pod, or a member
/// that the record names. Claims alone do not count, because they stay. The default pool is not included.
pub fn find(cluster: &PostgresCluster, objects: &ObservedObjects, now: Timestamp) -> Vec<PoolFacts> {
    let name = cluster.name_any();
    let recorded: BTreeSet<PoolId> =
        objects.recorded_members().iter().filter_map(|pod| PoolId::of_pod(&name, pod)).collect();
    let running = objects.pods.iter().filter_map(|pod| PoolId::of_pod(&name, &pod.name_any()));
    let existing = objects.pools.stateful_sets.keys().cloned().chain(running).chain(recorded.clone());
    let mut pools: BTreeMap<PoolId, Option<&Pool>> = existing.map(|id| (id, None)).collect();
    pools.extend(cluster.spec.pools.iter().filter_map(|pool| Some((PoolId::named(&pool.name)?, Some(pool)))));
    pools.remove(&PoolId::Default);
    let describe = |(id, spec): (PoolId, Option<&Pool>)| {
        let set = objects.stateful_set_of(&id);
        let pods = objects.pods_of(&name, &id).filter_map(|pod| pod.spec.as_ref());
        let template = set.and_then(|set| set.spec.template.spec.as_ref());
        // The record names only members that can lead.
        let by_record = recorded.contains(&id).then_some(PoolRole::Spare);
        let in_effect = template.into_iter().chain(pods).find_map(role_of).or(by_record);
        let role = in_effect.or(spec.map(|spec| spec.role)).unwrap_or(PoolRole::Spare);
        let state = match spec {
            None => PoolState::Removed,
            Some(spec) if spec.role != role => PoolState::Superseded,
            Some(_) if in_effect.is_some() => PoolState::Wanted,
            Some(_) => state_of_new_pool(&name, objects, &id),
        };
        let replicas = set.and_then(|set| u32::try_from(set.spec.replicas?).ok());
        let taken = objects.pools.taken.get(&id).cloned();
        let wanted = spec.filter(|_| state == PoolState::Wanted && cluster.spec.instances > 0);
        let wanted = wanted.and_then(|spec| u32::try_from(spec.instances).ok()).unwrap_or_default();
        let last_good = objects.pool_memory(&id, Some(role)).last_good;
        let replay = (role == PoolRole::Delayed).then(|| replay::decide(cluster, objects, id.name(), now));
        PoolFacts {
            stateful_set: id.stateful_set(&name),
            role: Some(role),
            state,
            instances: if taken.is_some() { wanted.min(replicas.unwrap_or_default()) } else { wanted },
            replicas,
            taken,
            good_hash: last_good.and_then(|good| template_hash(good.metadata.as_ref()).map(str::to_owned)),
            replay: replay.unwrap_or_default(),
            id,
        }
    };
    pools.into_iter().map(describe).collect()
}

fn state_of_new_pool(cluster: &str, objects: &ObservedObjects, pool: &PoolId) -> PoolState {
    let has_data = match objects.known_record() {
        Some(record) => record.phase.has_data(),
        // The pool's members may be needed to restore a lost record.
        None => objects.claims_of(cluster, pool).next().is_some(),
    };
    if has_data { PoolState::Wanted } else { PoolState::AwaitsData }
}

/// The role in a pod's environment. `None` for the default pool.
pub(super) fn role_of(pod: &PodSpec) -> Option<PoolRole> {
    let container = pod.containers.iter().find(|container| container.name == names::CONTAINER)?;
    let variable = container.env.iter().flatten().find(|it| it.name == names::POOL_ROLE_VARIABLE)?;
    variable.value.as_deref()?.parse().ok()
}
