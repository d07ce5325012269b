//! Decides how many replicas each StatefulSet has.
//!
//! New members are added immediately. They clone the data and join the electorate once they stream. Once the
//! cluster has data, a member is removed only if it is not the leader and has left every electorate. No
//! member is removed while the record is unknown.

use std::collections::{BTreeMap, BTreeSet};

use super::actions::Progress;
use crate::dereference::leadership::Leadership;
use crate::dereference::{facts::ClusterFacts, pool_facts::PoolFacts, pool_id::PoolId};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scaling {
    pub replicas: u32,
    /// The replicas of all pools but the default one.
    pub pool_replicas: BTreeMap<PoolId, u32>,
    pub leaving: BTreeSet<String>,
    pub progress: Progress,
}

/// The result's `progress` leaves out passive pools, because nothing may wait for them.
pub fn decide_scaling(facts: &ClusterFacts) -> Scaling {
    let mut all = scale_pool(facts, &facts.default_pool());
    for pool in &facts.pools {
        let Scaling { replicas, leaving, progress, .. } = scale_pool(facts, pool);
        all.pool_replicas.insert(pool.id.clone(), replicas);
        all.leaving.extend(leaving);
        if all.progress == Progress::Settled && !pool.is_passive() {
            all.progress = progress;
        }
    }
    all
}

/// Says why the members in `leaving` may have the only good copy of some commits. A stop removes no member.
fn find_reason_to_keep(facts: &ClusterFacts, pool: &PoolFacts, leaving: &BTreeSet<String>) -> Option<String> {
    if facts.instances == 0 {
        return None;
    }
    if facts.outdated_record.is_some() {
        return Some("no member is removed while the record (Lease) is outdated".to_owned());
    }
    if facts.is_promoting_site {
        return Some("no member is removed while this site is being promoted".to_owned());
    }
    let intact = leaving
        .iter()
        .find(|pod| !pool.is_passive() && facts.is_ready(pod) && facts.faults.of(pod).is_none())?;
    let fault = facts.wanted_electable().iter().find_map(|pod| facts.faults.describe(pod))?;
    Some(format!("{intact} is not removed while {fault}; to clone that member anew, undo the removal first"))
}

pub(super) fn scale_pool(facts: &ClusterFacts, pool: &PoolFacts) -> Scaling {
    let settled = |replicas| Scaling {
        replicas,
        pool_replicas: BTreeMap::new(),
        leaving: BTreeSet::new(),
        progress: Progress::Settled,
    };
    let Some(now) = pool.replicas.filter(|now| *now > 0) else {
        // The StatefulSet is missing or scaled to 0. Start every member that may have the newest data, even
        // beyond `spec.instances`. Later reconciliations remove the surplus members in the usual way.
        let recorded = facts.recorded_members().filter(|_| !pool.is_passive());
        // In a running cluster, one failed read of the record must not start a pool that has no members.
        let is_start = facts.replicas.is_none_or(|replicas| replicas == 0);
        let needed = recorded.chain(facts.unrecorded_copies.iter().filter(|_| is_start));
        let ordinals = needed.filter(|_| pool.taken.is_none()).filter_map(|pod| pool.ordinal(pod));
        return settled(ordinals.map(|ordinal| ordinal + 1).fold(pool.instances, u32::max));
    };
    if now <= pool.instances {
        let missing = pool.pod_names(now..pool.instances);
        let progress = if missing.is_empty() {
            Progress::Settled
        } else {
            Progress::Scaling(format!("{} added", missing.join(", ")))
        };
        return Scaling { progress, ..settled(pool.instances) };
    }
    let leaving: BTreeSet<String> = pool.pod_names(pool.instances..now).into_iter().collect();
    if let Some(why) = find_reason_to_keep(facts, pool, &leaving) {
        return Scaling { progress: Progress::Scaling(why), ..settled(now) };
    }
    let all: Vec<String> = leaving.iter().cloned().collect();
    // A pool without members would be started again for a former leader that the record still names.
    let is_needed = |pod: &&String| {
        facts.in_any_electorate.contains(*pod)
            || (pool.instances == 0 && facts.electorate_leaders.contains(*pod))
    };
    let voting: Vec<String> = leaving.iter().filter(is_needed).cloned().collect();
    let waiting = match &facts.leadership {
        Leadership::Unknown | Leadership::Leaderless => {
            Some("no member is removed while there is no leader".to_owned())
        }
        Leadership::StandbySite => {
            facts.missing_members().first().map(|pod| format!("no member is removed until {pod} is ready"))
        }
        Leadership::Led { .. } if pool.is_passive() => None,
        Leadership::Led { pod, .. } if leaving.contains(pod) => {
            Some(format!("{pod} leads; it is removed after a switchover"))
        }
        Leadership::Led { .. } if !voting.is_empty() => {
            Some(format!("{} must leave the synchronous standbys before removal", voting.join(", ")))
        }
        Leadership::Led { .. } | Leadership::Uninitialised => None,
    };
    match waiting {
        Some(why) => Scaling { leaving, progress: Progress::Scaling(why), ..settled(now) },
        None => Scaling {
            leaving,
            progress: Progress::Scaling(format!("{} removed", all.join(", "))),
            ..settled(pool.instances)
        },
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::healthy;
    use super::*;

    #[test]
    fn members_are_added_immediately() {
        let facts = ClusterFacts { instances: 5, ..healthy(3) };
        let scaling = decide_scaling(&facts);
        assert_eq!((scaling.replicas, scaling.leaving.len()), (5, 0));
        assert!(matches!(scaling.progress, Progress::Scaling(_)));
    }

    #[test]
    fn a_member_of_an_electorate_is_asked_to_leave_and_stays() {
        let scaling = decide_scaling(&ClusterFacts { instances: 2, ..healthy(3) });
        assert_eq!(scaling.replicas, 3);
        assert_eq!(scaling.leaving, ["pg-2".to_owned()].into());
    }

    #[test]
    fn a_member_that_left_every_electorate_is_removed() {
        let mut facts = ClusterFacts { instances: 1, ..healthy(3) };
        facts.in_any_electorate.clear();
        assert_eq!(decide_scaling(&facts).replicas, 1);
    }

    #[test]
    fn the_leader_is_never_removed() {
        let mut facts = ClusterFacts { instances: 2, leadership: Leadership::of("pg-2", true), ..healthy(3) };
        facts.in_any_electorate.clear();
        assert_eq!(decide_scaling(&facts).replicas, 3);
        assert!(decide_scaling(&facts).leaving.contains("pg-2"));
    }

    #[test]
    fn no_member_is_removed_while_there_is_no_leader() {
        assert_eq!(
            decide_scaling(&ClusterFacts { instances: 1, leadership: Leadership::Unknown, ..healthy(3) })
                .replicas,
            3
        );
    }

    #[test]
    fn before_there_is_data_any_member_may_be_removed() {
        let facts = ClusterFacts { instances: 1, leadership: Leadership::Uninitialised, ..healthy(3) };
        assert_eq!(decide_scaling(&facts).replicas, 1);
    }

    #[test]
    fn a_start_without_a_known_record_includes_every_volume() {
        let unrecorded_copies = ["pg-0".to_owned(), "pg-2".to_owned()].into();
        let stopped = ClusterFacts {
            replicas: Some(0),
            leadership: Leadership::Unknown,
            unrecorded_copies,
            ..healthy(1)
        };
        assert_eq!(decide_scaling(&stopped).replicas, 3);
    }
}
