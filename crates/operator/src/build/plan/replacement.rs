//! Decides which member loses its volume and is cloned again on another node (K14).
//!
//! A volume on a node's local disk ties its member to that node. The operator deletes the volume only if the
//! Node is gone or declared out of service, or if the pod has been unscheduled for `failover.replaceAfter`.
//! In addition, all of the following must hold, which proves that the member's copy is not needed (S6):
//! - Another member accepts writes.
//! - The member is in no electorate.
//! - Enough standbys are ready to acknowledge a commit. Neither they nor the leader have a faulty volume.
//!
//! No commit depends on a passive member, so only the first condition applies to it.
//!
//! Diverged WAL has no other copy, so a volume that holds some stays unless its Node is gone. That holds in
//! quorum mode too, where a forced promotion or a lowered `synchronous_commit` can leave commits there.
//!
//! A pod is left alone if a kubelet may still be running it, for example on an unreachable node.

use api::names;

use super::actions::{HeldMember, PodDeletion};
use crate::dereference::facts::{ClaimFacts, ClusterFacts, MemberFacts, VolumeLocation};
use crate::dereference::leadership::Leadership;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplacementStep {
    None,
    /// The member has to be replaced, but the replacement is blocked.
    Held {
        pod: String,
        why: String,
        /// The member is still in an electorate and must leave it.
        leave: bool,
    },
    Replace(Replacement),
}

impl ReplacementStep {
    pub(super) fn replacement(&self) -> Option<&Replacement> {
        if let Self::Replace(replacement) = self { Some(replacement) } else { None }
    }

    pub(super) fn held(&self) -> Option<HeldMember> {
        let Self::Held { pod, why, .. } = self else { return None };
        Some(HeldMember { pod: pod.clone(), why: why.clone() })
    }

    /// The member is down already, so it may leave the electorate whatever else goes on.
    pub(super) fn leaving(&self) -> Option<&String> {
        if let Self::Held { pod, leave: true, .. } = self { Some(pod) } else { None }
    }
}

/// The objects that the operator deletes to replace a member: first its claim, then its pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replacement {
    pub claim: ClaimDeletion,
    pub pod: PodDeletion,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimDeletion {
    pub name: String,
    pub uid: String,
    pub cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// No node takes the pod with this claim.
    Unschedulable,
    /// A user has asked for it, so the pod may be running.
    Requested,
}

/// Decides the next replacement: one member at a time, the lowest ordinal first.
pub fn decide_replacement(facts: &ClusterFacts) -> ReplacementStep {
    decide_among(facts, facts.wanted_electable())
}

pub(super) fn decide_among(facts: &ClusterFacts, pods: Vec<String>) -> ReplacementStep {
    let mut held = ReplacementStep::None;
    for pod in pods {
        let Some(member) = facts.member(&pod).filter(|member| waits_for_a_node(member)) else {
            continue;
        };
        let Some(claim) = &member.claim else { continue };
        // The claim is already being deleted. Once it is gone, the StatefulSet controller creates a new claim
        // for the pending pod. So the pod need not be deleted again.
        if claim.terminating {
            let claim = names::data_claim(&pod);
            let why = format!(
                "the claim {claim} is still being deleted; remove its finalizers, which destroys that copy of the data, then the member is cloned anew"
            );
            return ReplacementStep::Held { pod, why, leave: false };
        }
        let Some(cause) = replacement_cause(facts, member, claim) else { continue };
        let of_wal = || explain_diverged_wal(&pod, member, claim).map(|why| (why, false));
        let objection = find_objection(facts, &pod).or_else(of_wal);
        match objection {
            None => {
                return ReplacementStep::Replace(Replacement {
                    claim: ClaimDeletion {
                        name: names::data_claim(&pod),
                        uid: claim.uid.clone(),
                        cause: Cause::Unschedulable,
                    },
                    pod: PodDeletion {
                        pod,
                        uid: member.uid.clone(),
                        why: format!("{cause}; it is cloned anew"),
                    },
                });
            }
            Some((why, leave)) if held == ReplacementStep::None => {
                held = ReplacementStep::Held { pod, why: format!("{cause}, but {why}"), leave };
            }
            Some(_) => {}
        }
    }
    held
}

/// Finds a claim that never got a volume and is older than the last change of `spec.storage`. Such a claim is
/// recreated. Once there is data, this happens only if the claim asks for what the spec has taken back.
pub fn replace_uncorrected_claim(facts: &ClusterFacts) -> Option<Replacement> {
    let unfit = |claim: &&ClaimFacts| {
        claim.outdated
            && !claim.bound
            && !claim.terminating
            && (facts.leadership.is_uninitialised() || claim.withdrawn)
    };
    facts.all_members().filter(|(_, member)| waits_for_a_node(member)).find_map(|(pod, member)| {
        let claim = member.claim.as_ref().filter(unfit)?;
        let why = "its claim has no volume and is older than the last change of spec.storage".to_owned();
        Some(Replacement {
            claim: ClaimDeletion {
                name: names::data_claim(pod),
                uid: claim.uid.clone(),
                cause: Cause::Unschedulable,
            },
            pod: PodDeletion { pod: pod.clone(), uid: member.uid.clone(), why },
        })
    })
}

/// Whether the pod is unscheduled and none of its containers has ever run.
fn waits_for_a_node(member: &MemberFacts) -> bool {
    member.unscheduled && member.never_started && !member.terminating && !member.ready
}

/// Returns why a member has to be replaced, or `None` if it needs no replacement.
fn replacement_cause(facts: &ClusterFacts, member: &MemberFacts, claim: &ClaimFacts) -> Option<String> {
    // A mistake in a pool's scheduling or resources must not cost a volume.
    let pool = facts.pools.iter().find(|pool| pool.id == member.pool);
    let is_proved = pool.is_none_or(|pool| pool.good_hash.is_some() && pool.good_hash == member.hash);
    let waited = facts.replace_after.filter(|bound| member.age >= *bound && is_proved);
    match claim {
        ClaimFacts { location: VolumeLocation::Gone(node), .. } => Some(format!("its node {node} is gone")),
        ClaimFacts { location: VolumeLocation::OutOfService(node), .. } => {
            Some(format!("its node {node} is out of service"))
        }
        ClaimFacts { bound: true, .. } => {
            waited.map(|bound| format!("no node takes it for longer than {}s", bound.as_secs()))
        }
        // Without a volume, nothing ties the member to a node.
        ClaimFacts { bound: false, .. } => None,
    }
}

/// Only a user may give up diverged WAL that can still be reached, because it may hold confirmed commits.
fn explain_diverged_wal(pod: &str, member: &MemberFacts, claim: &ClaimFacts) -> Option<String> {
    (member.keeps_diverged_wal && !matches!(claim.location, VolumeLocation::Gone(_))).then(|| {
        format!(
            "its volume holds diverged WAL, which may be the only copy of some commits; let it run on its \
             node again, or run `kubectl matriarch reclone {pod}`, which destroys that WAL"
        )
    })
}

/// Returns why the member's copy of the data may still be needed (S6). The returned `bool` is true if the
/// member must leave an electorate first.
pub(crate) fn find_objection(facts: &ClusterFacts, pod: &String) -> Option<(String, bool)> {
    let is_ready =
        |name: &String| facts.members.get(name).is_some_and(|member| member.ready && !member.terminating);
    if facts.passive.get(pod).is_some_and(|member| member.is_held) {
        return Some(("its replay is held, and a new copy would begin at the present".to_owned(), false));
    }
    let leader = match &facts.leadership {
        Leadership::Led { pod, .. } => pod,
        Leadership::StandbySite => {
            return Some((
                "the operator deletes no data at a standby site; delete its claim and its pod yourself, which destroys that copy of the data"
                    .to_owned(),
                false,
            ));
        }
        Leadership::Unknown | Leadership::Uninitialised | Leadership::Leaderless => {
            return Some(("there is no leader".to_owned(), false));
        }
    };
    if leader == pod {
        return Some(("the record says that it leads".to_owned(), false));
    }
    if !is_ready(leader) {
        return Some((format!("the leader {leader} is not ready"), false));
    }
    if let Some(fault) = facts.faults.describe(leader) {
        return Some((format!("{fault}, and that member leads"), false));
    }
    if facts.in_any_electorate.contains(pod) {
        return Some(("the leader still counts it as a synchronous standby".to_owned(), true));
    }
    // A ready leader is not enough. If the record was restored from a backup, it can name a former leader
    // that now runs as a ready standby.
    if !facts.leadership.accepts_writes() {
        return Some((format!("the leader {leader} does not accept writes"), false));
    }
    let needed = facts.acks.max(1) as usize;
    let intact = facts.in_current_electorate.iter().filter(|name| facts.faults.of(name).is_none());
    let good = intact.filter(|name| *name != pod && is_ready(name)).count();
    (good < needed && !facts.is_passive(pod)).then(|| {
        let claim = names::data_claim(pod);
        let why = format!(
            "only the leader surely has a copy of all data ({good} of {needed} standbys are ready); delete the claim {claim} yourself if it is not needed, which destroys that copy of the data"
        );
        (why, false)
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{
        super::tests::{claim, healthy, leave_electorates},
        *,
    };

    fn strand(facts: &mut ClusterFacts, pod: &str, location: VolumeLocation) {
        let member = facts.members.get_mut(pod).unwrap();
        (member.ready, member.unscheduled, member.never_started) = (false, true, true);
        member.claim = Some(ClaimFacts { location, ..claim() });
    }

    fn lost(location: VolumeLocation) -> ClusterFacts {
        let mut facts = healthy(3);
        strand(&mut facts, "pg-2", location);
        leave_electorates(&mut facts, "pg-2");
        facts
    }

    fn gone() -> ClusterFacts {
        lost(VolumeLocation::Gone("n3".into()))
    }

    fn replaced(facts: &ClusterFacts) -> Option<Replacement> {
        decide_replacement(facts).replacement().cloned()
    }

    fn held(facts: &ClusterFacts) -> String {
        match decide_replacement(facts) {
            ReplacementStep::Held { pod, why, .. } => format!("{pod} {why}"),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn k14_a_member_is_replaced_if_its_node_is_gone_or_out_of_service() {
        for location in [VolumeLocation::Gone("n3".into()), VolumeLocation::OutOfService("n3".into())] {
            let replacement = replaced(&lost(location)).unwrap();
            assert_eq!(
                (replacement.claim.name, replacement.claim.uid),
                ("pgdata-pg-2".into(), "claim-2".into())
            );
            assert_eq!((replacement.pod.pod.as_str(), replacement.pod.uid.as_str()), ("pg-2", "uid-2"));
        }
    }

    #[test]
    fn k14_a_member_is_kept_if_its_node_exists_or_is_unknown() {
        for location in [VolumeLocation::On("n3".into()), VolumeLocation::Anywhere] {
            assert_eq!(decide_replacement(&lost(location)), ReplacementStep::None);
        }
    }

    #[test]
    fn k14_a_pod_that_a_kubelet_has_is_left_alone() {
        let change: [fn(&mut MemberFacts); 4] = [
            |member| member.unscheduled = false,
            |member| member.never_started = false,
            |member| member.terminating = true,
            |member| member.ready = true,
        ];
        for change in change {
            let mut facts = gone();
            change(facts.members.get_mut("pg-2").unwrap());
            assert_eq!(decide_replacement(&facts), ReplacementStep::None);
        }
    }

    #[test]
    fn k14_replace_after_is_off_by_default_and_counts_from_the_pods_age() {
        let mut facts = lost(VolumeLocation::On("n3".into()));
        facts.members.get_mut("pg-2").unwrap().age = Duration::from_secs(600);
        assert_eq!(decide_replacement(&facts), ReplacementStep::None);
        facts.replace_after = Some(Duration::from_secs(601));
        assert_eq!(decide_replacement(&facts), ReplacementStep::None);
        facts.replace_after = Some(Duration::from_secs(600));
        assert!(replaced(&facts).unwrap().pod.why.contains("longer than 600s"));
        facts.members.get_mut("pg-2").unwrap().claim.as_mut().unwrap().bound = false;
        assert_eq!(decide_replacement(&facts), ReplacementStep::None, "no volume ties it to a node");
    }

    #[test]
    fn s6_the_records_leader_is_never_replaced() {
        assert_eq!(
            held(&ClusterFacts { leadership: Leadership::of("pg-2", true), ..gone() }),
            "pg-2 its node n3 is gone, but the record says that it leads"
        );
        assert!(
            held(&ClusterFacts { leadership: Leadership::Unknown, ..gone() }).contains("there is no leader")
        );
    }

    #[test]
    fn s6_the_leader_must_be_ready() {
        let mut facts = gone();
        facts.members.get_mut("pg-0").unwrap().ready = false;
        assert!(held(&facts).contains("the leader pg-0 is not ready"));
        facts.members.remove("pg-0");
        assert!(held(&facts).contains("the leader pg-0 is not ready"));
    }

    #[test]
    fn s6_the_leader_must_accept_writes() {
        assert!(
            held(&ClusterFacts { leadership: Leadership::of("pg-0", false), ..gone() })
                .contains("pg-0 does not accept writes")
        );
    }

    #[test]
    fn s6_a_member_of_any_electorate_leaves_it_first() {
        let mut facts = gone();
        facts.in_any_electorate.insert("pg-2".into());
        assert!(matches!(decide_replacement(&facts), ReplacementStep::Held { leave: true, .. }));
    }

    #[test]
    fn s6_enough_other_copies_must_exist() {
        let mut facts = gone();
        facts.members.get_mut("pg-1").unwrap().ready = false;
        assert!(held(&facts).contains("0 of 1 standbys"));
        let mut facts = gone();
        facts.members.get_mut("pg-1").unwrap().terminating = true;
        assert!(held(&facts).contains("0 of 1 standbys"));
        let mut facts = gone();
        facts.in_current_electorate.clear();
        facts.acks = 0;
        assert!(
            held(&facts).contains("delete the claim pgdata-pg-2 yourself"),
            "a leader alone is no second copy"
        );
        assert!(held(&ClusterFacts { acks: 2, ..gone() }).contains("1 of 2 standbys"));
    }

    #[test]
    fn a_claim_from_before_a_correction_is_made_anew_only_while_it_has_no_volume() {
        let mut facts = ClusterFacts { leadership: Leadership::Uninitialised, ..gone() };
        let unfit = ClaimFacts { bound: false, outdated: true, ..claim() };
        let made_anew = |facts: &mut ClusterFacts, claim: ClaimFacts| {
            facts.members.get_mut("pg-2").unwrap().claim = Some(claim);
            replace_uncorrected_claim(facts).map(|it| (it.claim.name, it.claim.uid))
        };
        let expected = Some(("pgdata-pg-2".to_owned(), "claim-2".to_owned()));
        assert_eq!(made_anew(&mut facts, unfit.clone()), expected);
        assert_eq!(made_anew(&mut facts, ClaimFacts { bound: true, ..unfit.clone() }), None);
        assert_eq!(made_anew(&mut facts, ClaimFacts { outdated: false, ..unfit.clone() }), None);
        facts.leadership = Leadership::Leaderless;
        assert_eq!(made_anew(&mut facts, unfit.clone()), None);
        assert_eq!(made_anew(&mut facts, ClaimFacts { withdrawn: true, ..unfit }), expected);
    }

    #[test]
    fn s6_the_last_member_is_never_replaced() {
        let mut facts = healthy(1);
        strand(&mut facts, "pg-0", VolumeLocation::Gone("n1".into()));
        assert!(replaced(&facts).is_none());
    }

    #[test]
    fn k14_an_interrupted_replacement_continues_from_the_observed_objects() {
        let mut facts = gone();
        let member = facts.members.get_mut("pg-2").unwrap();
        member.claim.as_mut().unwrap().terminating = true;
        let message = held(&facts);
        assert!(message.contains("pg-2 the claim pgdata-pg-2 is still being deleted"), "{message}");
        assert!(message.contains("finalizers"), "nothing is deleted meanwhile: {message}");
        // The claim is deleted; the StatefulSet controller creates a new one for the pending pod.
        facts.members.get_mut("pg-2").unwrap().claim = None;
        assert_eq!(decide_replacement(&facts), ReplacementStep::None);
        // The new claim is not bound yet, so it is not tied to a node.
        assert_eq!(decide_replacement(&lost(VolumeLocation::Anywhere)), ReplacementStep::None);
    }

    #[test]
    fn k14_a_held_member_does_not_block_another_replacement() {
        let mut facts = healthy(5);
        for pod in ["pg-3", "pg-4"] {
            strand(&mut facts, pod, VolumeLocation::Gone("n".into()));
        }
        leave_electorates(&mut facts, "pg-4");
        assert_eq!(replaced(&facts).unwrap().pod.pod, "pg-4");
    }
}
