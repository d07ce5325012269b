//! Reads members, pods and conditions out of objects, without any call.

use api::health::{Kind, Reason};
use api::names::{self, labels};
use api::{MemberStatus, PoolRole, PostgresCluster, member_pod};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;

/// The members that the spec asks for, and then those that are only in the status.
pub(crate) fn names(cluster: &PostgresCluster) -> Vec<String> {
    let mut all = Vec::new();
    if cluster.spec.instances > 0 {
        all.extend(numbered(&names::stateful_set(&cluster.name_any()), cluster.spec.instances));
        all.extend(cluster.spec.pools.iter().flat_map(|pool| of_pool(cluster, pool)));
        for member in cluster.status.iter().flat_map(|status| &status.leader.members) {
            if !all.contains(&member.name) {
                all.push(member.name.clone());
            }
        }
    }
    all
}

pub(crate) fn of_pool(cluster: &PostgresCluster, pool: &api::Pool) -> Vec<String> {
    numbered(&names::pool(&cluster.name_any(), &pool.name), pool.instances)
}

fn numbered(stateful_set: &str, instances: i32) -> Vec<String> {
    (0..instances.unsigned_abs()).map(|ordinal| names::pod(stateful_set, ordinal)).collect()
}

/// `None` for a member of the default pool.
pub(crate) fn pool_role(cluster: &PostgresCluster, member: &str) -> Option<PoolRole> {
    let holds =
        |pool: &&api::Pool| names::ordinal(&names::pool(&cluster.name_any(), &pool.name), member).is_some();
    cluster.spec.pools.iter().find(holds).map(|pool| pool.role)
}

pub(crate) fn status<'a>(cluster: &'a PostgresCluster, member: &str) -> Option<&'a MemberStatus> {
    cluster.status.as_ref()?.leader.members.iter().find(|it| it.name == member)
}

pub(crate) fn has_status(cluster: &PostgresCluster, type_: Kind, status: &str) -> bool {
    cluster.condition(type_).is_some_and(|it| it.status == status)
}

/// Clients can also write while `Ready` only objects to the data. Those reasons never go away by themselves.
pub(crate) fn accepts_writes(cluster: &PostgresCluster) -> bool {
    let other_data = [Reason::RestoreSkipped, Reason::ImportIncomplete];
    cluster
        .condition(Kind::Ready)
        .is_some_and(|it| it.status == "True" || other_data.iter().any(|reason| it.reason == *reason))
}

/// Whether the cluster has no data yet, and is to import it.
pub(crate) fn awaits_import(cluster: &PostgresCluster) -> bool {
    cluster.spec.bootstrap.import.is_some()
        && cluster.status.as_ref().is_some_and(|it| {
            it.operator.phase == Some(api::Phase::Initialising) && it.operator.system_identifier.is_none()
        })
}

/// Whether the operator has acted on the current spec.
pub(crate) fn is_observed(cluster: &PostgresCluster) -> bool {
    cluster.status.as_ref().is_some_and(|it| it.operator.observed_generation >= cluster.metadata.generation)
}

/// Whether the member is ready, whatever its side-cars do.
pub(crate) fn is_ready(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_none()
        && (member_pod::condition(pod, "Ready", "True").is_some()
            || !member_pod::unready_side_cars(pod).is_empty())
}

/// Why the pod does not run yet, in the words of the scheduler or the kubelet. `None` once it has run.
pub(crate) fn why_pending(pod: &Pod) -> Option<String> {
    pod.status.as_ref().filter(|it| it.phase.as_deref() == Some("Pending"))?;
    let scheduling = member_pod::condition(pod, "PodScheduled", "False");
    let waiting =
        member_pod::containers(pod).find_map(|it| it.state.as_ref()?.waiting.as_ref()?.message.clone());
    let name = pod.name_any();
    let why = scheduling
        .and_then(|it| it.message.clone())
        .or(waiting)
        .map(|it| format!(": {}", it.trim_end_matches('.')));
    Some(format!(
        "its pod is pending{}; `kubectl describe pod/{name} pvc/{}` says more",
        why.unwrap_or_default(),
        names::data_claim(&name)
    ))
}

pub(crate) fn image<'a>(pod: &'a Pod, container: &str) -> Option<&'a str> {
    pod.spec.as_ref()?.containers.iter().find(|it| it.name == container)?.image.as_deref()
}

pub(crate) fn has_role(pod: &Pod, role: &str) -> bool {
    pod.labels().get(labels::ROLE).is_some_and(|it| it == role)
}

/// The pod that both the status and its own label call the leader. Either alone can be out of date.
pub(crate) fn leader<'a>(cluster: &PostgresCluster, pods: &'a [Pod]) -> Option<&'a Pod> {
    let name = cluster.status.as_ref()?.leader.master.as_ref();
    pods.iter().find(|pod| pod.metadata.name.as_ref() == name && has_role(pod, labels::ROLE_MASTER))
}

#[cfg(test)]
pub(crate) fn example(spec: serde_json::Value, status: &serde_json::Value) -> PostgresCluster {
    let mut object =
        serde_json::json!({"metadata": {"name": "pg", "namespace": "a", "generation": 1}, "status": status});
    object["spec"] = spec;
    object["spec"]["storage"] = serde_json::json!({"size": "1Gi"});
    serde_json::from_value(object).unwrap()
}
