//! Tells an ordinary start from a fault, so that conditions give no advice while waiting is all that is needed.
//!
//! Both look alike: the leader's pod is gone, and members are not ready. So the operator goes by the conditions
//! that it has last written, and gives the advice as soon as it knows of a fault or the start takes too long.

use api::{
    MemberStatus, ProblemCode,
    health::{Kind, Reason, WantedCondition},
};
use jiff::SignedDuration;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use super::{conditions::describe, first_standby, inputs::StatusInputs};
use crate::{
    build::plan::actions::Progress,
    dereference::{ObservedCluster, facts::ClusterFacts, leadership::Leadership, obstacle::PodObstacle},
};

/// How long a start may take. An autoscaler needs minutes for a node, which then has to pull the images.
const USUAL_TIME: SignedDuration = SignedDuration::from_mins(5);

/// Whether the cluster accepts no writes only because its members are starting.
pub(super) fn is_under_way(inputs: &StatusInputs<'_>) -> bool {
    let ObservedCluster { cluster, facts, .. } = inputs.observed;
    let may_start = facts.instances > 0 && !cluster.spec.paused && inputs.refusal.is_none();
    may_start
        && matches!(facts.leadership, Leadership::Led { writable: false, .. })
        && is_planned(inputs.observed)
        && !first_standby::is_initialising(inputs)
        && inputs.leader_doubt().is_none()
        && !facts.wanted_electable().iter().any(|pod| has_fault(facts, pod))
}

/// Whether the last status shows the beginning of a start, or a start that is not overdue.
fn is_planned(observed: &ObservedCluster) -> bool {
    let cluster = &observed.cluster;
    let reason_of = |kind| cluster.condition(kind).and_then(|it| it.reason.parse::<Reason>().ok());
    match reason_of(Kind::Ready) {
        Some(Reason::Stopped | Reason::Initialising) => true,
        // With several members, a roll-out switches over first, so a missing leader is a fault.
        Some(Reason::Writable) => {
            matches!(reason_of(Kind::Progressing), Some(Reason::Rolling | Reason::Restarting))
                && observed.facts.wanted_electable().len() == 1
        }
        // `Ready` has been false since the stop, but the start itself changes other conditions.
        Some(Reason::Starting) => {
            let mut conditions = cluster.status.iter().flat_map(|status| &status.conditions);
            conditions.any(|it| has_changed_lately(it, observed))
                || observed.facts.members.values().any(|member| member.recovering)
        }
        _ => false,
    }
}

/// The condition `Ready` during a start.
pub(super) fn not_ready(inputs: &StatusInputs<'_>) -> Option<WantedCondition> {
    is_under_way(inputs).then(|| {
        let waits = describe(inputs.observed.facts.obstacles().map(|(pod, it)| (Some(pod), it.why())));
        let separator = if waits.is_empty() { "" } else { ": " };
        let message = format!("the cluster is starting, and does not accept writes yet{separator}{waits}");
        WantedCondition::new(Kind::Ready, false, Reason::Starting, message)
    })
}

/// Whether this member's problem is only its wait for others that are starting. It cannot know that they are,
/// so it advises a forced promotion, or commits without a standby.
pub(super) fn explains_problem(inputs: &StatusInputs<'_>, member: &MemberStatus) -> bool {
    let observed = inputs.observed;
    let leads = observed.facts.leadership.is_leader(&member.name) && observed.present_leader().is_some();
    match member.problem_code {
        Some(ProblemCode::ElectionWaits) => is_under_way(inputs),
        Some(ProblemCode::NotReady) if leads => is_under_way(inputs) || first_standby::is_on_its_way(inputs),
        _ => false,
    }
}

/// Whether this member's pod was created lately, and has no known fault.
pub(super) fn is_new(facts: &ClusterFacts, pod: &str) -> bool {
    facts.member(pod).is_some_and(|it| it.age < USUAL_TIME.unsigned_abs()) && !has_fault(facts, pod)
}

/// Whether this member will join the synchronous standbys without a user's help.
pub(super) fn will_join(inputs: &StatusInputs<'_>, pod: &str) -> bool {
    let facts = &inputs.observed.facts;
    let member = facts.member(pod);
    let is_replaced = inputs.progress != Progress::Settled
        && member.is_none_or(|it| (it.ready || it.terminating) && it.obstacle.is_none());
    let is_recovering = member.is_some_and(|it| it.recovering);
    is_new(facts, pod) || ((is_replaced || is_recovering) && !has_fault(facts, pod))
}

pub(super) fn has_changed_lately(condition: &Condition, observed: &ObservedCluster) -> bool {
    observed.now.duration_since(condition.last_transition_time.0) < USUAL_TIME
}

/// Whether something keeps this member from starting that does not pass by waiting.
fn has_fault(facts: &ClusterFacts, pod: &str) -> bool {
    let member = facts.member(pod);
    facts.obstacle(pod).is_some_and(|it| !matches!(it, PodObstacle::Waiting(_)))
        || facts.faults.all.iter().any(|it| it.member == pod)
        || member.is_some_and(|it| it.keeps_failing)
        || member.and_then(|it| it.claim.as_ref()).is_some_and(|claim| claim.location.is_lost())
}
