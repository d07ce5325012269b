//! Which members have a faulty volume, and whose pod is deleted so that its volume is mounted again.
//!
//! A leader reports a fault only while it hears the member, so the operator keeps its own list in the status.
//!
//! The operator's ConfigMap cannot hold the list, because it is not updated while the cluster is paused.

use std::time::Duration;

use api::{FaultyVolume, MemberStatus, PoolRole, PostgresCluster, ProblemCode, Remount, VolumeFault};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::facts::ClusterFacts;

const REMOUNT_AFTER: Duration = Duration::from_secs(120);
const REMOUNT_INTERVAL: Duration = Duration::from_secs(3600);
/// A remount that has not happened within this time is noted anew, so that the interval counts from the deletion.
const NOTE_VALIDITY: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Default)]
pub struct VolumeFaults {
    pub all: Vec<FaultyVolume>,
    pub remount: Option<RemountStep>,
}

/// The status notes a remount before the pod is deleted, so a crash of the operator cannot reset the interval.
#[derive(Clone, Debug)]
pub enum RemountStep {
    Note(Remount),
    Delete(Remount),
}

impl VolumeFaults {
    pub(super) fn find(cluster: &PostgresCluster, facts: &ClusterFacts, now: Timestamp) -> Self {
        let Some(status) = &cluster.status else { return Self::default() };
        let mut members = [facts.wanted_electable(), facts.wanted_passive()].concat();
        members.extend(facts.all_members().map(|(pod, _)| pod.clone()));
        members.sort();
        members.dedup();
        let fault_of = |member: String| {
            let report = status.leader.members.iter().find(|it| it.name == member);
            let known = status.operator.faulty_volumes.iter().find(|it| it.member == member).cloned();
            let Some(fault) = report.and_then(|it| it.volume_fault) else {
                return known.filter(|_| !report.is_some_and(|it| has_answered(it, facts)));
            };
            known.filter(|it| it.fault == fault).or(Some(FaultyVolume { member, fault, since: Time(now) }))
        };
        let all: Vec<_> = members.into_iter().filter(|_| facts.instances > 0).filter_map(fault_of).collect();
        Self { remount: next_remount(cluster, facts, &all, now), all }
    }

    pub fn of(&self, pod: &str) -> Option<VolumeFault> {
        self.all.iter().find(|it| it.member == pod).map(|it| it.fault)
    }

    /// A sentence about the member's fault, if it has one.
    pub fn describe(&self, pod: &str) -> Option<String> {
        self.of(pod).map(|fault| format!("the volume of {pod} {}", fault.symptom()))
    }
}

/// While nobody leads, a silent member's entry has no problem at all.
fn has_answered(report: &MemberStatus, facts: &ClusterFacts) -> bool {
    match report.problem_code {
        Some(code) => code != ProblemCode::NotHeard,
        None => facts.member(&report.name).is_some_and(|member| member.ready),
    }
}

fn next_remount(
    cluster: &PostgresCluster,
    facts: &ClusterFacts,
    faulty: &[FaultyVolume],
    now: Timestamp,
) -> Option<RemountStep> {
    let leader = facts.leadership.leader().filter(|_| !cluster.spec.paused)?;
    let elapsed = |time: &Time| Duration::try_from(now.duration_since(time.0)).unwrap_or_default();
    let mut due = faulty.iter().filter_map(|FaultyVolume { member, fault, since }| {
        let pod = facts.member(member)?;
        let is_shadow =
            cluster.spec.pools.iter().any(|it| it.name == pod.pool.name() && it.role == PoolRole::Delayed);
        // A deleted claim exists only as long as its pod.
        let keeps_claim = pod.claim.as_ref().is_some_and(|claim| !claim.terminating);
        let has_lasted = *fault == VolumeFault::IoError && elapsed(since).min(pod.age) >= REMOUNT_AFTER;
        (has_lasted && keeps_claim && member != leader && !pod.terminating && !is_shadow).then(|| Remount {
            member: member.clone(),
            pod_uid: pod.uid.clone(),
            at: Time(now),
        })
    });
    let Some(last) = cluster.status.as_ref()?.operator.last_remount.as_deref() else {
        return due.next().map(RemountStep::Note);
    };
    match due.clone().find(|it| it.pod_uid == last.pod_uid) {
        Some(noted) if elapsed(&last.at) < NOTE_VALIDITY => Some(RemountStep::Delete(noted)),
        Some(delayed) => Some(RemountStep::Note(delayed)),
        None if elapsed(&last.at) < REMOUNT_INTERVAL => None,
        // Members take turns, because a remount may never help the first one.
        None => due.min_by_key(|it| it.member <= last.member).map(RemountStep::Note),
    }
}
