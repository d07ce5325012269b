//! Decides when a restore drill begins, what its state is and when it has ended. A drill tests the backups by
//! restoring them into a temporary cluster with one member. This module makes no API calls.
//!
//! A drill fails only after it has been `DrillState::Blocked` for too long. It needs no overall time limit:
//! if a step of the restore stalls, the member aborts it and reports the failure.

use std::time::Duration;

use api::{
    LastDrill, Obstacle, PostgresCluster, RestoreDrillStatus, RunningDrill,
    cron::Cron,
    health::{Kind, Reason},
    names,
};
use jiff::Timestamp;
use k8s_openapi::{api::core::v1::Pod, apimachinery::pkg::apis::meta::v1::Time};
use kube::ResourceExt as _;

use crate::dereference::facts::{pod_phase, scheduling_failure};

/// How long a drill tolerates a failing restore or an invalid spec of the temporary cluster. The drill does
/// not fail at once, because the object store may be down only briefly.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the drill's pod may take to start. A node or a volume may have to be provisioned first.
const STARTUP_TIMEOUT: Duration = Duration::from_mins(15);
/// A drill whose container has been restarted this often counts as failing.
const MAX_RESTARTS: i32 = 3;

#[derive(Debug, PartialEq)]
pub(super) enum DrillStep {
    /// The time until the next drill is due. `None` means: wait for the next watch event.
    Wait(Option<Duration>),
    /// A drill is due. This status must be written before the temporary cluster is created.
    Begin(RestoreDrillStatus),
    Continue(RunningDrill),
    CleanUp,
    /// The spec no longer asks for drills, so `status.restoreDrill` is removed.
    Forget,
}

#[derive(Debug, PartialEq)]
pub(super) enum DrillState {
    Running,
    /// The temporary cluster is ready for clients.
    Passed {
        restored_until: Option<Time>,
    },
    /// The drill is blocked, and fails if it stays blocked for `timeout`.
    Blocked {
        why: String,
        timeout: Duration,
    },
}

impl DrillState {
    pub(super) fn blocked(why: String) -> Self {
        Self::Blocked { why, timeout: STARTUP_TIMEOUT }
    }
}

pub(super) fn next(cluster: &PostgresCluster, has_temporary: bool, now: Timestamp) -> DrillStep {
    let drill = cluster.spec.backup.as_ref().and_then(|backup| backup.restore_drill.as_ref());
    let status = cluster.status.as_ref().and_then(|status| status.restore_drill.clone()).unwrap_or_default();
    let Some(drill) = drill else {
        return if has_temporary { DrillStep::CleanUp } else { DrillStep::Forget };
    };
    if let Some(running) = status.running {
        return DrillStep::Continue(running);
    }
    if has_temporary {
        return DrillStep::CleanUp;
    }
    // An invalid cron expression needs no report here, because the spec validation reports it.
    let Ok(cron) = drill.cron.parse::<Cron>() else { return DrillStep::Wait(None) };
    // Wait until there is a backup to restore. The first backup changes the cluster's status, and that change
    // triggers a reconciliation.
    if !has_backup(cluster) {
        return DrillStep::Wait(None);
    }
    // If several scheduled times were missed, only one drill runs.
    let before = status.last.as_ref().map(|last| last.started_at.0);
    let since = before.or_else(|| Some(cluster.creation_timestamp()?.0)).unwrap_or_default();
    if cron.last(now).is_some_and(|last| last > since) {
        let running = Some(RunningDrill { started_at: whole_seconds(now), obstacle: None });
        return DrillStep::Begin(RestoreDrillStatus { running, last: status.last });
    }
    let next = cron.next(now).and_then(|next| Duration::try_from(next.duration_since(now)).ok());
    DrillStep::Wait(next)
}

pub(super) fn has_backup(cluster: &PostgresCluster) -> bool {
    let backup = cluster.status.as_ref().and_then(|status| status.leader.backup.as_ref());
    let repository =
        backup.and_then(|status| status.repository(&cluster.spec.backup.as_ref()?.drilled()?.name));
    repository.is_some_and(|repository| repository.last_backup.is_some())
}

pub(super) fn state_of(temporary: &PostgresCluster, pod: Option<&Pod>) -> DrillState {
    if temporary.metadata.deletion_timestamp.is_some() {
        return DrillState::blocked("the temporary cluster was deleted during the drill".to_owned());
    }
    let status = temporary.status.clone().unwrap_or_default();
    if let Some(refused) = temporary.condition(Kind::SpecValid).filter(|it| it.status == "False") {
        return DrillState::Blocked { why: refused.message.clone(), timeout: FAILURE_TIMEOUT };
    }
    match temporary.condition(Kind::Ready) {
        Some(ready) if ready.status == "True" => {
            if let Some(segment) = status.restored.as_ref().and_then(|it| it.missing_segment.as_ref()) {
                let why = format!(
                    "the archive lacks the WAL segment {segment}, although it has later ones; request a backup"
                );
                return DrillState::Blocked { why, timeout: FAILURE_TIMEOUT };
            }
            if let Some(change) = status.restored.as_ref().and_then(|it| it.collation_change.as_ref()) {
                let why = format!("{change}; follow docs/reference/collations.md");
                return DrillState::Blocked { why, timeout: FAILURE_TIMEOUT };
            }
            let restored_until = status.restored.and_then(|restored| restored.last_commit);
            return DrillState::Passed { restored_until };
        }
        Some(ready) if ready.status == "False" && ready.reason == Reason::CannotInitialise => {
            return DrillState::Blocked { why: ready.message.clone(), timeout: FAILURE_TIMEOUT };
        }
        _ => {}
    }

    if let Some(why) = pod.and_then(describe_restarts) {
        return DrillState::Blocked { why, timeout: FAILURE_TIMEOUT };
    }
    let is_leaving = pod.is_some_and(|pod| pod.metadata.deletion_timestamp.is_some());
    if pod.and_then(pod_phase) == Some("Running") && !is_leaving {
        return DrillState::Running;
    }
    let unscheduled = pod.and_then(|pod| scheduling_failure(pod)?.message.as_ref());
    let why = unscheduled.map_or_default(|why| format!(": {why}"));
    DrillState::blocked(format!("the pod of the temporary cluster does not run{why}"))
}

/// A member that is killed reports no failure and begins its restore anew, so its drill would never end.
fn describe_restarts(pod: &Pod) -> Option<String> {
    let containers = pod.status.as_ref()?.container_statuses.as_ref()?;
    let container = containers.iter().find(|it| it.name == names::CONTAINER)?;
    let count = container.restart_count;
    let reason = container.last_state.as_ref().and_then(|it| it.terminated.as_ref()?.reason.as_deref());
    let reason = reason.unwrap_or("unknown");
    (count >= MAX_RESTARTS)
        .then(|| format!("the restoring container was restarted {count} times (last reason: {reason})"))
}

pub(super) fn advance(
    before: RestoreDrillStatus,
    running: &RunningDrill,
    state: DrillState,
    now: Timestamp,
) -> RestoreDrillStatus {
    let end = |restored_until, error: Option<String>| {
        let took = Duration::try_from(now.duration_since(running.started_at.0)).unwrap_or_default();
        let last = LastDrill {
            started_at: running.started_at.clone(),
            duration: api::Duration::from_secs(took.as_secs()),
            passed: error.is_none(),
            restored_until,
            error,
        };
        RestoreDrillStatus { running: None, last: Some(last) }
    };
    let obstacle = match state {
        DrillState::Passed { restored_until } => return end(restored_until, None),
        DrillState::Running => None,
        DrillState::Blocked { why, timeout } => {
            let message: String = why.chars().take(RestoreDrillStatus::MESSAGE).collect();
            let since = running.obstacle.as_ref().map_or_else(|| whole_seconds(now), |it| it.since.clone());
            if Duration::try_from(now.duration_since(since.0)).is_ok_and(|lasts| lasts >= timeout) {
                return end(None, Some(message));
            }
            Some(Obstacle { since, message })
        }
    };
    let running = RunningDrill { started_at: running.started_at.clone(), obstacle };
    RestoreDrillStatus { running: Some(running), ..before }
}

/// Truncates a time, because the API server stores no fractions of a second.
fn whole_seconds(time: Timestamp) -> Time {
    Time(Timestamp::from_second(time.as_second()).unwrap_or(time))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn at(time: &str) -> Timestamp {
        format!("2026-12-{time}:00Z").parse().unwrap()
    }

    /// A cluster that was created on a Tuesday, with a drill every Sunday at 04:00.
    fn cluster(drills: &Value) -> PostgresCluster {
        let s3 = json!({"bucket": "b", "endpoint": "s3.test", "credentialsSecret": "keys"});
        let last =
            json!({"name": "a", "finishedAt": "2026-12-22T10:00:00Z", "size": 1, "engineVersion": "2"});
        serde_json::from_value(json!({
            "apiVersion": "matriarch.dev/v1alpha1", "kind": "PostgresCluster",
            "metadata": {"name": "pg", "namespace": "shop", "uid": "u", "creationTimestamp": "2026-12-22T09:00:00Z"},
            "spec": {"storage": {"size": "1Gi"}, "backup": {
                "repositories": [{"name": "main", "s3": s3}], "restoreDrill": {"cron": "0 4 * * 0"},
            }},
            "status": {"backup": {"clusterUid": "u", "repositories": [{"name": "main", "lastBackup": last}]}, "restoreDrill": drills},
        }))
        .unwrap()
    }

    fn last(started_at: &str) -> Value {
        json!({"last": {"startedAt": started_at, "duration": "90s", "passed": true}})
    }

    #[test]
    fn a_drill_begins_at_its_time_and_once_for_all_that_were_missed() {
        let begins =
            |drills: &Value, now| matches!(next(&cluster(drills), false, at(now)), DrillStep::Begin(_));
        assert!(!begins(&Value::Null, "24T12:00"), "the cluster did not exist last Sunday");
        assert!(!begins(&Value::Null, "27T03:59") && begins(&Value::Null, "27T04:01"));
        assert!(begins(&Value::Null, "30T12:00"), "the operator was away");
        let begun = last("2026-12-27T04:01:00Z");
        assert!(!begins(&begun, "27T04:02") && !begins(&begun, "30T12:00"), "it began in time");
        assert!(begins(&last("2026-12-06T04:01:00Z"), "28T12:00"));
        let wait = next(&cluster(&begun), false, at("31T04:00"));
        assert_eq!(wait, DrillStep::Wait(Some(Duration::from_hours(72))));
        let mut without = cluster(&Value::Null);
        without.status.as_mut().unwrap().leader.backup.as_mut().unwrap().repositories[0].last_backup = None;
        assert_eq!(
            next(&without, false, at("27T04:01")),
            DrillStep::Wait(None),
            "there is nothing to restore"
        );
    }

    #[test]
    fn a_restarted_operator_continues_or_cleans_up() {
        let running = json!({"running": {"startedAt": "2026-12-27T04:00:00Z"}});
        for has_temporary in [false, true] {
            let next = next(&cluster(&running), has_temporary, at("27T04:05"));
            assert!(matches!(next, DrillStep::Continue(_)), "{next:?}");
        }
        let ended = last("2026-12-27T04:00:00Z");
        assert_eq!(next(&cluster(&ended), true, at("27T04:05")), DrillStep::CleanUp);
        let mut unwanted = cluster(&running);
        unwanted.spec.backup = None;
        assert_eq!(next(&unwanted, true, at("27T04:05")), DrillStep::CleanUp);
        assert_eq!(next(&unwanted, false, at("27T04:05")), DrillStep::Forget);
    }

    fn temporary(status: &str, reason: Reason) -> PostgresCluster {
        let mut temporary = cluster(&Value::Null);
        temporary.status = serde_json::from_value(json!({
            "conditions": [{"type": "Ready", "status": status, "reason": reason, "message": "no bucket",
                "lastTransitionTime": "2026-12-27T04:00:00Z"}],
            "restored": {"lsn": "0/5000000", "lastCommit": "2026-12-27T03:59:00Z"},
        }))
        .unwrap();
        temporary
    }

    fn pod(status: &Value) -> Pod {
        serde_json::from_value(json!({"metadata": {"name": "pg-drill-0"}, "status": status})).unwrap()
    }

    #[test]
    fn the_drill_state_follows_the_temporary_cluster() {
        let until = "2026-12-27T03:59:00Z".parse().ok().map(Time);
        let ready = temporary("True", Reason::Writable);
        assert_eq!(state_of(&ready, None), DrillState::Passed { restored_until: until });
        let fails = temporary("False", Reason::CannotInitialise);
        let running = pod(&json!({"phase": "Running"}));
        assert_eq!(
            state_of(&fails, Some(&running)),
            DrillState::Blocked { why: "no bucket".to_owned(), timeout: FAILURE_TIMEOUT }
        );
        let works = temporary("False", Reason::Initialising);
        assert_eq!(state_of(&works, Some(&running)), DrillState::Running);
        let waits = pod(&json!({"phase": "Pending", "conditions": [
            {"type": "PodScheduled", "status": "False", "message": "0/3 nodes are available"},
        ]}));
        let DrillState::Blocked { why, .. } = state_of(&works, Some(&waits)) else {
            panic!("it does not run")
        };
        assert!(why.ends_with("does not run: 0/3 nodes are available"), "{why}");
    }

    #[test]
    fn a_restore_that_ends_at_a_missing_segment_does_not_pass() {
        let mut cluster = temporary("True", Reason::Writable);
        let restored = serde_json::from_value(json!({"lsn": "0/1", "missingSegment": "000A"})).unwrap();
        cluster.status.as_mut().unwrap().restored = Some(restored);
        assert!(matches!(state_of(&cluster, None), DrillState::Blocked { why, .. } if why.contains("000A")));
    }

    #[test]
    fn a_restore_with_changed_collations_does_not_pass() {
        let mut cluster = temporary("True", Reason::Writable);
        let restored = serde_json::from_value(json!({"lsn": "0/1", "collationChange": "names"})).unwrap();
        cluster.status.as_mut().unwrap().restored = Some(restored);
        assert!(matches!(state_of(&cluster, None), DrillState::Blocked { why, .. } if why.contains("names")));
    }

    #[test]
    fn a_drill_fails_only_after_staying_blocked() {
        let start = at("27T04:00");
        let mut status = RestoreDrillStatus {
            running: Some(RunningDrill { started_at: Time(start), obstacle: None }),
            last: None,
        };
        let mut advance_at = |now, state| {
            status = advance(status.clone(), &status.running.clone().unwrap(), state, at(now));
            status.clone()
        };
        let fails = || DrillState::Blocked { why: "no bucket".to_owned(), timeout: FAILURE_TIMEOUT };
        assert!(advance_at("27T05:00", fails()).running.unwrap().obstacle.is_some());
        assert!(
            advance_at("27T05:01", DrillState::Running).running.unwrap().obstacle.is_none(),
            "the store is back"
        );
        assert!(
            advance_at("29T05:00", DrillState::Running).running.is_some(),
            "a large database takes its time"
        );
        assert!(advance_at("29T05:01", fails()).running.is_some());
        let last = advance_at("29T05:03", fails()).last.unwrap();
        assert_eq!((last.passed, last.error.as_deref()), (false, Some("no bucket")));
        assert_eq!(last.duration.as_std(), Duration::from_mins(2943));
    }

    #[test]
    fn a_container_that_keeps_being_killed_blocks_the_drill() {
        let state = |restarts: i32| {
            let killed = pod(&json!({"phase": "Running", "containerStatuses": [{
                "name": names::CONTAINER, "restartCount": restarts,
                "lastState": {"terminated": {"reason": "OOMKilled", "exitCode": 137}},
            }]}));
            state_of(&temporary("False", Reason::Initialising), Some(&killed))
        };
        assert_eq!(state(2), DrillState::Running);
        assert!(matches!(state(3), DrillState::Blocked { why, .. } if why.contains("OOMKilled")));
    }
}
