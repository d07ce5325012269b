//! Decides the next step for the members of a cluster.
//!
//! A plan says how many replicas each StatefulSet has, which member must restart or leave the electorate, and
//! which pod is deleted. A plan depends only on the observed objects, never on state in memory. So the
//! operator can continue after a crash. The operator never elects a leader. It never deletes the pod of a
//! ready leader while another member could lead (K16).

use std::collections::{BTreeMap, BTreeSet};

use api::{
    WhenShort, names,
    settings::{ForcedPromotion, RequestedSwitchover},
};

use super::requests::reclone::RecloneStep;
use crate::dereference::{facts::ClusterFacts, pool_facts::PoolFacts, pool_id::PoolId};

pub mod actions;
pub(super) mod deletion_guard;
mod disruption;
pub mod missing_pods;
mod passive;
mod pool_changes;
pub mod replacement;
pub mod restart;
pub mod roll_out;
pub mod scaling;
pub mod stop;
pub mod targets;
pub mod template;
mod tokens;

use actions::{HeldMember, MemberInstructions, PodDeletion, Progress};
use disruption::Disruption;
use replacement::{ClaimDeletion, ReplacementStep};
use scaling::Scaling;
use targets::Targets;

/// The steps that users' requests call for now.
#[derive(Clone, Debug, Default)]
pub struct RequestedSteps {
    pub reclone: Option<RecloneStep>,
    /// The reclone that `replace-volumes` has reached.
    pub new_volume: Option<RecloneStep>,
    pub promote: Option<ForcedPromotion>,
    pub switchover: Option<RequestedSwitchover>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterPlan {
    pub replicas: u32,
    /// The replicas of all pools but the default one.
    pub pool_replicas: BTreeMap<PoolId, u32>,
    /// Removed pools whose objects are deleted now. Their claims stay.
    pub finished_pools: BTreeSet<PoolId>,
    pub instructions: MemberInstructions,
    pub delete: Option<PodDeletion>,
    /// A volume claim to delete before the pod in `delete` (K14).
    pub delete_claim: Option<ClaimDeletion>,
    pub held: Option<HeldMember>,
    /// The working pods that the plan replaces, now or after a preparation. Their successors get a dry run.
    pub outgoing: Vec<String>,
    /// The members that keep their pods only because new ones could not start.
    pub awaiting_successor: Vec<HeldMember>,
    /// Why some member's pod could not come back, even if no step would delete it.
    pub successor_obstacle: Option<String>,
    pub progress: Progress,
    /// Why a shadow that is held does not match the spec.
    pub postponed: Option<String>,
}

impl ClusterPlan {
    /// The pods that the members' RBAC Role must name, including those about to be created or removed (K17).
    pub fn role_pods(&self, facts: &ClusterFacts) -> BTreeSet<String> {
        let most = self.replicas.max(facts.instances).max(facts.replicas.unwrap_or_default());
        let of_pools = facts.pools.iter().flat_map(PoolFacts::known_pods);
        facts.pod_names(0..most).chain(of_pools).chain(self.instructions.members.iter().cloned()).collect()
    }
}

pub fn make_plan(facts: &ClusterFacts, targets: &Targets, requested: &RequestedSteps) -> ClusterPlan {
    let runs = facts.instances > 0;
    let scaling = if runs { scaling::decide_scaling(facts) } else { stop::decide_stop(facts) };
    let is_steady = runs && scaling.progress == Progress::Settled && facts.outdated_record.is_none();
    let lost = if is_steady { replacement::decide_replacement(facts) } else { ReplacementStep::None };
    let reclone = requested.reclone.as_ref().or(requested.new_volume.as_ref());
    let proposals = disruption::propose(facts, targets, &scaling.progress, &lost, requested);
    let proposals = deletion_guard::check_steps(facts, targets, proposals);
    let chosen = proposals.first();
    let mut passive =
        if runs { passive::decide(facts, targets, reclone) } else { passive::PassivePlan::default() };
    if facts.outdated_record.is_some() {
        passive.steps.retain(|step| requested.reclone.is_some() && matches!(step, Disruption::Reclone(_)));
    }

    // The chosen step comes first, so that the members that can lead never wait for a passive one.
    let steps = || chosen.into_iter().chain(&passive.steps);
    let deleting = steps().find(|step| step.deleted_pod().is_some());
    let leaving = chosen.and_then(Disruption::leaving).into_iter().chain(lost.leaving());
    let held = match chosen {
        Some(Disruption::Keep(held)) => Some(held.clone()),
        Some(Disruption::Reclone(step)) => lost.held().filter(|held| held.pod != step.member),
        _ => lost.held(),
    };
    let proposed = || proposals.iter().chain(&passive.steps);
    let progress = proposed().find_map(Disruption::progress);
    ClusterPlan {
        instructions: MemberInstructions {
            members: planned_members(facts, &scaling),
            unelectable: unelectable(facts, &scaling),
            handover_away: leaving.chain(&scaling.leaving).cloned().collect(),
            restart: steps().filter_map(Disruption::restarting).cloned().collect(),
            zones: facts.zones.clone(),
            promote: requested.promote.clone(),
            switchover: requested.switchover.clone(),
        },
        replicas: scaling.replicas,
        pool_replicas: scaling.pool_replicas,
        finished_pools: pool_changes::find_finished(facts),
        delete: deleting.and_then(Disruption::deleted_pod).cloned(),
        delete_claim: deleting.and_then(Disruption::replacement).map(|it| it.claim.clone()),
        outgoing: steps().filter_map(|step| deletion_guard::guarded_pod(facts, step)).cloned().collect(),
        awaiting_successor: proposed().filter_map(Disruption::awaiting_successor).cloned().collect(),
        successor_obstacle: deletion_guard::any_successor_obstacle(facts, targets),
        held: held.or(passive.held),
        progress: progress.unwrap_or_else(|| pool_changes::progress(facts)),
        postponed: passive.postponed,
    }
}

fn planned_members(facts: &ClusterFacts, scaling: &Scaling) -> BTreeSet<String> {
    if facts.instances == 0 {
        // The cluster is scaled to zero. Keep the members in the plan, so that their replication slots and
        // replication roles survive the stop.
        let is_known =
            |pod: &&String| names::ordinal(&facts.cluster, pod).is_some() || facts.pool_of(pod).is_some();
        let planned = facts.planned_members.iter().filter(is_known).cloned();
        let of_pools = facts.pools.iter().flat_map(PoolFacts::known_pods);
        let running = facts.pod_names(0..facts.replicas.unwrap_or_default().max(1));
        return planned.chain(of_pools).chain(running).collect();
    }
    let in_pool = |pool: &PoolFacts| {
        pool.pod_names(0..scaling.pool_replicas.get(&pool.id).copied().unwrap_or_default())
    };
    facts.pod_names(0..scaling.replicas).chain(facts.pools.iter().flat_map(in_pool)).collect()
}

/// Decides whether to mark the leaving standbys as unelectable. Suppose that a cluster with
/// `whenShort: block` shrinks to one member. Its leader insists on a standby for every commit as long as
/// any peer is electable. So the last standby could never leave the electorate. Once all standbys are
/// marked, the leader lets it go.
///
/// Now suppose that the leader accepts no writes, and a leaving standby is ready. The leader may have
/// failed, and that standby could replace it. So in this case the standbys stay electable.
fn unelectable(facts: &ClusterFacts, scaling: &Scaling) -> BTreeSet<String> {
    let stays_alone = facts.wanted_electable().len() == 1
        && facts.when_short == WhenShort::Block
        && (facts.leadership.accepts_writes() || !scaling.leaving.iter().any(|pod| facts.is_ready(pod)))
        && facts.leadership.is_leader(&names::pod(&facts.cluster, 0));
    if stays_alone { scaling.leaving.clone() } else { BTreeSet::new() }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::time::Duration;

    use super::*;
    use crate::dereference::facts::{ClaimFacts, MemberFacts, VolumeLocation};
    use crate::dereference::leadership::Leadership;

    pub(crate) fn make_plan(facts: &ClusterFacts, targets: &Targets) -> ClusterPlan {
        super::make_plan(facts, targets, &RequestedSteps::default())
    }

    /// A healthy cluster of `n` members on template `old`, led by `pg-0`.
    pub(crate) fn healthy(n: u32) -> ClusterFacts {
        let member = |ordinal: u32| MemberFacts {
            uid: format!("uid-{ordinal}"),
            hash: Some("old".into()),
            ready: true,
            age: Duration::from_secs(3600),
            pending_restart: Some(false),
            ..MemberFacts::default()
        };
        let standbys: BTreeSet<String> = (1..n).map(|ordinal| format!("pg-{ordinal}")).collect();
        ClusterFacts {
            cluster: "pg".into(),
            good_hash: Some("old".into()),
            instances: n,
            replicas: Some(n),
            members: (0..n).map(|ordinal| (format!("pg-{ordinal}"), member(ordinal))).collect(),
            leadership: Leadership::of("pg-0", true),
            in_any_electorate: standbys.clone(),
            in_current_electorate: standbys,
            acks: u32::from(n > 1),
            ..ClusterFacts::default()
        }
    }

    pub(crate) fn leave_electorates(facts: &mut ClusterFacts, pod: &str) {
        facts.in_any_electorate.remove(pod);
        facts.in_current_electorate.remove(pod);
    }

    pub(crate) fn claim() -> ClaimFacts {
        let (uid, location) = ("claim-2".into(), VolumeLocation::Anywhere);
        ClaimFacts { uid, terminating: false, bound: true, outdated: false, withdrawn: false, location }
    }

    #[test]
    fn a_healthy_cluster_needs_nothing() {
        let facts = healthy(3);
        let plan = make_plan(&facts, &Targets::of_default_pool("old", None));
        assert_eq!(plan.progress, Progress::Settled);
        assert_eq!(plan.delete, None);
        assert!(plan.instructions.handover_away.is_empty() && plan.instructions.restart.is_empty());
        assert_eq!(plan.instructions.members.len(), 3);
    }

    #[test]
    fn s6_a_ready_member_whose_claim_is_being_deleted_keeps_its_pod() {
        for out in [false, true] {
            let mut facts = healthy(3);
            if out {
                leave_electorates(&mut facts, "pg-2");
            }
            let free = make_plan(&facts, &Targets::of_default_pool("new", None));
            assert_eq!(free.delete.is_some(), out);
            facts.members.get_mut("pg-2").unwrap().claim = Some(ClaimFacts { terminating: true, ..claim() });
            let held = make_plan(&facts, &Targets::of_default_pool("new", None));
            assert_eq!(held.delete, None);
            assert!(held.instructions.handover_away.is_empty(), "nor does it leave the electorate for that");
            let HeldMember { pod, why } = held.held.unwrap();
            assert!(pod == "pg-2" && why.contains("pgdata-pg-2 is being deleted"), "{why}");
        }
    }

    #[test]
    fn only_the_most_urgent_disruption_runs() {
        let disturbed = |facts: &ClusterFacts, template, reclone: Option<&str>| {
            let reclone = reclone.map(|member| RecloneStep { member: member.into(), delete: None });
            let requested = RequestedSteps { reclone, ..RequestedSteps::default() };
            let plan = super::make_plan(facts, &Targets::of_default_pool(template, None), &requested);
            let MemberInstructions { handover_away, restart, .. } = plan.instructions;
            handover_away.into_iter().chain(restart).chain(plan.delete.map(|it| it.pod)).collect::<Vec<_>>()
        };
        let mut facts = healthy(5);
        facts.members.get_mut("pg-0").unwrap().pending_restart = Some(true);
        assert_eq!(disturbed(&facts, "old", None), ["pg-0"], "a restart");
        assert_eq!(disturbed(&facts, "new", None), ["pg-4"], "a roll-out");
        for pod in ["pg-2", "pg-3"] {
            let member = facts.members.get_mut(pod).unwrap();
            (member.ready, member.never_started, member.unscheduled) = (false, true, true);
            leave_electorates(&mut facts, pod);
        }
        assert_eq!(disturbed(&facts, "new", None), ["pg-2"], "a broken pod");
        assert_eq!(disturbed(&facts, "new", Some("pg-1")), ["pg-1"], "a reclone");
        let location = VolumeLocation::Gone("n3".into());
        facts.members.get_mut("pg-3").unwrap().claim = Some(ClaimFacts { location, ..claim() });
        assert_eq!(disturbed(&facts, "new", Some("pg-1")), ["pg-3"], "a lost node");
    }

    #[test]
    fn a_cluster_that_does_not_exist_is_made_at_full_size() {
        let facts = ClusterFacts {
            cluster: "pg".into(),
            instances: 3,
            leadership: Leadership::Uninitialised,
            ..ClusterFacts::default()
        };
        let plan = make_plan(&facts, &Targets::of_default_pool("old", None));
        assert_eq!(plan.replicas, 3);
        assert_eq!(plan.role_pods(&facts).len(), 3);
    }

    #[test]
    fn with_block_leaving_standbys_stay_electable_while_the_leader_does_not_write() {
        for (writable, unelectable) in [(true, 2), (false, 0)] {
            let facts = ClusterFacts {
                instances: 1,
                when_short: WhenShort::Block,
                leadership: Leadership::of("pg-0", writable),
                ..healthy(3)
            };
            assert_eq!(
                make_plan(&facts, &Targets::of_default_pool("old", None)).instructions.unelectable.len(),
                unelectable
            );
        }
    }
}
