//! The condition `ProxyReady`.

use std::time::Duration;

use api::{
    health::{Kind, Reason, WantedCondition},
    member_pod,
    names::{self, ports},
};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kubernetes::pods::PodFacts;

use super::inputs::StatusInputs;
use crate::dereference::{
    ObservedCluster,
    facts::pod_phase,
    obstacle::{PodObstacle, REPORTED_AFTER},
    proxy::ObservedProxy,
};

/// This condition exists only while `spec.proxy` is set, or its proxies have not ended yet.
pub(super) fn proxy_ready(inputs: &StatusInputs<'_>) -> Option<WantedCondition> {
    let ObservedCluster { cluster, objects, .. } = inputs.observed;
    let (proxy, service) = (objects.proxy.as_ref()?, names::proxy(&cluster.name_any()));
    let no = |reason, message: &str| Some(WantedCondition::new(Kind::ProxyReady, false, reason, message));
    if let Some(problem) = &inputs.proxy_problem {
        return no(Reason::ObjectRefused, problem);
    }
    let unapplied = if cluster.spec.paused {
        Some((Reason::Paused, "spec.paused is set, so the operator starts and stops no proxy"))
    } else {
        inputs
            .choices
            .is_none()
            .then_some((Reason::Refused, "the spec is refused, see the condition SpecValid"))
    };
    let Some(spec) = &cluster.spec.proxy else {
        let draining = "spec.proxy was removed; the proxies end their sessions within five minutes";
        let (reason, message) = unapplied.unwrap_or((Reason::Draining, draining));
        return no(reason, message).filter(|_| proxy.may_run());
    };
    if cluster.spec.instances == 0 {
        return no(Reason::Stopped, "spec.instances is 0, so no proxy is needed");
    }
    let serving = proxy.pods.iter().filter(|pod| is_serving(proxy, pod)).count();
    let is_complete = i32::try_from(serving).is_ok_and(|serving| serving >= spec.replicas);
    let count = format!("{service} leads to {serving} of {} proxies", spec.replicas);
    if let Some(why) = find_obstacle(inputs.observed, proxy) {
        return no(Reason::ProxiesMissing, &format!("{count}; {why}"));
    }
    if is_complete {
        return Some(WantedCondition::new(Kind::ProxyReady, true, Reason::Serving, count));
    }
    let is_unrouted = proxy.pods.iter().any(|pod| is_ready(pod) && !is_serving(proxy, pod));
    let (reason, why) = match unapplied {
        Some(unapplied) => unapplied,
        None if inputs.observed.lately_reported_import().is_some() => {
            (Reason::Importing, "proxies serve once the import has ended")
        }
        None if !inputs.observed.facts.leadership.accepts_writes() => {
            (Reason::NoMaster, "only a leader adds proxies, see the condition Ready")
        }
        None if is_unrouted => (Reason::RoutePending, "the leader adds a proxy as soon as it hears from it"),
        None => (Reason::Starting, "proxies are starting"),
    };
    no(reason, &format!("{count}; {why}"))
}

/// Whether the condition may change without a watch event: a pod gets old enough to have an obstacle, or the
/// Deployment, which is not watched, cannot create a pod.
pub(super) fn is_unsettled(observed: &ObservedCluster) -> bool {
    let spec = &observed.cluster.spec;
    let Some((proxy, wanted)) = observed.objects.proxy.as_ref().zip(spec.proxy.as_ref()) else {
        return false;
    };
    let updated = proxy.deployment.as_ref().and_then(|deployment| {
        let status = deployment.status.as_ref()?;
        status.updated_replicas.filter(|_| status.observed_generation == deployment.metadata.generation)
    });
    let is_applied = observed
        .cluster
        .status
        .as_ref()
        .is_some_and(|it| it.operator.observed_generation == observed.cluster.metadata.generation);
    let is_settled = is_applied
        && updated == Some(wanted.replicas)
        && proxy.pods.iter().all(|pod| is_serving(proxy, pod) || is_ending(pod));
    spec.instances > 0 && !spec.paused && !is_settled
}

fn is_ending(pod: &Pod) -> bool {
    PodFacts::of(pod).is_none_or(|pod| pod.terminating || pod.finished)
}

fn is_ready(pod: &Pod) -> bool {
    !is_ending(pod) && PodFacts::of(pod).is_some_and(|pod| pod.ready == Some(true))
}

fn is_serving(proxy: &ObservedProxy, pod: &Pod) -> bool {
    is_ready(pod) && pod.uid().is_some_and(|uid| proxy.routed.contains(&uid))
}

fn find_obstacle(observed: &ObservedCluster, proxy: &ObservedProxy) -> Option<String> {
    let status = proxy.deployment.as_ref().and_then(|deployment| deployment.status.as_ref());
    let mut conditions = status.into_iter().flat_map(|status| status.conditions.iter().flatten());
    if let Some(failure) = conditions.find(|it| it.type_.as_deref() == Some("ReplicaFailure")) {
        let why = failure.message.as_deref().unwrap_or_default();
        return Some(format!(
            "Kubernetes does not create a pod: {why}; correct spec.proxy, or the quota or policy that refuses it"
        ));
    }
    proxy.pods.iter().filter(|pod| !is_ending(pod) && !is_ready(pod)).find_map(|pod| {
        let age = Duration::try_from(observed.now.duration_since(pod.creation_timestamp()?.0)).ok()?;
        let obstacle = PodObstacle::find(pod, age, &observed.objects).map(|it| it.why().to_owned());
        let is_cut_off = age >= REPORTED_AFTER && pod_phase(pod) == Some("Running") && has_run_beside_leader(observed, pod);
        let cut_off = || format!("is not ready; its node has failed, or it reaches no member on port {}, which NetworkPolicies must allow; see its log", ports::PROXY_EVENTS);
        Some(format!("{} {}", pod.name_any(), obstacle.map(|why| format!("does not run: {why}")).or_else(|| is_cut_off.then(cut_off))?))
    })
}

/// Whether this proxy has had the time to reach a leader that accepts writes.
fn has_run_beside_leader(observed: &ObservedCluster, proxy: &Pod) -> bool {
    let leadership = &observed.facts.leadership;
    let leader = leadership.leader().and_then(|name| observed.objects.pod(name));
    let leader_ready =
        leader.and_then(|pod| member_pod::condition(pod, "Ready", "True")?.last_transition_time.as_ref());
    let started = member_pod::containers(proxy)
        .filter_map(|it| it.state.as_ref()?.running.as_ref()?.started_at.as_ref());
    let mut elapsed = started.chain(leader_ready).map(|time| observed.now.duration_since(time.0));
    leadership.accepts_writes() && elapsed.all(|it| it.unsigned_abs() >= REPORTED_AFTER)
}
