//! Pauses the reconciliation of a cluster while its members elect a leader.
//!
//! A change of leader triggers several reconciliations. Without the pause, their API requests would slow down
//! those of the members, and clients would wait longer. Members need nothing from the operator for an
//! election. The operator pauses only once per election, so it still updates the status during a long one.
//! `tests/operator/tests/api_server/slices.rs` measures the pause.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use ha::{Epoch, Phase, Record};
use k8s_openapi::api::core::v1::Pod;
use kubernetes::{CallError, Calls, pods::PodFacts, record::RecordRead};

/// How long the operator pauses. This is enough for most elections, and for the kubelet to stop a
/// force-deleted pod.
///
/// During the pause, the address of a force-deleted leader stays in the EndpointSlice. This helps clients:
/// the stopping pod refuses each connection at once, so they can retry quickly. If the slice were empty,
/// attempts would soon hang for a second. Linux would refuse them with ICMP errors, which it limits to one
/// per second for each client. After the pause, the operator empties the slice unless the new leader has
/// rewritten it (K3).
const PAUSE: Duration = Duration::from_secs(2);

/// Remembers when the operator first saw each running election, by the cluster's UID.
#[derive(Debug, Default)]
pub struct ElectionPauses {
    started: Mutex<HashMap<String, Instant>>,
}

impl ElectionPauses {
    /// The remaining time of the cluster's pause, if it is paused.
    pub(super) fn remaining(&self, uid: &str) -> Option<Duration> {
        let elapsed = self.lock().get(uid)?.elapsed();
        Some(PAUSE.saturating_sub(elapsed)).filter(|rest| !rest.is_zero())
    }

    /// Records whether members are electing. Returns the length of the pause if the election is new.
    pub(super) fn update(&self, uid: &str, is_electing: bool) -> Option<Duration> {
        if !is_electing {
            self.forget(uid);
            return None;
        }
        let mut started = self.lock();
        if started.contains_key(uid) {
            return None;
        }
        started.insert(uid.to_owned(), Instant::now());
        Some(PAUSE)
    }

    pub(super) fn forget(&self, uid: &str) {
        self.lock().remove(uid);
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, Instant>> {
        self.started.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether members are electing a leader, or are about to because the leader's pod is stopping or gone.
pub(super) async fn is_electing(
    calls: &Calls,
    namespace: &str,
    record: &RecordRead,
) -> Result<bool, CallError> {
    let RecordRead::Known(snapshot) = record else { return Ok(false) };
    let record = snapshot.record();
    let Some(leader) = record.leader.as_ref().filter(|_| record.phase == Phase::Running) else {
        return Ok(false);
    };
    // After the commit of a major upgrade, members and clients wait for the operator.
    if record.upgrade.is_some() || record.is_in_epoch_of_upgrade() {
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
        assert_eq!(pauses.remaining("u"), None);
        assert_eq!(pauses.update("u", true), Some(PAUSE));
        assert!(pauses.remaining("u").is_some_and(|rest| rest <= PAUSE && rest > PAUSE / 2));
        assert_eq!(pauses.remaining("other"), None);
        let long_ago = Instant::now().checked_sub(PAUSE).unwrap();
        pauses.lock().insert("u".to_owned(), long_ago);
        assert_eq!(pauses.remaining("u"), None);
        assert_eq!(pauses.update("u", true), None, "it takes long: the status must say why");
        assert_eq!(pauses.update("u", false), None);
        assert_eq!(pauses.update("u", true), Some(PAUSE), "another election");
    }
}
