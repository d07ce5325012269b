//! Decides the next step for the members of a cluster.
//!
//! A plan says how many replicas each StatefulSet has, which member must restart or leave the electorate, and
//! which pod is deleted. A plan depends only on the observed objects, never on state in memory. So the
//! operator can continue after a crash. The operator never elects a leader. It never deletes the pod of a
//! ready leader while another member could lead (K16).

use std::collections::{BTreeMap, BTreeSet};

use api::{WhenShort, names};

use crate::dereference::{facts::ClusterFacts, pool_facts::PoolFacts, pool_id::PoolId};

pub mod actions;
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

use actions::{MemberInstructions, PodDeletion, Progress};
use replacement::{Cause, Replacement, ReplacementStep};
use restart::RestartStep;
use roll_out::RollOutStep;
use targets::Targets;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterPlan {
    pub replicas: u32,
    /// The replicas of all pools but the default one.
    pub pool_replicas: BTreeMap<PoolId, u32>,
    /// Removed pools whose objects are deleted now. Their claims stay.
    pub finished_pools: BTreeSet<PoolId>,
    pub instructions: MemberInstructions,
    pub delete: Option<PodDeletion>,
    /// Name and UID of a volume claim to delete before the pod in `delete` (K14), and the cause.
    pub delete_claim: Option<((String, String), Cause)>,
    /// The pod name of a member whose replacement is blocked, and the reason.
    pub held: Option<(String, String)>,
    pub progress: Progress,
    /// Why a shadow that is held does not match the spec.
    pub postponed: Option<String>,
}

impl ClusterPlan {
    fn with_replacement(mut self, replacement: Replacement) -> Self {
        self.progress = Progress::Replacing(format!("{}: {}", replacement.pod.pod, replacement.pod.why));
        self.delete_claim = Some((replacement.claim, replacement.cause));
        self.delete = Some(replacement.pod);
        self
    }

    /// Any other deletion goes first, so that the members that can lead do not wait.
    pub fn add_passive_replacement(&mut self, Replacement { claim, pod, cause }: Replacement) {
        self.report(Progress::Replacing(format!("{}: {}", pod.pod, pod.why)));
        if self.delete.is_none() {
            (self.delete, self.delete_claim) = (Some(pod), Some((claim, cause)));
        }
    }

    /// Reports `progress` unless the plan has more important work to report.
    fn report(&mut self, progress: Progress) {
        if self.progress == Progress::Settled {
            self.progress = progress;
        }
    }

    /// Puts a requested reclone in the place of a roll-out or a restart, so that only one member is away at a
    /// time. The replacement of a member on a lost node goes first.
    #[must_use]
    pub fn with_reclone(mut self, member: String, delete: Option<Replacement>) -> Self {
        if self.delete_claim.is_some() {
            return self;
        }
        self.progress = Progress::Replacing(format!("{member} is about to be cloned anew"));
        self.held.take_if(|(pod, _)| *pod == member);
        self.instructions.handover_away = [member].into();
        self.instructions.restart.clear();
        self.delete = None;
        delete.into_iter().fold(self, Self::with_replacement)
    }

    fn keep_copy(&mut self, pod: String) {
        let claim = names::data_claim(&pod);
        let why = format!(
            "the claim {claim} is being deleted and its copy of the data would go with the pod; make sure of another copy, then delete the pod yourself"
        );
        self.progress = Progress::Rolling(format!("{pod} is not replaced: {why}"));
        self.held = Some((pod, why));
    }

    /// The pods that the members' RBAC Role must name, including those about to be created or removed (K17).
    pub fn role_pods(&self, facts: &ClusterFacts) -> BTreeSet<String> {
        let most = self.replicas.max(facts.instances).max(facts.replicas.unwrap_or_default());
        let of_pools = facts.pools.iter().flat_map(PoolFacts::known_pods);
        facts.pod_names(0..most).chain(of_pools).chain(self.instructions.members.iter().cloned()).collect()
    }
}

pub fn make_plan(facts: &ClusterFacts, targets: &Targets) -> ClusterPlan {
    let mut plan = decide_step(facts, targets);
    if let Some(deletion) = plan.delete.take_if(|deletion| would_lose_copy(facts, &deletion.pod)) {
        plan.delete_claim = None;
        plan.keep_copy(deletion.pod);
    }
    if facts.instances > 0 {
        passive::add_steps(&mut plan, facts, targets);
        plan.report(pool_changes::progress(facts));
    }
    plan
}

/// Whether `pod` is ready and a user has deleted its claim. Kubernetes keeps a deleted claim only as long as
/// its pod exists, so deleting the pod would lose a good copy of the data (S6).
fn would_lose_copy(facts: &ClusterFacts, pod: &str) -> bool {
    facts
        .member(pod)
        .is_some_and(|member| member.ready && member.claim.as_ref().is_some_and(|claim| claim.terminating))
}

/// Decides the replicas of all pools, and the next step for the members that can lead.
fn decide_step(facts: &ClusterFacts, targets: &Targets) -> ClusterPlan {
    let stops = facts.instances == 0;
    let scaling = if stops { stop::decide_stop(facts) } else { scaling::decide_scaling(facts) };
    // Decide whether to mark the leaving standbys as unelectable. Suppose that a cluster with
    // `whenShort: block` shrinks to one member. Its leader insists on a standby for every commit as long as
    // any peer is electable. So the last standby could never leave the electorate. Once all standbys are
    // marked, the leader lets it go.
    //
    // Now suppose that the leader accepts no writes, and a leaving standby is ready. The leader may have
    // failed, and that standby could replace it. So in this case the standbys stay electable.
    let stays_alone = facts.wanted_electable().len() == 1
        && facts.when_short == WhenShort::Block
        && (facts.writable || !scaling.leaving.iter().any(|pod| facts.is_ready(pod)))
        && facts.leader == Some(names::pod(&facts.cluster, 0));
    let members = |replicas| facts.pod_names(0..replicas).collect::<BTreeSet<_>>();
    let in_pool = |pool: &PoolFacts| {
        pool.pod_names(0..scaling.pool_replicas.get(&pool.id).copied().unwrap_or_default())
    };
    let in_pools: BTreeSet<String> = facts.pools.iter().flat_map(in_pool).collect();
    let mut plan = ClusterPlan {
        replicas: scaling.replicas,
        pool_replicas: scaling.pool_replicas,
        finished_pools: pool_changes::find_finished(facts),
        instructions: MemberInstructions {
            members: &members(scaling.replicas) | &in_pools,
            unelectable: if stays_alone { scaling.leaving.clone() } else { BTreeSet::new() },
            handover_away: scaling.leaving,
            restart: BTreeSet::new(),
            zones: facts.zones.clone(),
            promote: None,
            switchover: None,
        },
        delete: None,
        delete_claim: None,
        held: None,
        progress: scaling.progress,
        postponed: None,
    };
    if stops {
        // The cluster is scaled to zero. Keep the members in the plan, so that their replication slots and
        // replication roles survive the stop.
        let is_known =
            |pod: &&String| names::ordinal(&facts.cluster, pod).is_some() || facts.pool_of(pod).is_some();
        let planned = facts.planned_members.iter().filter(is_known).cloned();
        let of_pools = facts.pools.iter().flat_map(PoolFacts::known_pods);
        plan.instructions.members =
            planned.chain(of_pools).chain(members(facts.replicas.unwrap_or_default().max(1))).collect();
        return plan;
    }
    if let Some(broken) = roll_out::find_broken_pod(facts, targets) {
        plan.delete = Some(broken);
    }
    if plan.progress != Progress::Settled {
        return plan;
    }
    if let Some(replacement) = replacement::replace_uncorrected_claim(facts) {
        return plan.with_replacement(replacement);
    }
    match replacement::decide_replacement(facts) {
        ReplacementStep::None => {}
        ReplacementStep::Held { pod, why, leave } => {
            if leave {
                plan.instructions.handover_away.insert(pod.clone());
            }
            plan.held = Some((pod, why));
        }
        ReplacementStep::Replace(replacement) => return plan.with_replacement(replacement),
    }
    match roll_out::decide_roll_out(facts, targets) {
        RollOutStep::Done => {}
        RollOutStep::Wait(why) => plan.progress = Progress::Rolling(why),
        // `make_plan` would block this deletion anyway. Check here already, so that the member does not leave
        // the electorate for nothing.
        RollOutStep::Replace { pod, .. } if would_lose_copy(facts, &pod) => plan.keep_copy(pod),
        RollOutStep::Replace { pod, delete } => {
            let why = if delete.is_some() { "is replaced" } else { "leaves before it is replaced" };
            plan.progress = Progress::Rolling(format!("{pod} {why}"));
            plan.instructions.handover_away.insert(pod);
            plan.delete = plan.delete.or(delete);
        }
    }
    if plan.progress == Progress::Settled {
        match restart::decide_restart(facts) {
            RestartStep::Done => {}
            RestartStep::Wait(why) => plan.progress = Progress::Restarting(why),
            RestartStep::Restart(pod) => {
                plan.progress =
                    Progress::Restarting(format!("{pod} restarts PostgreSQL for changed parameters"));
                plan.instructions.restart.insert(pod);
            }
        }
    }
    plan
}

#[cfg(test)]
pub(crate) mod tests {
    use std::time::Duration;

    use super::*;
    use crate::dereference::facts::{ClaimFacts, MemberFacts, VolumeLocation};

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
            leader: Some("pg-0".into()),
            writable: true,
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
            let (pod, why) = held.held.unwrap();
            assert!(pod == "pg-2" && why.contains("pgdata-pg-2 is being deleted"), "{why}");
        }
    }

    #[test]
    fn a_cluster_that_does_not_exist_is_made_at_full_size() {
        let facts = ClusterFacts {
            cluster: "pg".into(),
            instances: 3,
            uninitialised: true,
            ..ClusterFacts::default()
        };
        let plan = make_plan(&facts, &Targets::of_default_pool("old", None));
        assert_eq!(plan.replicas, 3);
        assert_eq!(plan.role_pods(&facts).len(), 3);
    }

    #[test]
    fn with_block_leaving_standbys_stay_electable_while_the_leader_does_not_write() {
        for (writable, unelectable) in [(true, 2), (false, 0)] {
            let facts = ClusterFacts { instances: 1, when_short: WhenShort::Block, writable, ..healthy(3) };
            assert_eq!(
                make_plan(&facts, &Targets::of_default_pool("old", None)).instructions.unelectable.len(),
                unelectable
            );
        }
    }
}
