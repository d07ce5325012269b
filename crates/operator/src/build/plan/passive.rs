//! Decides the next steps for reporting members and shadows.
//!
//! These steps run beside the one step for the members that can lead, so nothing there waits for a
//! passive member. Each passive pool goes on by itself, one member at a time. A shadow that is held keeps its
//! pod and its running server, because a user may be reading from it.
//!
//! The members that can lead are planned first, from facts that contain no passive member. With one list of
//! all members, a forgotten check of the role would let a dead shadow block a roll-out.

use std::time::Duration;

use api::names::labels;

use super::{
    actions::{HeldMember, PodDeletion, Progress},
    deletion_guard,
    disruption::Disruption,
    replacement, scaling,
    targets::Targets,
    tokens,
};
use crate::build::requests::reclone::RecloneStep;
use crate::dereference::leadership::Leadership;
use crate::dereference::{
    facts::{ClusterFacts, MemberFacts},
    obstacle::PodObstacle,
    pool_facts::PoolFacts,
    pool_id::PoolId,
};

/// How long a pool waits for a member that stops or restarts. After that, the member counts as dead.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct PassivePlan {
    pub steps: Vec<Disruption>,
    pub held: Option<HeldMember>,
    /// Why a shadow that is held does not match the spec.
    pub postponed: Option<String>,
}

pub(super) fn decide(facts: &ClusterFacts, targets: &Targets, reclone: Option<&RecloneStep>) -> PassivePlan {
    let lost = replacement::decide_among(facts, facts.wanted_passive());
    let mut steps = Vec::from_iter(lost.replacement().cloned().map(Disruption::Replace));
    for pool in facts.passive_pools() {
        let scaling = Some(scaling::scale_pool(facts, pool).progress).filter(|it| *it != Progress::Settled);
        let in_order = [
            scaling.map(Disruption::Wait),
            roll_out(facts, pool, targets),
            tokens::propose_in_pool(facts, pool),
            restart(facts, pool),
        ];
        let checked = deletion_guard::check_steps(facts, targets, in_order.into_iter().flatten().collect());
        steps.extend(checked.into_iter().next());
    }
    let reclone = reclone.filter(|step| facts.is_passive(&step.member) && step.delete.is_some());
    steps.extend(reclone.cloned().map(Disruption::Reclone));
    let is_due = |member: &MemberFacts| targets.is_outdated(member) || member.pending_restart == Some(true);
    let postponed = facts.passive.iter().find(|(_, it)| it.is_held && is_due(it)).map(|(pod, member)| {
        format!(
            "{pod} gets a change only when its replay is no longer held; set the annotation {} to resume, or call pg_wal_replay_resume() if you paused it",
            labels::replay_annotation(member.pool.name())
        )
    });
    PassivePlan { steps: deletion_guard::check_steps(facts, targets, steps), held: lost.held(), postponed }
}

/// The wanted members that have a pod, starting with the highest ordinal.
fn members<'a>(facts: &'a ClusterFacts, pool: &PoolFacts) -> Vec<(&'a String, &'a MemberFacts)> {
    pool.wanted_pods().iter().rev().filter_map(|pod| facts.passive.get_key_value(pod)).collect()
}

fn roll_out(facts: &ClusterFacts, pool: &PoolFacts, targets: &Targets) -> Option<Disruption> {
    let wait = |why: String| Some(Disruption::Wait(Progress::Rolling(why)));
    let delete = |pod: &String, member: &MemberFacts| {
        let why = "its template changed".to_owned();
        let delete = Some(PodDeletion { pod: pod.clone(), uid: member.uid.clone(), why });
        Some(Disruption::RollOut { pod: pod.clone(), delete })
    };
    let all = members(facts, pool);
    let outdated = || all.iter().copied().filter(|(_, it)| targets.is_outdated(it) && !it.terminating);
    // This includes a shadow that is held. Nobody can read from it until it gets a template that works.
    let cannot_run = |member: &MemberFacts| {
        member.never_started
            || targets.is_given_up(member)
            || matches!(member.obstacle, Some(PodObstacle::Template(_)))
    };
    if let Some((pod, member)) = outdated().find(|(_, it)| !it.ready && cannot_run(it)) {
        return delete(pod, member);
    }
    let stopping = all.iter().find(|(_, it)| it.terminating && it.terminating_for < PATIENCE);
    let next = outdated().filter(|(_, it)| !it.is_held).min_by_key(|(_, it)| (it.recovering, it.ready));
    let Some((pod, member)) = next else {
        return wait(format!("{} is stopping", stopping.filter(|(_, it)| targets.is_outdated(it))?.0));
    };
    let proves_change =
        |it: &MemberFacts| it.pool == PoolId::Default && it.is_pod_ready() && !targets.is_outdated(it);
    if !facts.members.values().any(proves_change) {
        return wait(format!("{pod} is replaced once another member is ready with the change"));
    }
    if !member.ready {
        return if member.recovering {
            wait(format!("{pod} is replaced after its recovery"))
        } else {
            delete(pod, member)
        };
    }
    // Keep a member that works until the pool's new template has proved to work too.
    let is_coming = |other: &String| {
        facts.passive.get(other).is_none_or(|it| !it.ready && !it.terminating && !targets.is_outdated(it))
    };
    if let Some(other) =
        stopping.map(|(pod, _)| (*pod).clone()).or(pool.wanted_pods().into_iter().find(is_coming))
    {
        let why = facts.obstacle(&other).map_or_default(|obstacle| format!(": {}", obstacle.why()));
        return wait(format!("{other} is not ready{why}"));
    }
    delete(pod, member)
}

fn restart(facts: &ClusterFacts, pool: &PoolFacts) -> Option<Disruption> {
    match facts.leadership {
        Leadership::Led { .. } | Leadership::StandbySite => {}
        Leadership::Unknown | Leadership::Uninitialised | Leadership::Leaderless => return None,
    }
    let all = members(facts, pool);
    let wait = |why: String| Some(Disruption::Wait(Progress::Restarting(why)));
    if let Some((pod, _)) = all.iter().find(|(_, it)| it.ready && !it.is_held && it.pending_restart.is_none())
    {
        return wait(format!("{pod} has not said yet whether the parameters need a restart"));
    }
    let is_away = |it: &MemberFacts| !it.ready && !it.unready_for.is_zero() && it.unready_for < PATIENCE;
    // The status may keep the last report of a dead member.
    let is_due =
        |it: &MemberFacts| it.pending_restart == Some(true) && !it.is_held && (it.ready || is_away(it));
    let (pod, _) = all.iter().find(|(_, it)| is_due(it))?;
    match all.iter().find(|(other, it)| other != pod && is_away(it)) {
        Some((other, _)) => wait(format!("{pod} restarts for changed parameters once {other} is ready")),
        None => Some(Disruption::Restart((*pod).clone())),
    }
}
