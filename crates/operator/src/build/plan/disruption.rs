//! Orders everything that takes a member out of service.
//!
//! Each source proposes a step without regard for the others. Of the proposals for the members that can lead,
//! only the first runs, so that one of them is away at a time.

use super::{
    RequestedSteps,
    actions::{HeldMember, PodDeletion, Progress},
    replacement::{self, Replacement, ReplacementStep},
    restart::{self, RestartStep},
    roll_out::{self, RollOutStep},
    targets::Targets,
    tokens,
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
    /// This member keeps its pod, because a new one could not start.
    AwaitSuccessor(HeldMember),
    /// A member that no node takes loses its claim and its pod.
    Replace(Replacement),
    Reclone(RecloneStep),
    /// A pod that does not work with its outdated template, or with its mount, is deleted.
    Repair(PodDeletion),
    /// A pod whose token the API server refuses is deleted.
    RenewToken(PodDeletion),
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
    let leader_has_token = facts.leadership.leader().is_none_or(|pod| !facts.tokens.pods.contains(pod));
    let in_order = [
        (facts.instances == 0).then(|| Disruption::Wait(scaling.clone())),
        replacement::replace_uncorrected_claim(facts).filter(|_| !is_scaling).map(Disruption::Replace),
        lost.replacement().cloned().map(Disruption::Replace),
        // A leader without a token cannot let the member leave, so the reclone would hold up its own remedy.
        propose_reclone(facts, requested.reclone.as_ref()).filter(|_| leader_has_token),
        propose_remount(facts),
        roll_out::find_broken_pod(facts, targets).map(Disruption::Repair),
        tokens::propose(facts),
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

fn propose_roll_out(facts: &ClusterFacts, targets: &Targets) -> Option<Disruption> {
    match roll_out::decide_roll_out(facts, targets) {
        RollOutStep::Done => None,
        RollOutStep::Wait(why) => Some(Disruption::Wait(Progress::Rolling(why))),
        RollOutStep::Replace { pod, delete } => Some(Disruption::RollOut { pod, delete }),
    }
}

fn propose_restart(facts: &ClusterFacts) -> Option<Disruption> {
    match restart::decide_restart(facts) {
        RestartStep::Done => None,
        RestartStep::Wait(why) => Some(Disruption::Wait(Progress::Restarting(why))),
        RestartStep::Restart(pod) => Some(Disruption::Restart(pod)),
    }
}

impl Disruption {
    /// Returns `None` for a repair, which is reported as part of the scaling or roll-out that waits for it.
    pub(super) fn progress(&self) -> Option<Progress> {
        Some(match self {
            Self::Repair(_) => return None,
            Self::Wait(progress) => progress.clone(),
            Self::Keep(held) | Self::AwaitSuccessor(held) => Progress::Rolling(held.describe()),
            Self::RenewToken(PodDeletion { pod, why, .. }) => {
                Progress::Rolling(format!("{pod} is replaced: {why}"))
            }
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
            Self::Repair(deletion) | Self::RenewToken(deletion) => Some(deletion),
            Self::RollOut { delete, .. } => delete.as_ref(),
            _ => self.replacement().map(|replacement| &replacement.pod),
        }
    }

    pub(super) fn awaiting_successor(&self) -> Option<&HeldMember> {
        if let Self::AwaitSuccessor(held) = self { Some(held) } else { None }
    }

    pub(super) fn restarting(&self) -> Option<&String> {
        if let Self::Restart(pod) = self { Some(pod) } else { None }
    }
}
