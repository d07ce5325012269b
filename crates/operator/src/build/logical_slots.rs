//! Names the logical slots that a switchover waits for. The leader does the waiting.

use api::{LogicalSlotStatus, PostgresCluster, SlotLoss};

use super::plan::{ClusterPlan, actions::Progress};
use crate::dereference::ObservedCluster;

const MOST_NAMED: usize = 5;

pub(crate) const HOW_TO_GET_READY: &str = "a standby gets a slot only while its consumer advances, so start the consumer or drop the slot, which loses the changes that it has not delivered";

/// The slots, if the current leader has reported them.
pub(crate) fn of_current_leader(observed: &ObservedCluster) -> Option<&[LogicalSlotStatus]> {
    let (status, record) = (observed.cluster.status.as_ref()?, observed.objects.known_record()?);
    let is_current = observed.facts.leadership.accepts_writes()
        && u64::try_from(status.leader.epoch?) == Ok(record.epoch.0);
    status.leader.logical_slots.as_deref().filter(|_| is_current)
}

/// For example "the logical slots a, b". `None` if there are none.
pub(crate) fn name_slots<'a>(slots: impl Iterator<Item = &'a LogicalSlotStatus>) -> Option<String> {
    let names: Vec<&str> = slots.map(|slot| slot.name.as_str()).collect();
    let noun = if names.len() == 1 { "slot" } else { "slots" };
    (!names.is_empty()).then(|| format!("the logical {noun} {}", text::name_some(&names, MOST_NAMED)))
}

pub(crate) fn describe_lack(slots: &[LogicalSlotStatus], pod: &str) -> Option<String> {
    Some(format!("{pod} lacks {}", name_slots(slots.iter().filter(|slot| slot.is_missing_on(pod)))?))
}

/// Names the slots that keep `logicalReplication` in effect after it was switched off.
pub(crate) fn name_remaining(cluster: &PostgresCluster) -> Option<String> {
    let exists = |slot: &&LogicalSlotStatus| matches!(slot.lost, None | Some(SlotLoss::Invalidated));
    name_slots(cluster.logical_slots().iter().filter(exists))
        .filter(|_| !cluster.spec.logical_replication.enabled)
}

/// Says what a switchover waits for, if each of the `successors` lacks a slot.
pub(super) fn switchover_wait(observed: &ObservedCluster, successors: &[&str]) -> Option<String> {
    let slots = of_current_leader(observed)?;
    let lacks: Vec<String> = successors.iter().map(|pod| describe_lack(slots, pod)).collect::<Option<_>>()?;
    (!lacks.is_empty())
        .then(|| format!("the switchover waits, because {}; {HOW_TO_GET_READY}", lacks.join(", and ")))
}

/// Like [`switchover_wait`], for a plan that asks the leader to leave.
pub(crate) fn plan_wait(observed: &ObservedCluster, plan: &ClusterPlan) -> Option<String> {
    let (facts, leaving) = (&observed.facts, &plan.instructions.handover_away);
    let leader = facts.leadership.leader().filter(|leader| leaving.contains(*leader))?;
    if facts.members.get(leader)?.terminating {
        return None;
    }
    let staying = facts.members.keys().filter(|pod| facts.is_ready(pod) && !leaving.contains(*pod));
    switchover_wait(observed, &staying.map(String::as_str).collect::<Vec<_>>())
}

/// The plan's progress, with the slots that hold it up.
pub(super) fn progress(observed: &ObservedCluster, plan: &ClusterPlan) -> Progress {
    let mut progress = plan.progress.clone();
    if let Progress::Rolling(what) | Progress::Scaling(what) | Progress::Replacing(what) = &mut progress
        && let Some(why) = plan_wait(observed, plan)
    {
        *what = format!("{what}; {why}");
    }
    progress
}
