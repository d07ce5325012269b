//! Finds the pods for which a stop would wait in vain. The role `edit` may not read Nodes, so only the pods tell.

use anyhow::{Result, bail};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;

/// How long after its grace period a pod may still exist. This also allows for a wrong clock.
const REMOVAL_TIMEOUT: SignedDuration = SignedDuration::from_mins(2);

/// Fails if one of these pods would stay in `Terminating`.
pub(super) fn ensure_stoppable(pods: &[Pod]) -> Result<()> {
    for pod in pods {
        let name = pod.name_any();
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or("NODE");
        let why = if is_on_lost_node(pod) {
            format!("its node {node} seems to be lost")
        } else if grace_left(pod).is_some_and(|left| left < -REMOVAL_TIMEOUT) {
            format!(
                "it is still terminating after its grace period; `kubectl describe pod {name}` shows its finalizers"
            )
        } else {
            continue;
        };
        bail!(
            "the pod {name} cannot be stopped, because {why}. If the node is down, bring it back, or power it off and run \
            `kubectl taint node {node} node.kubernetes.io/out-of-service=nodeshutdown:NoExecute`; then repeat the command"
        );
    }
    Ok(())
}

/// Says how long the terminating pods may still take, in words that change every minute until then.
pub(super) fn describe_grace(pods: &[Pod]) -> Option<String> {
    let left = pods.iter().filter_map(grace_left).max().filter(SignedDuration::is_positive)?;
    Some(format!("the pods end within {} min", left.as_mins() + 1))
}

/// The `deletionTimestamp` of a pod is the end of its grace period.
fn grace_left(pod: &Pod) -> Option<SignedDuration> {
    Some(pod.metadata.deletion_timestamp.as_ref()?.0.duration_since(Timestamp::now()))
}

fn is_on_lost_node(pod: &Pod) -> bool {
    let find = |type_: &str, status: &str| api::member_pod::condition(pod, type_, status);
    // A kubelet writes both conditions together. For a silent node, Kubernetes changes only `Ready`.
    let is_marked = find("ContainersReady", "True").is_some()
        && find("Ready", "False").is_some_and(|it| it.reason.as_deref() != Some("ReadinessGatesNotReady"));
    // A pod that was not ready before shows the loss only when it is evicted.
    let is_evicted = find("DisruptionTarget", "True")
        .is_some_and(|it| it.reason.as_deref() == Some("DeletionByTaintManager"));
    is_marked || is_evicted
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn only_a_lost_or_overdue_pod_is_refused() {
        let is_refused = |pod: Value| ensure_stoppable(&[serde_json::from_value(pod).unwrap()]).is_err();
        let unready = |containers: &str, reason: Option<&str>| {
            json!({"metadata": {}, "status": {"conditions": [
                {"type": "Ready", "status": "False", "reason": reason}, {"type": "ContainersReady", "status": containers},
            ]}})
        };
        assert!(is_refused(unready("True", None)));
        assert!(!is_refused(unready("True", Some("ReadinessGatesNotReady"))));
        assert!(!is_refused(unready("False", Some("ContainersNotReady"))));
        let evicted =
            json!({"type": "DisruptionTarget", "status": "True", "reason": "DeletionByTaintManager"});
        assert!(is_refused(json!({"metadata": {}, "status": {"conditions": [evicted]}})));
        let due_in = |minutes: i64| json!({"metadata": {"deletionTimestamp": Timestamp::now() + SignedDuration::from_mins(minutes)}});
        assert!(is_refused(due_in(-3)) && !is_refused(due_in(-1)) && !is_refused(due_in(30)));
    }
}
