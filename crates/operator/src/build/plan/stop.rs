//! Stops a cluster whose spec has `instances: 0`.
//!
//! The first member (ordinal 0) becomes the leader. If it may commit alone, the standbys stop, and the leader
//! stops last. Otherwise all pods end together, and the standbys stream until the leader has stopped: without
//! them, a commit would wait for ever and prevent a clean stop.
//! Spares leave like other standbys. Passive members stop at once.

use std::{collections::BTreeSet, time::Duration};

use api::{WhenShort, names};

use super::{actions::Progress, scaling::Scaling};
use crate::dereference::leadership::Leadership;
use crate::dereference::{
    facts::{ClusterFacts, MemberFacts},
    pool_facts::PoolFacts,
};

/// How long the operator waits for a standby to terminate before it stops the leader. The limit is needed
/// because a pod on a lost node never terminates.
const STANDBY_STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a member may be unready before it counts as broken. A switchover makes the old and the new leader
/// unready for a moment.
const UNREADY_TOLERANCE: Duration = Duration::from_secs(60);

pub fn decide_stop(facts: &ClusterFacts) -> Scaling {
    let (now, first) = (facts.replicas.unwrap_or_default(), names::pod(&facts.cluster, 0));
    let of_pools = facts.electable_pools().into_iter().flat_map(|pool| pool.known_pods());
    let standbys: BTreeSet<String> = of_pools.filter(|pod| *pod != first).collect();
    let step = |replicas, what: String| Scaling {
        replicas,
        pool_replicas: facts.pools.iter().map(|pool| (pool.id.clone(), 0)).collect(),
        leaving: standbys.clone(),
        progress: Progress::Scaling(format!("the cluster stops: {what}")),
    };
    let keep_standbys = |what: String| {
        let kept = |pool: &PoolFacts| pool.replicas.filter(|_| !pool.is_passive()).unwrap_or_default();
        let pool_replicas = facts.pools.iter().map(|pool| (pool.id.clone(), kept(pool))).collect();
        Scaling { pool_replicas, ..step(now, what) }
    };
    if facts.all_members().next().is_none() {
        return Scaling { leaving: BTreeSet::new(), progress: Progress::Settled, ..step(0, String::new()) };
    }
    let is_intact = |pod: &String| facts.members.get(pod).is_some_and(is_ready_soon);
    let leader = match &facts.leadership {
        Leadership::Led { pod, .. } => Some(pod),
        Leadership::Unknown
        | Leadership::Uninitialised
        | Leadership::Leaderless
        | Leadership::StandbySite => None,
    };
    // If the leader or the first member is broken, stop all members at once. The first member may then lack
    // the newest data, so on the next start `decide_scaling` starts every member that may have that data.
    let Some(leader) = leader.filter(|leader| now > 0 && is_intact(leader) && is_intact(&first)) else {
        let left: Vec<String> = facts.all_members().map(|(pod, _)| facts.describe(pod)).collect();
        return step(0, format!("waiting for the end of {}", left.join(", ")));
    };
    if *leader != first {
        return keep_standbys(format!(
            "{leader} switches over to {first}, once that has received and replayed its WAL"
        ));
    }
    if !standbys.is_empty() && facts.members.get(&first).is_some_and(|member| !member.ready) {
        return keep_standbys(format!("{first} becomes the primary"));
    }
    if !facts.in_any_electorate.is_empty() {
        return match facts.when_short {
            WhenShort::Continue => keep_standbys("the primary stops waiting for its standbys".to_owned()),
            WhenShort::Block => step(0, format!("{first} ends, and then its standbys")),
        };
    }
    let mut others = facts.all_members().filter(|(pod, _)| **pod != first);
    if others.any(|(_, member)| member.terminating_for < STANDBY_STOP_TIMEOUT) {
        return step(1, "the standbys end".to_owned());
    }
    step(0, format!("{} ends", facts.describe(&first)))
}

fn is_ready_soon(member: &MemberFacts) -> bool {
    member.ready || member.has_turned_unready_within(UNREADY_TOLERANCE)
}

#[cfg(test)]
mod tests {
    use super::super::{
        targets::Targets,
        tests::{healthy, make_plan},
    };
    use super::*;

    #[test]
    fn with_block_no_standby_ends_before_the_leader() {
        let mut facts = ClusterFacts { instances: 0, when_short: WhenShort::Block, ..healthy(3) };
        assert_eq!(decide_stop(&facts).replicas, 0);
        facts.leadership = Leadership::of("pg-2", true);
        assert_eq!(decide_stop(&facts).replicas, 3, "the switchover comes first");
    }

    #[test]
    fn with_continue_the_first_member_leads_and_stops_last_and_all_stay_in_the_plan() {
        let mut facts = ClusterFacts { instances: 0, leadership: Leadership::of("pg-2", true), ..healthy(3) };
        facts.when_short = WhenShort::Continue;
        let step = |facts: &mut ClusterFacts| {
            let plan = make_plan(facts, &Targets::of_default_pool("new", None));
            assert_eq!(
                (plan.instructions.members.len(), plan.role_pods(facts).len(), &plan.delete),
                (3, 3, &None)
            );
            (facts.replicas, facts.planned_members) = (Some(plan.replicas), plan.instructions.members);
            (plan.replicas, plan.instructions.handover_away.len())
        };
        assert_eq!(step(&mut facts), (3, 2));
        facts.leadership = Leadership::of("pg-0", true);
        assert_eq!(step(&mut facts), (3, 2), "commits still wait for the standbys");
        facts.in_any_electorate.clear();
        assert_eq!((step(&mut facts).0, step(&mut facts).0), (1, 1));
        facts.members.retain(|pod, _| pod == "pg-0");
        assert_eq!((step(&mut facts).0, step(&mut facts).0), (0, 0));
        facts.members.clear();
        assert_eq!(make_plan(&facts, &Targets::of_default_pool("new", None)).progress, Progress::Settled);
    }

    #[test]
    fn after_a_stop_without_a_switchover_the_last_leader_starts_too() {
        let mut facts = ClusterFacts { instances: 0, leadership: Leadership::of("pg-2", true), ..healthy(3) };
        facts.members.remove("pg-0");
        assert_eq!(decide_stop(&facts).replicas, 0);
        facts.members.clear();
        facts.in_any_electorate.clear();
        assert_eq!(
            make_plan(
                &ClusterFacts { instances: 1, replicas: Some(0), ..facts },
                &Targets::of_default_pool("old", None)
            )
            .replicas,
            3
        );
    }

    #[test]
    fn a_slow_switchover_is_waited_for_and_a_broken_leader_is_not() {
        for (leader, seconds, replicas) in [("pg-2", 5, 3), ("pg-0", 5, 3), ("pg-2", 60, 0)] {
            let mut facts =
                ClusterFacts { instances: 0, leadership: Leadership::of(leader, true), ..healthy(3) };
            facts.in_any_electorate.clear();
            let member = facts.members.get_mut(leader).unwrap();
            (member.ready, member.unready_for) = (false, Duration::from_secs(seconds));
            assert_eq!(decide_stop(&facts).replicas, replicas, "{leader}, {seconds} s");
        }
    }
}
