//! Labels the sidecar's pod with its role, for users and selectors. The election does not read the label.
//!
//! The sidecar sets the leader label only after it has won the election. It switches to the follower label
//! before it releases the Lease. A pod that dies keeps its last label until the pod is deleted. So route
//! traffic with `--service` or the sidecar's HTTP API, not with labels.

use std::time::Duration;

use kubernetes::{Calls, labels::Labelled, leader_election::label_pod};

use super::options::PodLabel;
use crate::elector::ElectorHandle;

/// The pod of this sidecar.
#[derive(Debug, Clone)]
pub struct OwnPod {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub name: String,
    /// The pod's UID.
    pub uid: String,
}

/// Keeps the label up to date and never returns.
pub async fn keep_current(
    calls: Calls,
    pod: OwnPod,
    label: PodLabel,
    elector: ElectorHandle,
    retry: Duration,
) {
    tokio::select! {
        () = set_label(&calls, &pod, &label, false, retry) => {}
        _ = elector.lead() => {}
    }
    loop {
        let mut lead = elector.lead().await;
        tokio::select! {
            () = set_label(&calls, &pod, &label, true, retry) => lead.lost().await,
            () = lead.lost() => {}
        }
        // Set the follower label while `lead` is still held, so that it changes before the Lease is released.
        // Holding `lead` delays the release, so try for no longer than one API call's timeout.
        let bound = calls.bound();
        let done = tokio::time::timeout(bound, set_label(&calls, &pod, &label, false, retry)).await.is_ok();
        drop(lead);
        if !done {
            tokio::select! {
                () = set_label(&calls, &pod, &label, false, retry) => {}
                _ = elector.lead() => {}
            }
        }
    }
}

/// Retries until the label is set, or until the pod turns out to be deleted or replaced.
async fn set_label(calls: &Calls, pod: &OwnPod, label: &PodLabel, leads: bool, retry: Duration) {
    let value = if leads { &label.leader } else { &label.follower };
    let mut is_reported = false;
    loop {
        let set = label_pod(calls, &pod.namespace, &pod.name, &pod.uid, (&label.key, value)).await;
        match set {
            Ok(Labelled::Set) => return,
            Ok(Labelled::OtherPod) => {
                tracing::warn!(pod = %pod.name, uid = %pod.uid, "cannot label the pod: another pod has its name");
                return;
            }
            Err(error) if !is_reported => {
                is_reported = true;
                tracing::warn!(pod = %pod.name, label = %label.key, value, error = %error.message(), "the pod is not labelled yet");
            }
            Err(_) => {}
        }
        tokio::time::sleep(retry).await;
    }
}
