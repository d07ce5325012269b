//! Orders everything that takes a member out of service.
//!
//! Each source proposes a step without regard for the others. Of the proposals for the members that can lead,
//! only the first runs, so that one of them is away at a time.

use api::names;

use super::{
    RequestedSteps,
    actions::{HeldMember, PodDeletion, Progress},
    replacement::{self, Replacement, ReplacementStep},
    restart::{self, RestartStep},
    roll_out::{self, RollOutStep},
    targets::Targets,
};
use crate::{
    build::requests::reclone::RecloneStep,
    dereference::{facts::ClusterFacts, volume_faults::RemountStep},
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Disruption {
    /// Nothing happens, and the later proposals wait too.
    Wait(Progress),
    /// The roll-out waits, because this member's pod must not be deleted.
    Keep(HeldMember),
    /// A member that no node takes loses its claim and its pod.
    Replace(Replacement),
    Reclone(RecloneStep),
    /// A pod that does not work with its outdated template, or with its mount, is deleted.
    Repair(PodDeletion),
    /// A member gets a new pod. `delete` is `None` until it may stop.
    RollOut {
        pod: String,
        delete: Option<PodDeletion>,
    },
    Restart(String),
}

/// The proposals for the members that can lead, the most urgent first.
pub(super) fn propose(
    facts: &ClusterFacts,
    targets: &Targets,
    scaling: &Progress,
    lost: &ReplacementStep,
    requested: &RequestedSteps,
) -> Vec<Disruption> {
    let is_scaling = *scaling != Progress::Settled;
    if facts.outdated_record.is_some() {
        let waiting = is_scaling.then(|| Disruption::Wait(scaling.clone()));
        return propose_reclone(facts, requested.reclone.as_ref()).into_iter().chain(waiting).collect();
    }
    let in_order = [
        (facts.instances == 0).then(|| Disruption::Wait(scaling.clone())),
        replacement::replace_uncorrected_claim(facts).filter(|_| !is_scaling).map(Disruption::Replace),
        lost.replacement().cloned().map(Disruption::Replace),
        propose_reclone(facts, requested.reclone.as_ref()),
        propose_remount(facts),
        propose_repair(facts, targets),
        is_scaling.then(|| Disruption::Wait(scaling.clone())),
        propose_roll_out(facts, targets),
        propose_restart(facts),
        propose_reclone(facts, requested.new_volume.as_ref()),
    ];
    in_order.into_iter().flatten().collect()
}

fn propose_reclone(facts: &ClusterFacts, step: Option<&RecloneStep>) -> Option<Disruption> {
    step.filter(|step| !facts.is_passive(&step.member)).cloned().map(Disruption::Reclone)
}

fn propose_remount(facts: &ClusterFacts) -> Option<Disruption> {
    let Some(RemountStep::Delete(remount)) = &facts.faults.remount else { return None };
    Some(Disruption::Repair(PodDeletion {
        pod: remount.member.clone(),
        uid: remount.pod_uid.clone(),
        why: "its volume fails with an I/O error, and a new pod mounts it again".to_owned(),
    }))
}

fn propose_repair(facts: &ClusterFacts, targets: &Targets) -> Option<Disruption> {
    let broken = roll_out::find_broken_pod(facts, targets)?;
    Some(keep_copy(facts, &broken.pod).unwrap_or(Disruption::Repair(broken)))
}

fn propose_roll_out(facts: &ClusterFacts, targets: &Targets) -> Option<Disruption> {
    match roll_out::decide_roll_out(facts, targets) {
        RollOutStep::Done => None,
        RollOutStep::Wait(why) => Some(Disruption::Wait(Progress::Rolling(why))),
        RollOutStep::Replace { pod, delete } => {
            Some(keep_copy(facts, &pod).unwrap_or(Disruption::RollOut { pod, delete }))
        }
    }
}

fn propose_restart(facts: &ClusterFacts) -> Option<Disruption> {
    match restart::decide_restart(facts) {
        RestartStep::Done => None,
        RestartStep::Wait(why) => Some(Disruption::Wait(Progress::Restarting(why))),
        RestartStep::Restart(pod) => Some(Disruption::Restart(pod)),
    }
}

fn keep_copy(facts: &ClusterFacts, pod: &str) -> Option<Disruption> {
    would_lose_copy(facts, pod).then(|| {
        let claim = names::data_claim(pod);
        let why = format!(
            "the claim {claim} is being deleted and its copy of the data would go with the pod; make sure of another copy, then delete the pod yourself"
        );
        Disruption::Keep(HeldMember { pod: pod.to_owned(), why })
    })
}

/// Whether `pod` is ready and a user has deleted its claim. Kubernetes keeps a deleted claim only as long as
/// its pod exists, so deleting the pod would lose a good copy of the data (S6).
pub(super) fn would_lose_copy(facts: &ClusterFacts, pod: &str) -> bool {
    facts
        .member(pod)
        .is_some_and(|member| member.ready && member.claim.as_ref().is_some_and(|claim| claim.terminating))
}

impl Disruption {
    /// Returns `None` for a repair, which is reported as part of the scaling or roll-out that waits for it.
    pub(super) fn progress(&self) -> Option<Progress> {
        Some(match self {
            Self::Repair(_) => return None,
            Self::Wait(progress) => progress.clone(),
            Self::Keep(HeldMember { pod, why }) => Progress::Rolling(format!("{pod} is not replaced: {why}")),
            Self::Replace(it) | Self::Reclone(RecloneStep { delete: Some(it), .. }) => {
                Progress::Replacing(format!("{}: {}", it.pod.pod, it.pod.why))
            }
            Self::Reclone(step) => Progress::Replacing(format!("{} is about to be cloned anew", step.member)),
            Self::RollOut { pod, delete: Some(_) } => Progress::Rolling(format!("{pod} is replaced")),
            Self::RollOut { pod, .. } => Progress::Rolling(format!("{pod} leaves before it is replaced")),
            Self::Restart(pod) => {
                Progress::Restarting(format!("{pod} restarts PostgreSQL for changed parameters"))
            }
        })
    }

    /// The member that must give up the leadership and stay out of the electorate.
    pub(super) fn leaving(&self) -> Option<&String> {
        match self {
            Self::Reclone(RecloneStep { member: pod, .. }) | Self::RollOut { pod, .. } => Some(pod),
            _ => None,
        }
    }

    pub(super) fn replacement(&self) -> Option<&Replacement> {
        match self {
            Self::Replace(replacement) => Some(replacement),
            Self::Reclone(step) => step.delete.as_ref(),
            _ => None,
        }
    }

    pub(super) fn deleted_pod(&self) -> Option<&PodDeletion> {
        match self {
            Self::Repair(deletion) => Some(deletion),
            Self::RollOut { delete, .. } => delete.as_ref(),
            _ => self.replacement().map(|replacement| &replacement.pod),
        }
    }

    pub(super) fn restarting(&self) -> Option<&String> {
        if let Self::Restart(pod) = self { Some(pod) } else { None }
    }
}
