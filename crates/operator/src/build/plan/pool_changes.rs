//! Decides when the objects of a removed pool are deleted, and reports pools that wait to come or to go.

use std::collections::BTreeSet;

use super::actions::Progress;
use crate::dereference::leadership::Leadership;
use crate::dereference::{
    facts::ClusterFacts,
    pool_facts::{PoolFacts, PoolState},
    pool_id::PoolId,
};

/// The removed pools that have no pods left. A spare's StatefulSet stays while the record names one of its
/// members, so that a stopped cluster can start that member with its own template.
pub(super) fn find_finished(facts: &ClusterFacts) -> BTreeSet<PoolId> {
    match facts.leadership {
        Leadership::Led { .. } | Leadership::StandbySite => {}
        Leadership::Unknown | Leadership::Uninitialised | Leadership::Leaderless => return BTreeSet::new(),
    }
    let is_finished = |pool: &&PoolFacts| {
        let is_needed = !pool.is_passive() && facts.recorded_members().any(|pod| pool.ordinal(pod).is_some());
        pool.is_leaving()
            && pool.replicas == Some(0)
            && !is_needed
            && facts.all_members().all(|(_, member)| member.pool != pool.id)
    };
    facts.pools.iter().filter(is_finished).map(|pool| pool.id.clone()).collect()
}

pub(super) fn progress(facts: &ClusterFacts) -> Progress {
    const ENDING: &str = "waiting for the end of its pods; a pod on a lost node ends with its Node";
    let describe = |pool: &PoolFacts| {
        let name = pool.id.name();
        Some(match pool.state {
            PoolState::Wanted => return None,
            PoolState::AwaitsData => format!("the pool {name} is created once the cluster has data"),
            PoolState::Removed => format!("the pool {name} is removed: {ENDING}"),
            PoolState::Superseded => {
                format!("the pool {name} gets its new role once the old pool is gone: {ENDING}")
            }
        })
    };
    facts.pools.iter().find_map(describe).map_or(Progress::Settled, Progress::Scaling)
}
