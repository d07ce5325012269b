//! Pauses the reconciliation of a cluster while its members elect a leader.
//!
//! A change of leader triggers several reconciliations. Without the pause, their API requests would slow down
//! those of the members, and clients would wait longer. Members need nothing from the operator for an
//! election. The operator pauses only once per stage, so it still updates the status during a long one.
//! `tests/operator/tests/api_server/slices.rs` measures the pause.
//!
//! If the cluster waits for the operator, as in a roll-out, a stop or a start, the pause ends with the election.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use api::{
    PostgresCluster,
    health::Kind,
    requests::{Request as _, RequestReason, Switchover},
};
use ha::{Epoch, Record};
use k8s_openapi::api::core::v1::Pod;
use kubernetes::{CallError, Calls, pods::PodFacts, record::RecordRead};
use parking_lot::Mutex;

/// How long the operator pauses. This is enough for most elections, and for the kubelet to stop a
/// force-deleted pod.
///
/// During the pause, the address of a force-deleted leader stays in the EndpointSlice. This helps clients:
/// the stopping pod refuses each connection at once, so they can retry quickly. If the slice were empty,
/// attempts would soon hang for a second. Linux would refuse them with ICMP errors, which it limits to one
/// per second for each client. After the pause, the operator empties the slice unless the new leader has
/// rewritten it (K3).
const PAUSE: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ElectionStage {
    /// The leader has a switchover request. It may stop in a moment, or write checkpoints for minutes.
    Requested,
    Running,
}

/// Remembers when the operator first saw each running election, by the cluster's UID.
#[derive(Debug, Default)]
pub struct ElectionPauses {
    started: Mutex<HashMap<String, (ElectionStage, Instant)>>,
}

impl ElectionPauses {
    /// The remaining time of the cluster's pause, if it is paused. The leader must hear at once that a switchover
    /// request is withdrawn.
    pub(super) fn remaining(&self, uid: &str, has_request: bool) -> Option<Duration> {
        let (stage, since) = *self.started.lock().get(uid)?;
        let is_withdrawn = stage == ElectionStage::Requested && !has_request;
        rest_of_pause(since).filter(|_| !is_withdrawn)
    }

    /// Records whether members are electing. Returns the rest of the pause, which begins with each new stage.
    pub(super) fn update(&self, uid: &str, stage: Option<ElectionStage>) -> Option<Duration> {
        let Some(stage) = stage else {
            self.forget(uid);
            return None;
        };
        let mut started = self.started.lock();
        if let Some((_, since)) = started.get(uid).filter(|(known, _)| *known == stage) {
            return rest_of_pause(*since);
        }
        started.insert(uid.to_owned(), (stage, Instant::now()));
        Some(PAUSE)
    }

    pub(super) fn forget(&self, uid: &str) {
        self.started.lock().remove(uid);
    }
}

fn rest_of_pause(since: Instant) -> Option<Duration> {
    Some(PAUSE.saturating_sub(since.elapsed())).filter(|rest| !rest.is_zero())
}

/// Whether the operator has a next step to take, or the end of an outage to report. Each event during the pause then
/// costs three reads, which show whether the election is over.
pub(super) fn awaits_operator(cluster: &PostgresCluster) -> bool {
    let has_status = |kind, status: &str| cluster.condition(kind).is_some_and(|it| it.status == status);
    cluster.metadata.deletion_timestamp.is_some()
        || has_status(Kind::Progressing, "True")
        || has_status(Kind::Ready, "False")
}

pub(super) fn is_switchover_requested(cluster: &PostgresCluster, record: &RecordRead) -> bool {
    let RecordRead::Known(snapshot) = record else { return false };
    Switchover::status(cluster).is_some_and(|status| status.reason == RequestReason::InProgress)
        && Switchover::of(cluster).is_some_and(|request| request.epoch == snapshot.record().epoch.0)
}

/// Whether members are electing a leader, or are about to because the leader's pod is stopping or gone.
pub(super) async fn is_electing(
    calls: &Calls,
    namespace: &str,
    record: &RecordRead,
) -> Result<bool, CallError> {
    let RecordRead::Known(snapshot) = record else { return Ok(false) };
    let record = snapshot.record();
    let Some(leader) = record.leader.as_ref().filter(|_| record.phase.holds_elections()) else {
        return Ok(false);
    };
    // After the commit of a major upgrade, members and clients wait for the operator.
    if record.upgrade.is_some() || record.is_in_epoch_of_upgrade() {
        return Ok(false);
    }
    // A leader records its stop only if nobody has taken over.
    if leader.stopped {
        return Ok(false);
    }
    if is_change_recorded(record) {
        return Ok(true);
    }
    let pod = calls.get::<Pod>(namespace, &leader.name.0).await?;
    let pod = pod.as_ref().and_then(PodFacts::of).filter(|pod| pod.uid == leader.pod_uid);
    Ok(pod.is_none_or(|pod| pod.terminating || pod.finished))
}

/// Whether the record announces a switchover, or has a new epoch whose leader does not accept writes yet.
/// Epoch 1 does not count, because the members of a new cluster wait for the operator to create objects.
fn is_change_recorded(record: &Record) -> bool {
    record.handover.is_some() || (record.epoch > Epoch(1) && record.fence_xid.is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_election_causes_one_pause() {
        let pauses = ElectionPauses::default();
        assert_eq!(pauses.remaining("u", false), None);
        assert_eq!(pauses.update("u", Some(ElectionStage::Requested)), Some(PAUSE));
        assert!(pauses.update("u", Some(ElectionStage::Requested)).is_some(), "the same pause goes on");
        assert!(pauses.remaining("u", true).is_some());
        assert_eq!(pauses.remaining("u", false), None, "the request is withdrawn");
        assert_eq!(pauses.update("u", Some(ElectionStage::Running)), Some(PAUSE));
        assert!(pauses.remaining("u", false).is_some_and(|rest| rest <= PAUSE && rest > PAUSE / 2));
        assert_eq!(pauses.remaining("other", false), None);
        let long_ago = Instant::now().checked_sub(PAUSE).unwrap();
        pauses.started.lock().insert("u".to_owned(), (ElectionStage::Running, long_ago));
        assert_eq!(pauses.remaining("u", false), None);
        assert_eq!(
            pauses.update("u", Some(ElectionStage::Running)),
            None,
            "it takes long: the status must say why"
        );
        assert_eq!(pauses.update("u", None), None);
        assert_eq!(pauses.update("u", Some(ElectionStage::Running)), Some(PAUSE), "another election");
    }

    #[test]
    fn only_a_settled_cluster_that_was_ready_keeps_its_pause_after_the_election() {
        for (progressing, ready, awaits) in
            [("False", "True", false), ("True", "True", true), ("False", "False", true)]
        {
            let conditions = [("Progressing", progressing), ("Ready", ready)].map(|(kind, status)| {
                serde_json::json!({
                    "type": kind, "status": status, "reason": "Settled", "message": "",
                    "lastTransitionTime": "2026-01-01T00:00:00Z",
                })
            });
            let cluster = serde_json::json!({
                "apiVersion": "matriarch.dev/v1alpha1", "kind": "PostgresCluster", "metadata": {"name": "pg"},
                "spec": {"storage": {"size": "1Gi"}}, "status": {"conditions": conditions},
            });
            let cluster: PostgresCluster = serde_json::from_value(cluster).unwrap();
            assert_eq!(awaits_operator(&cluster), awaits, "{progressing} {ready}");
        }
    }
}
