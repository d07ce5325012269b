//! Decides the next step of a requested reclone: the member leaves the electorate, then loses claim and pod.
//!
//! The request stands in for the lost node in [`crate::build::plan::replacement`]. The proofs that the copy is
//! not needed are the same (S6).

use api::{
    WhenShort, names,
    requests::{Reclone, Request as _, RequestReason as Reason},
};
use kube::ResourceExt as _;

use super::{ASK_AGAIN, Verdict, decide_at_primary, final_status, how_to_ask, is_member, unknown_member};
use crate::{
    build::plan::{
        actions::PodDeletion,
        replacement::{Cause, ClaimDeletion, Replacement, find_objection},
    },
    dereference::{ObservedCluster, facts::ClusterFacts},
    validate::cluster::ValidatedCluster,
};

const EXAMPLE: &str = r#"write for example {"member":"pg-2","claimUid":"…"}, with metadata.uid of the member's volume claim, or remove it"#;

/// The member stays out of the electorate for as long as it has the old claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecloneStep {
    pub member: String,
    pub delete: Option<Replacement>,
}

/// Returns `None` if there is no request. `valid` is `None` if the spec is refused.
pub fn decide(observed: &ObservedCluster, valid: Option<&ValidatedCluster>) -> Option<Verdict<RecloneStep>> {
    decide_at_primary(observed, EXAMPLE, |request: &Reclone| judge(observed, valid, request))
}

fn judge(
    observed: &ObservedCluster,
    valid: Option<&ValidatedCluster>,
    request: &Reclone,
) -> Verdict<RecloneStep> {
    if let Some(earlier) = final_status::<Reclone>(&observed.cluster) {
        return Verdict::repeat(earlier);
    }
    let (facts, member) = (&observed.facts, &request.member);
    // Nothing is deleted before the status has an entry. So after a crash, the entry tells a claim that was
    // replaced from a UID that was wrong from the start.
    let is_noted = Reclone::status(&observed.cluster).is_some();
    let name = names::data_claim(member);
    let uid = observed
        .objects
        .claims
        .iter()
        .find(|claim| claim.name_any() == name)
        .and_then(kube::ResourceExt::uid);
    let has_claim = uid.as_ref() == Some(&request.claim_uid);
    if is_noted && !has_claim {
        return await_clone(facts, member);
    }
    if valid.is_some() && facts.instances == 0 {
        return Verdict::new(
            Reason::Stopped,
            format!("the cluster was stopped with instances: 0; start it, then {ASK_AGAIN}"),
        );
    }
    if valid.is_some() && !is_member(facts, member) {
        return Verdict::new(Reason::UnknownMember, unknown_member(facts, member));
    }
    if !has_claim {
        return refuse_claim(observed, member, uid);
    }
    if facts.leadership.is_leader(member) {
        let message = format!(
            "{member} was the leader, whose copy of the data is never deleted; switch over first, then {ASK_AGAIN}"
        );
        return Verdict::new(Reason::IsLeader, message);
    }
    let lacking = lacking_members(facts);
    if valid.is_some() && lacking > 0 && !facts.is_passive(member) {
        let message = format!(
            "without {member}, too few standbys would have a copy of the data; raise spec.instances to {}, then {ASK_AGAIN}; or delete the claim {name} and the pod yourself, which destroys that copy of the data",
            facts.instances as usize + lacking
        );
        return Verdict::new(Reason::TooFewMembers, message);
    }
    Verdict::held_up(valid).unwrap_or_else(|| give_up_copy(facts, request, is_noted))
}

/// How many members that can lead must be added before one of them can give up its copy.
pub(super) fn lacking_members(facts: &ClusterFacts) -> usize {
    (needed_standbys(facts) as usize + 2).saturating_sub(facts.wanted_electable().len())
}

/// How many other standbys must be in the electorate before the member leaves it. With `whenShort: continue`,
/// the leader lowers `acks` to the standbys that remain.
fn needed_standbys(facts: &ClusterFacts) -> u32 {
    if facts.when_short == WhenShort::Block { facts.acks.max(1) } else { 1 }
}

fn refuse_claim(observed: &ObservedCluster, member: &str, uid: Option<String>) -> Verdict<RecloneStep> {
    let message = match uid {
        None => format!("{member:?} had no volume claim"),
        Some(claim_uid) => format!(
            "the volume claim of {member} has another UID: either the UID is mistyped, or that claim was replaced already; to delete the current one, {}",
            how_to_ask(observed, &Reclone { member: member.to_owned(), claim_uid })
        ),
    };
    Verdict::new(Reason::OtherClaim, message)
}

fn await_clone(facts: &ClusterFacts, member: &str) -> Verdict<RecloneStep> {
    if facts.member(member).is_some_and(|it| it.ready && !it.terminating && it.claim.is_some()) {
        return Verdict::new(Reason::Completed, format!("{member} was cloned anew and is ready"));
    }
    if !is_member(facts, member) {
        let message =
            format!("the old claim is deleted; {member} clones the data when the spec includes it again");
        return Verdict::new(Reason::Completed, message);
    }
    match facts.obstacle(member) {
        Some(obstacle) => Verdict::new(
            Reason::MemberNotReady,
            format!("the old claim is deleted, and {member} does not start: {}", obstacle.why()),
        ),
        None => Verdict::new(
            Reason::InProgress,
            format!("the old claim is deleted, and {member} clones the data"),
        ),
    }
}

pub(super) fn give_up_copy(facts: &ClusterFacts, request: &Reclone, is_noted: bool) -> Verdict<RecloneStep> {
    let member = &request.member;
    let name = names::data_claim(member);
    let step = |delete| RecloneStep { member: member.clone(), delete };
    let pod = facts.member(member).filter(|pod| !pod.terminating);
    // Kubernetes removes a deleted claim once no pod on a node uses it.
    let Some(pod) =
        pod.filter(|pod| !(pod.unscheduled && pod.claim.as_ref().is_some_and(|claim| claim.terminating)))
    else {
        let why = facts.obstacle(member).map_or_else(
            || format!("if that takes long, check the finalizers of the claim {name}"),
            |obstacle| obstacle.why().to_owned(),
        );
        let message = format!("waiting until Kubernetes has replaced the pod {member}; {why}");
        return Verdict::new(Reason::MemberNotReady, message);
    };
    let is_scaling =
        facts.electable_pools().iter().any(|pool| pool.replicas.unwrap_or_default() != pool.instances);
    if is_scaling && !facts.is_passive(member) {
        return Verdict::new(Reason::Scaling, "members are being added or removed");
    }
    // Check the other proofs first, so that the member does not leave the electorate for nothing.
    let mut without = facts.clone();
    let must_leave = without.in_any_electorate.remove(member);
    if must_leave {
        without.acks = needed_standbys(facts);
    }
    if let Some((why, _)) = find_objection(&without, member) {
        return Verdict::new(
            Reason::CopyNeeded,
            format!("{member} keeps its copy of the data for now: {why}"),
        );
    }
    let message = if facts.is_passive(member) {
        format!("the claim {name} and the pod {member} are deleted")
    } else {
        format!("{member} leaves the synchronous standbys, then its claim {name} and its pod are deleted")
    };
    let verdict = Verdict::new(Reason::InProgress, message);
    let delete = (is_noted && !must_leave).then(|| Replacement {
        claim: ClaimDeletion { name, uid: request.claim_uid.clone(), cause: Cause::Requested },
        pod: PodDeletion {
            pod: member.clone(),
            uid: pod.uid.clone(),
            why: "a user asked to clone it anew".to_owned(),
        },
    });
    verdict.with(step(delete))
}
