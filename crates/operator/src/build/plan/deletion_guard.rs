//! Keeps a pod whose deletion would do harm. Every step of a plan passes through here.
//!
//! The guard also stops what prepares a deletion, so that no member switches over or leaves the electorate in vain.
//!
//! A working pod stays while its successor could not start. A rollback would not help if the last good
//! template needs the same missing object.

use api::names;

use super::{
    actions::{HeldMember, Progress},
    disruption::Disruption,
    targets::Targets,
};
use crate::dereference::{facts::ClusterFacts, pool_id::PoolId};

/// Turns each step that must not run into one that keeps the pod.
pub(super) fn check_steps(
    facts: &ClusterFacts,
    targets: &Targets,
    steps: Vec<Disruption>,
) -> Vec<Disruption> {
    let mut checked: Vec<_> =
        steps.into_iter().map(|step| find_objection(facts, targets, &step).unwrap_or(step)).collect();
    // A step that needs no new pod, such as a restart of PostgreSQL, does not wait for one.
    checked.sort_by_key(|step| matches!(step, Disruption::AwaitSuccessor(_)));
    checked
}

/// The pod that a step replaces now or soon, unless that pod is broken anyway.
pub(super) fn guarded_pod<'a>(facts: &ClusterFacts, step: &'a Disruption) -> Option<&'a String> {
    let pod = step.deleted_pod().map(|deletion| &deletion.pod).or(step.leaving())?;
    // A pod that only lacks a token heals by itself in the end, and so does a former leader that starts as a standby.
    let heals = matches!(step, Disruption::RenewToken(_))
        || (matches!(step, Disruption::RollOut { .. }) && !facts.is_passive(pod));
    (facts.member(pod)?.ready || heals).then_some(pod)
}

fn find_objection(facts: &ClusterFacts, targets: &Targets, step: &Disruption) -> Option<Disruption> {
    if let Some(pod) = step.restarting()
        && targets.awaits_more_memory(facts.member(pod)?)
    {
        let why = format!("{pod} does not restart for changed parameters before its new pod has more memory");
        return Some(Disruption::Wait(Progress::Restarting(why)));
    }
    if let Some(held) = holder_of_deleted_claim(facts, step) {
        return Some(Disruption::Keep(held));
    }
    let pod = guarded_pod(facts, step)?.clone();
    let why = successor_obstacle(facts, targets, &facts.member(&pod)?.pool)?;
    Some(Disruption::AwaitSuccessor(HeldMember { pod, why }))
}

/// Kubernetes keeps a deleted claim only as long as its pod exists, whether or not that pod works (S6).
fn holder_of_deleted_claim(facts: &ClusterFacts, step: &Disruption) -> Option<HeldMember> {
    let pod = match step {
        // A reclone is meant to give the claim up.
        Disruption::Reclone(_) => return None,
        // So is the replacement of a broken member, which may have been interrupted after the claim's deletion.
        Disruption::Replace(_) => guarded_pod(facts, step)?,
        _ => step.deleted_pod().map(|deletion| &deletion.pod).or(step.leaving())?,
    };
    let claim = names::data_claim(pod);
    let why = format!(
        "the claim {claim} is being deleted and its copy of the data would go with the pod; make sure of another copy, then delete the pod yourself"
    );
    facts.member(pod)?.claim.as_ref()?.terminating.then(|| HeldMember { pod: pod.clone(), why })
}

/// Covers the pools that have members, and those that a start of the cluster would give some.
pub(super) fn any_successor_obstacle(facts: &ClusterFacts, targets: &Targets) -> Option<String> {
    let due =
        facts.pools.iter().filter(|pool| pool.instances > 0 || facts.instances == 0).map(|pool| &pool.id);
    let mut pools = facts.all_members().map(|(_, member)| &member.pool).chain([&PoolId::Default]).chain(due);
    pools.find_map(|pool| successor_obstacle(facts, targets, pool))
}

/// Says why a new pod of this pool could not start or admit its clients, if that is known.
pub(in crate::build) fn successor_obstacle(
    facts: &ClusterFacts,
    targets: &Targets,
    pool: &PoolId,
) -> Option<String> {
    let missing = targets.0.get(pool)?.requirements.intersection(&facts.missing_requirements).next();
    let missing = missing.map(|what| {
        format!("a new pod could not start, because {what} is missing; create it, or make it optional or remove it in spec.podTemplate")
    });
    // Only the running pods still have the Secret's values.
    let locked_out = facts.without_hba_secret.as_ref().map(|member| {
        format!(
            "a new pod would reject the logins that need spec.postgres.hbaSecret, which {member} cannot \
             use; correct the Secret or spec.postgres.hba"
        )
    });
    missing.or_else(|| facts.refused_successors.get(pool).cloned()).or(locked_out)
}
