//! Interprets the messages with which the API server refuses a pod. Pod Security, quotas, limit ranges and
//! most webhooks check only pods. So the API server can accept a StatefulSet and later refuse its pods.

use api::parse_quantity;
use k8s_openapi::{
    api::core::v1::{Container, Pod},
    apimachinery::pkg::api::resource::Quantity,
};

/// Each pair holds a substring of the API server's message, and advice for the user. The first match wins.
const ADVICE: [(&str, &str); 10] = [
    (
        "security context constraint",
        "write securityContext: {} in the spec, so that OpenShift assigns the user",
    ),
    ("no PriorityClass", "create that PriorityClass, or correct scheduling.priorityClassName"),
    ("must specify", "write what it asks for in spec.resources"),
    ("exceeded quota", "raise that ResourceQuota, or ask for less in spec.resources"),
    ("violates PodSecurity", "correct spec.podTemplate or spec.securityContext, or relabel the namespace"),
    (" per Container", "write spec.resources that the namespace's LimitRange allows"),
    (" per Pod", "write spec.resources that the namespace's LimitRange allows"),
    ("failed calling webhook", "repair that webhook"),
    ("admission webhook", "correct the spec, or ask whoever runs that webhook"),
    ("ValidatingAdmissionPolicy", "correct the spec, or ask whoever wrote that policy"),
];

pub fn advise(refusal: &str) -> &'static str {
    let fitting = ADVICE.iter().find(|(words, _)| refusal.contains(words));
    fitting.map_or("correct the spec", |(_, advice)| advice)
}

/// Whether a new pod that exceeds a quota would fit once the old pod, `replaced`, is gone. `refusal` is the
/// API server's message, in which `used` still includes the old pod. For example: `exceeded quota: all,
/// requested: limits.memory=1Gi, used: limits.memory=3Gi, limited: limits.memory=3Gi`.
pub fn fits_without(refusal: &str, replaced: &Pod) -> bool {
    let part = |name: &str| {
        let (_, rest) = refusal.split_once(&format!(", {name}: "))?;
        rest.split(", ").next()
    };
    let amount = |part: &str, resource: &str| {
        let mut amounts = part.split(',').filter_map(|one| one.split_once('='));
        amounts.find(|(name, _)| *name == resource).and_then(|(_, amount)| parse_quantity(amount))
    };
    let (Some(requested), Some(used), Some(limited)) = (part("requested"), part("used"), part("limited"))
    else {
        return false;
    };
    requested.split(',').filter_map(|one| one.split_once('=')).all(|(resource, _)| {
        let amounts = (amount(requested, resource), amount(used, resource), amount(limited, resource));
        let (Some(requested), Some(used), Some(limited)) = amounts else { return false };
        used - usage(replaced, resource) + requested <= limited
    })
}

/// How much a pod uses of a quota resource, such as `pods`, `limits.memory` or `cpu`.
fn usage(pod: &Pod, resource: &str) -> f64 {
    if ["pods", "count/pods"].contains(&resource) {
        return 1.0;
    }
    let Some(spec) = &pod.spec else { return 0.0 };
    let (is_limit, name) = match resource.strip_prefix("limits.") {
        Some(name) => (true, name),
        None => (false, resource.strip_prefix("requests.").unwrap_or(resource)),
    };
    let of_container = |container: &Container| {
        let resources = container.resources.as_ref();
        let amounts = resources.and_then(|all| if is_limit { &all.limits } else { &all.requests }.as_ref());
        amounts
            .and_then(|all| all.get(name))
            .and_then(|Quantity(text)| parse_quantity(text))
            .unwrap_or_default()
    };
    // An init container with a restart policy is a sidecar and runs alongside the main containers.
    let (beside, before): (Vec<&Container>, Vec<_>) =
        spec.init_containers.iter().flatten().partition(|one| one.restart_policy.is_some());
    let together = spec.containers.iter().chain(beside).map(of_container).sum::<f64>();
    before.into_iter().map(of_container).fold(together, f64::max)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn replaced() -> Pod {
        let container = |memory: &str| json!({"name": "c", "resources": {"requests": {"cpu": "500m"}, "limits": {"memory": memory}}});
        let spec = json!({"containers": [container("1Gi"), container("512Mi")], "initContainers": [container("256Mi")]});
        serde_json::from_value(json!({"spec": spec})).unwrap()
    }

    #[test]
    fn a_replacement_fits_into_a_full_quota_when_it_asks_for_no_more() {
        let refusal = |requested: &str, used: &str, limited: &str| {
            format!(
                "pods \"pg-2\" is forbidden: exceeded quota: all, requested: {requested}, used: {used}, limited: {limited}"
            )
        };
        for (requested, used, limited, fits) in [
            ("limits.memory=1536Mi", "limits.memory=3Gi", "limits.memory=3Gi", true),
            ("limits.memory=2Gi", "limits.memory=3Gi", "limits.memory=3Gi", false),
            ("limits.memory=2Gi", "limits.memory=3Gi", "limits.memory=3584Mi", true),
            ("cpu=1,pods=1", "cpu=3,pods=3", "cpu=3,pods=3", true),
            ("cpu=1500m,pods=1", "cpu=3,pods=3", "cpu=3,pods=3", false),
            ("requests.cpu=1", "requests.cpu=4", "requests.cpu=3", false),
        ] {
            let refusal = refusal(requested, used, limited);
            assert_eq!(fits_without(&refusal, &replaced()), fits, "{refusal}");
        }
        assert!(!fits_without("pods \"pg-2\" is forbidden: violates PodSecurity", &replaced()));
    }

    #[test]
    fn each_refusal_comes_with_what_to_do() {
        for (refusal, advice) in [
            (
                "exceeded quota: all, requested: pods=1, used: pods=3, limited: pods=3",
                "raise that ResourceQuota",
            ),
            ("failed quota: all: must specify limits.memory for: postgres", "in spec.resources"),
            ("violates PodSecurity \"restricted:latest\": runAsNonRoot != true", "relabel the namespace"),
            ("maximum memory usage per Container is 1Gi, but limit is 2Gi", "LimitRange allows"),
            ("Internal error occurred: failed calling webhook \"a.b\": no endpoints", "repair that webhook"),
            ("spec.containers[1].name: Invalid value: \"Not A Name\"", "correct the spec"),
        ] {
            assert!(advise(refusal).contains(advice), "{refusal}");
        }
    }
}
