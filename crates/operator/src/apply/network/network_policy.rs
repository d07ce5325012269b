//! Writes or deletes the members' NetworkPolicy.
//!
//! If a user's policy restricts ingress to a member, the operator deletes its own policy. Kubernetes allows
//! traffic that any one policy allows, so the operator's policy could open ports that the user has closed.

use std::collections::BTreeMap;

use api::names::{self, labels};
use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::Pod, networking::v1::NetworkPolicy};
use kube::{
    ResourceExt as _,
    core::{Selector, SelectorExt as _},
};
use kubernetes::{ErrorClass, delete::Deletion};

use crate::{
    apply::{applier::Applier, error::ApplyError},
    ownership::{has_cluster_label, is_owned_by},
    validate::cluster::ValidatedCluster,
};

type Labels = BTreeMap<String, String>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::apply) enum Access {
    Granted,
    Denied,
}

pub(in crate::apply) async fn apply_or_delete(
    applier: &Applier,
    cluster: &ValidatedCluster,
    pods: &[Pod],
    stateful_set: &StatefulSet,
    wanted: Option<&NetworkPolicy>,
) -> Result<Access, ApplyError> {
    let calls = applier.calls();
    let there: Vec<NetworkPolicy> = match calls.list(&cluster.namespace, "").await {
        Ok(there) => there,
        // An older Helm chart or a custom Role may lack this permission. Still apply the other objects.
        Err(error) if error.class() == ErrorClass::Denied => {
            let cluster = &cluster.name;
            tracing::warn!(cluster, "no NetworkPolicy: the operator has no right to networkpolicies");
            return Ok(Access::Denied);
        }
        Err(source) => return Err(ApplyError::Request { action: "list or delete NetworkPolicies", source }),
    };
    let (ours, others): (Vec<_>, Vec<_>) = there.into_iter().partition(|policy| is_ours(cluster, policy));
    let members = labels_of_members(stateful_set, pods);
    let wanted = wanted.filter(|_| !others.iter().any(|policy| isolates(policy, &members)));
    if let Some(wanted) = wanted {
        if !applier.is_applied(cluster, wanted, ours.first()) {
            applier.apply(cluster, wanted).await?;
        }
        return Ok(Access::Granted);
    }
    for policy in ours {
        let deleted = calls.delete(&policy, Deletion::SAME).await;
        deleted.map_err(ApplyError::failed_to("list or delete NetworkPolicies"))?;
    }
    Ok(Access::Granted)
}

fn is_ours(cluster: &ValidatedCluster, policy: &NetworkPolicy) -> bool {
    policy.name_any() == names::network_policy(&cluster.name)
        && (is_owned_by(policy, Some(&cluster.uid)) || has_cluster_label(policy, &cluster.name))
}

/// The labels of the existing pods, and the labels that a new pod would have in either role.
fn labels_of_members(set: &StatefulSet, pods: &[Pod]) -> Vec<Labels> {
    let template = set.spec.template.metadata.as_ref();
    let made = template.and_then(|metadata| metadata.labels.clone()).unwrap_or_default();
    let in_role = |role: &str| {
        let mut labels = made.clone();
        labels.insert(labels::ROLE.to_owned(), role.to_owned());
        labels
    };
    let running = pods.iter().map(|pod| pod.labels().clone());
    running.chain([labels::ROLE_MASTER, labels::ROLE_REPLICA].map(in_role)).collect()
}

/// Whether a policy restricts connections to one of these pods.
fn isolates(policy: &NetworkPolicy, members: &[Labels]) -> bool {
    let Some(spec) = &policy.spec else { return false };
    let ingress = |types: &Vec<String>| types.is_empty() || types.iter().any(|it| it == "Ingress");
    // If the selector cannot be parsed, assume that it selects the members.
    let selects = match Selector::try_from(spec.pod_selector.clone().unwrap_or_default()) {
        Ok(selector) => members.iter().any(|labels| selector.matches(labels)),
        Err(_) => true,
    };
    spec.policy_types.as_ref().is_none_or(ingress) && selects
}

#[cfg(test)]
mod tests {
    use super::*;

    use serde_json::{Value, json};

    fn isolates_members(spec: &Value) -> bool {
        let members: [Labels; 2] = ["master", "replica"].map(|role| {
            [("matriarch.dev/cluster", "pg"), ("role", role)]
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into()
        });
        isolates(&serde_json::from_value(json!({"spec": spec})).unwrap(), &members)
    }

    #[test]
    fn a_policy_about_connections_to_any_member_counts() {
        for spec in [
            json!({"podSelector": {}}),
            json!({"podSelector": {}, "policyTypes": ["Egress", "Ingress"]}),
            json!({"podSelector": {"matchLabels": {"role": "master"}}}),
            json!({"podSelector": {"matchExpressions": [{"key": "role", "operator": "Exists"}]}}),
        ] {
            assert!(isolates_members(&spec), "{spec}");
        }
        for spec in [
            json!({"podSelector": {}, "policyTypes": ["Egress"]}),
            json!({"podSelector": {"matchLabels": {"app": "web"}}}),
            json!({"podSelector": {"matchExpressions": [{"key": "role", "operator": "DoesNotExist"}]}}),
        ] {
            assert!(!isolates_members(&spec), "{spec}");
        }
    }
}
