//! Decides which pod is replaced next when the pod template changes.
//!
//! A ready pod is replaced only while all other members are ready, none has a faulty volume, and all other standbys are in the
//! electorate. Standbys go first, starting with the highest ordinal, then spares. The leader goes last, after a
//! switchover. The StatefulSet has the update strategy `OnDelete`, so Kubernetes replaces no pod by itself.
//! Passive members take no part in this.

use std::time::Duration;

use api::WhenShort;

use super::{actions::PodDeletion, targets::Targets, template::ROLL_OUT_TIMEOUT};
use crate::dereference::facts::{ClusterFacts, MemberFacts};
use crate::dereference::leadership::Leadership;

/// A former leader is unready while it starts as a standby. If that takes longer, it may be recovering or rewinding,
/// which a new pod would have to repeat.
const STANDBY_START_TIME: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RollOutStep {
    /// Every pod has the StatefulSet's template.
    Done,
    /// No pod may be replaced yet, for this reason.
    Wait(String),
    /// This member is replaced next. If it is the leader, it first switches over. If it is a standby, it
    /// first leaves the electorate if it can.
    Replace {
        pod: String,
        /// `None` until the member may stop.
        delete: Option<PodDeletion>,
    },
}

/// Finds a pod that is not ready and has an outdated template. The pod is replaced without waiting for other
/// members. This lets a cluster recover after a rollback or a correction of the spec (K12).
///
/// Skips a member that may still be cloning or recovering, unless its template was rolled back.
pub fn find_broken_pod(facts: &ClusterFacts, targets: &Targets) -> Option<PodDeletion> {
    let mut members: Vec<_> = facts.members.iter().collect();
    // The guard keeps a pod whose claim is being deleted, which must not hold up the others.
    members.sort_by_key(|(_, member)| member.claim.as_ref().is_some_and(|claim| claim.terminating));
    members.into_iter().find_map(|(pod, member)| {
        if !targets.is_outdated(member) || member.ready || member.terminating {
            return None;
        }
        let why = match &member.obstacle {
            Some(obstacle) => obstacle.why(),
            // A member is unready while it restores a backup for the promotion.
            None if facts.is_promoting_site && !member.never_started => return None,
            None if targets.is_given_up(member) => "it does not become ready",
            None if member.never_started => "it never started",
            None if facts.leadership.is_uninitialised() => "there is no data yet",
            None if is_stuck_without_rollback(facts, pod, member) => "it does not become ready",
            None if is_stuck_with_abandoned_template(facts, pod, member) => "it does not become ready",
            None => return None,
        };
        Some(PodDeletion {
            pod: pod.clone(),
            uid: member.uid.clone(),
            why: format!("its template is not in force: {why}"),
        })
    })
}

/// A cluster that adopts volumes with a wrong image or version has data, but no template to roll back to.
/// Nor has a new pool. At a standby site, members that wait for the partner are unready with any template.
fn is_stuck_without_rollback(facts: &ClusterFacts, pod: &str, member: &MemberFacts) -> bool {
    let lacks_template =
        facts.pool_of(pod).map_or(facts.good_hash.is_none() && !facts.leadership.accepts_writes(), |pool| {
            pool.good_hash.is_none()
        });
    (lacks_template || facts.leadership.is_standby_site())
        && !member.recovering
        && member.unready_for > ROLL_OUT_TIMEOUT
}

/// A template that a user has undone or corrected is never rolled back, so its pods need a limit of their own.
/// A pod of the last good template has no time limit, but if it keeps failing, the change may be its cure.
fn is_stuck_with_abandoned_template(facts: &ClusterFacts, pod: &str, member: &MemberFacts) -> bool {
    let good = facts.pool_of(pod).map_or(&facts.good_hash, |pool| &pool.good_hash);
    let Some((good, own)) = good.as_ref().zip(member.made_from.as_ref()) else { return false };
    (member.keeps_failing || (good != own && member.unready_for > ROLL_OUT_TIMEOUT))
        // The pods of a committed upgrade have the new version by a patch, whatever their template says.
        && !facts.upgrade.as_ref().is_some_and(|upgrade| upgrade.stage.is_committed())
        && !member.recovering
}

/// Decides the next step towards the templates in `targets`.
pub fn decide_roll_out(facts: &ClusterFacts, targets: &Targets) -> RollOutStep {
    let wanted = facts.wanted_electable();
    let is_outdated =
        |pod: &&String| facts.members.get(*pod).is_some_and(|member| targets.is_outdated(member));
    let old: Vec<&String> = wanted.iter().filter(is_outdated).collect();
    if old.is_empty() {
        return RollOutStep::Done;
    }
    for pod in wanted.iter().filter(|pod| old != [*pod] || !may_go_unready(facts, pod)) {
        let state = match facts.members.get(pod) {
            None => "is being made",
            Some(member) if member.terminating => "is stopping",
            Some(member) if !member.ready => "is not ready",
            Some(_) => continue,
        };
        let why = facts.obstacle(pod).map_or_default(|obstacle| format!(": {}", obstacle.why()));
        return RollOutStep::Wait(format!("{pod} {state}{why}"));
    }
    // Side-cars do not affect the quorum, so they hold up only a template that has not worked yet.
    let is_on_trial = |pod: &str| {
        let good = facts.pool_of(pod).map_or(&facts.good_hash, |pool| &pool.good_hash);
        facts.members.get(pod).is_some_and(|member| !targets.is_outdated(member) && member.hash != *good)
    };
    if let Some((pod, why)) = facts.unready_side_cars().find(|(pod, _)| is_on_trial(pod)) {
        return RollOutStep::Wait(format!("{pod}: {why}"));
    }
    let leader = match &facts.leadership {
        Leadership::Led { pod, .. } => pod,
        Leadership::StandbySite if facts.is_promoting_site => {
            return RollOutStep::Wait("no pod is replaced while this site is being promoted".to_owned());
        }
        Leadership::StandbySite => {
            return old.last().map_or(RollOutStep::Done, |pod| replace(facts, pod, true));
        }
        Leadership::Unknown | Leadership::Uninitialised | Leadership::Leaderless => {
            return RollOutStep::Wait("there is no leader".to_owned());
        }
    };
    let candidate =
        old.iter().rev().filter(|pod| **pod != leader).min_by_key(|pod| facts.pool_of(pod).is_some());
    let pod = candidate.map_or(leader, |pod| *pod);
    if let Some(fault) = wanted.iter().filter(|it| *it != pod).find_map(|it| facts.faults.describe(it)) {
        return RollOutStep::Wait(format!("{pod} is not replaced while {fault}"));
    }
    let outside = wanted
        .iter()
        .find(|other| *other != pod && *other != leader && !facts.in_current_electorate.contains(*other));
    if let Some(other) = outside {
        return RollOutStep::Wait(format!("{other} is not a synchronous standby yet"));
    }
    replace(facts, pod, may_stop(facts, pod, leader))
}

/// Whether the last outdated member is replaced although it is unready, as a leader is after its switchover. If the
/// roll-out waited for it, it would join the electorate only to leave it again.
fn may_go_unready(facts: &ClusterFacts, pod: &str) -> bool {
    // A restarted container may be rewinding or cloning long before it reports that it is `recovering`.
    let has_restarted = |it: &MemberFacts| it.running_for < it.unready_for + STANDBY_START_TIME;
    let is_starting = |it: &MemberFacts| {
        it.has_turned_unready_within(STANDBY_START_TIME) && !it.recovering && !has_restarted(it)
    };
    facts.leadership.accepts_writes()
        && !facts.leadership.is_leader(pod)
        && !facts.in_any_electorate.contains(pod)
        && facts.members.get(pod).is_some_and(is_starting)
}

fn replace(facts: &ClusterFacts, pod: &String, may_stop: bool) -> RollOutStep {
    let delete = may_stop.then(|| PodDeletion {
        pod: pod.clone(),
        uid: facts.members.get(pod).map_or_default(|member| member.uid.clone()),
        why: "its template changed".to_owned(),
    });
    RollOutStep::Replace { pod: pod.clone(), delete }
}

/// Whether a member's pod may be deleted now (K16).
fn may_stop(facts: &ClusterFacts, pod: &String, leader: &String) -> bool {
    if pod == leader {
        return facts.wanted_electable().len() == 1;
    }
    if !facts.in_any_electorate.contains(pod) {
        return true;
    }
    // With `whenShort: block`, a standby stays in the electorate if fewer than `acks` others would remain.
    // Its pod is deleted anyway, and commits wait until the pod is back.
    let left = facts.in_current_electorate.iter().filter(|name| *name != pod).count();
    facts.when_short == WhenShort::Block && left < facts.acks as usize
}

#[cfg(test)]
mod tests {
    use super::super::tests::{healthy, leave_electorates, make_plan};
    use super::*;
    use crate::dereference::{obstacle::PodObstacle, pool_id::PoolId};

    fn find_broken_pod(facts: &ClusterFacts, target: &str, given_up: Option<&str>) -> Option<PodDeletion> {
        super::find_broken_pod(facts, &Targets::of_default_pool(target, given_up))
    }

    fn decide_roll_out(facts: &ClusterFacts, target: &str) -> RollOutStep {
        super::decide_roll_out(facts, &Targets::of_default_pool(target, None))
    }

    fn step(facts: &ClusterFacts) -> (String, bool) {
        match decide_roll_out(facts, "new") {
            RollOutStep::Replace { pod, delete } => (pod, delete.is_some()),
            other => panic!("{other:?}"),
        }
    }

    fn updated(facts: &mut ClusterFacts, pod: &str) {
        facts.members.get_mut(pod).unwrap().hash = Some("new".into());
    }

    #[test]
    fn a_member_that_never_ran_on_adopted_volumes_is_replaced_after_a_correction() {
        let mut facts =
            ClusterFacts { leadership: Leadership::of("pg-0", false), good_hash: None, ..healthy(1) };
        let member = facts.members.get_mut("pg-0").unwrap();
        (member.ready, member.unready_for) = (false, ROLL_OUT_TIMEOUT * 2);
        assert_eq!(find_broken_pod(&facts, "new", None).unwrap().pod, "pg-0");
        assert_eq!(find_broken_pod(&facts, "old", None), None, "nothing was corrected");
        assert_eq!(
            find_broken_pod(&ClusterFacts { good_hash: Some("good".into()), ..facts }, "new", None),
            None
        );
    }

    #[test]
    fn standbys_first_and_the_leader_last_after_a_switchover() {
        let mut facts = healthy(3);
        assert_eq!(step(&facts), ("pg-2".into(), false), "still in the electorate");
        leave_electorates(&mut facts, "pg-2");
        assert_eq!(step(&facts), ("pg-2".into(), true));

        updated(&mut facts, "pg-2");
        facts.members.get_mut("pg-2").unwrap().ready = false;
        assert_eq!(decide_roll_out(&facts, "new"), RollOutStep::Wait("pg-2 is not ready".into()));
        facts.members.get_mut("pg-2").unwrap().ready = true;
        assert_eq!(
            decide_roll_out(&facts, "new"),
            RollOutStep::Wait("pg-2 is not a synchronous standby yet".into())
        );
        facts.in_any_electorate.insert("pg-2".into());
        facts.in_current_electorate.insert("pg-2".into());
        assert_eq!(step(&facts), ("pg-1".into(), false));

        updated(&mut facts, "pg-1");
        assert_eq!(step(&facts), ("pg-0".into(), false), "the leader gives up the leadership first");
        facts.leadership = Leadership::of("pg-1", true);
        facts.in_any_electorate = ["pg-2".to_owned()].into();
        facts.in_current_electorate = facts.in_any_electorate.clone();
        assert_eq!(step(&facts), ("pg-0".into(), true));
        updated(&mut facts, "pg-0");
        assert_eq!(decide_roll_out(&facts, "new"), RollOutStep::Done);
    }

    /// `pg-0` has switched over to `pg-1`, and has just turned unready, because it starts as a standby.
    fn after_switchover() -> ClusterFacts {
        let mut facts = ClusterFacts { leadership: Leadership::of("pg-1", true), ..healthy(3) };
        updated(&mut facts, "pg-1");
        updated(&mut facts, "pg-2");
        leave_electorates(&mut facts, "pg-1");
        let former = former_leader(&mut facts);
        (former.ready, former.unready_for) = (false, Duration::from_secs(1));
        former.running_for = former.age;
        facts
    }

    fn former_leader(facts: &mut ClusterFacts) -> &mut MemberFacts {
        facts.members.get_mut("pg-0").unwrap()
    }

    #[test]
    fn a_former_leader_is_replaced_without_becoming_ready_as_a_standby() {
        let plan = make_plan(&after_switchover(), &Targets::of_default_pool("new", None));
        assert_eq!(plan.delete.unwrap().pod, "pg-0");
        assert!(plan.instructions.handover_away.contains("pg-0"), "it must not join the electorate");
        assert_eq!(plan.outgoing, ["pg-0"], "its successor gets a dry run");
    }

    #[test]
    fn k16_an_unready_former_leader_stays_if_it_is_needed_or_at_work() {
        let changes: [fn(&mut ClusterFacts); 12] = [
            |facts| facts.leadership = Leadership::of("pg-1", false),
            |facts| facts.leadership = Leadership::of("pg-0", true),
            |facts| facts.members.get_mut("pg-2").unwrap().ready = false,
            |facts| facts.members.get_mut("pg-2").unwrap().hash = Some("old".into()),
            |facts| leave_electorates(facts, "pg-2"),
            |facts| facts.in_any_electorate.extend(["pg-0".to_owned()]),
            |facts| facts.refused_successors.extend([(PoolId::Default, "a quota".to_owned())]),
            |facts| former_leader(facts).recovering = true,
            |facts| former_leader(facts).running_for = Duration::from_secs(2),
            |facts| former_leader(facts).terminating = true,
            |facts| former_leader(facts).unready_for = Duration::ZERO,
            |facts| former_leader(facts).unready_for = Duration::from_secs(5),
        ];
        for (number, change) in changes.into_iter().enumerate() {
            let mut facts = after_switchover();
            change(&mut facts);
            let plan = make_plan(&facts, &Targets::of_default_pool("new", None));
            assert_eq!(plan.delete, None, "change {number}");
            assert!(plan.instructions.handover_away.is_empty(), "change {number}");
        }
    }

    #[test]
    fn a_single_member_is_replaced_without_a_switchover() {
        assert_eq!(step(&healthy(1)), ("pg-0".into(), true));
    }

    #[test]
    fn with_block_a_needed_standby_is_replaced_while_in_the_electorate() {
        let mut facts = healthy(2);
        facts.when_short = WhenShort::Block;
        assert_eq!(step(&facts), ("pg-1".into(), true));
    }

    #[test]
    fn k16_nothing_is_deleted_while_there_is_no_leader() {
        let facts = ClusterFacts { leadership: Leadership::Unknown, ..healthy(3) };
        assert_eq!(decide_roll_out(&facts, "new"), RollOutStep::Wait("there is no leader".into()));
    }

    #[test]
    fn a_broken_pod_with_an_outdated_template_is_deleted_immediately() {
        let mut facts = healthy(3);
        let member = facts.members.get_mut("pg-2").unwrap();
        (member.ready, member.obstacle) = (false, Some(PodObstacle::Template("ErrImagePull".into())));
        let broken = |facts: &ClusterFacts, target, given_up| {
            find_broken_pod(facts, target, given_up).map(|deletion| deletion.pod)
        };
        assert_eq!(broken(&facts, "new", None).unwrap(), "pg-2");
        assert_eq!(broken(&facts, "old", None), None, "with the active template it may still come up");
        facts.members.get_mut("pg-2").unwrap().obstacle = None;
        assert_eq!(broken(&facts, "new", None), None, "the member may be cloning");
        assert_eq!(broken(&facts, "new", Some("old")).unwrap(), "pg-2", "its template was rolled back");
        let first = ClusterFacts { leadership: Leadership::Uninitialised, ..facts.clone() };
        assert_eq!(broken(&first, "new", None).unwrap(), "pg-2", "there is no data to clone yet");
        facts.members.get_mut("pg-2").unwrap().never_started = true;
        assert_eq!(
            broken(&facts, "new", None).unwrap(),
            "pg-2",
            "a pod that never started cannot be cloning"
        );
    }
}
