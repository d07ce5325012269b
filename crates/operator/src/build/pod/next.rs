//! Adds the container `next`, which has the new version's programs before a major upgrade.

use std::collections::BTreeMap;

use api::{
    PoolRole,
    names::{self, labels, paths},
    parse_quantity,
};
use k8s_openapi::{
    api::core::v1::{Container, PodTemplateSpec, ResourceRequirements},
    apimachinery::pkg::api::resource::Quantity,
};

use crate::validate::{cluster::ValidatedCluster, pool::ValidatedPool};

const MEBIBYTE: f64 = 1_048_576.0;

/// Each resource with its unit, the unit's size, and the request and the least limit in that unit.
const NEEDS: [(&str, &str, f64, f64, f64); 3] = [
    ("cpu", "m", 0.001, 100.0, 1000.0),
    ("memory", "Mi", MEBIBYTE, 256.0, 1024.0),
    ("ephemeral-storage", "Mi", MEBIBYTE, 64.0, 256.0),
];

/// `template` already includes `spec.podTemplate`. Shadows are cloned anew, so they need no `next`.
pub(super) fn add_if_upgrading(
    template: &mut PodTemplateSpec,
    cluster: &ValidatedCluster,
    pool: &ValidatedPool,
) {
    let Some(target) = cluster.upgrade_to_prepare().filter(|_| pool.role != Some(PoolRole::Delayed)) else {
        return;
    };
    let containers = &mut template.spec.get_or_insert_default().containers;
    let Some(postgres) = containers.iter().find(|it| it.name == names::CONTAINER).cloned() else { return };
    containers.push(Container {
        name: names::NEXT_CONTAINER.to_owned(),
        image: Some(target.image.clone()),
        image_pull_policy: postgres.image_pull_policy,
        command: Some(vec![paths::AGENT.to_owned(), names::NEXT_COMMAND.to_owned()]),
        env: postgres.env,
        env_from: postgres.env_from,
        resources: postgres.resources.as_ref().map(resources),
        security_context: postgres.security_context,
        volume_mounts: postgres.volume_mounts,
        ..Container::default()
    });

    let mut upgraded = ValidatedCluster { image: target.image.clone(), ..cluster.clone() };
    upgraded.choices.commit_upgrade();
    let hash = super::inputs_hash(&upgraded, pool) + &target.hash_suffix();
    let metadata = template.metadata.get_or_insert_default();
    metadata.annotations.get_or_insert_default().insert(labels::TEMPLATE_HASH.to_owned(), hash);
    metadata.labels.get_or_insert_default().insert(labels::NEXT.to_owned(), target.to.to_string());
}

/// Sets the same requests and limits as `postgres` does, and none higher. This keeps the pod's QoS class, and
/// satisfies a quota that demands them. A limit grows with that of `postgres`, because large schemas need more.
fn resources(postgres: &ResourceRequirements) -> ResourceRequirements {
    let amount = |all: Option<&BTreeMap<String, Quantity>>, name: &str| parse_quantity(&all?.get(name)?.0);
    let limit_of = |name: &str| amount(postgres.limits.as_ref(), name);
    let request_of = |name: &str| amount(postgres.requests.as_ref(), name).or_else(|| limit_of(name));
    let is_guaranteed =
        ["cpu", "memory"].into_iter().all(|it| limit_of(it).is_some() && request_of(it) >= limit_of(it));
    let mut next = ResourceRequirements::default();
    for (name, unit, size, usual_request, least_limit) in NEEDS {
        let limit = limit_of(name).map(|own| own / size).map(|own| own.min(least_limit.max(own / 4.0)));
        let request = request_of(name).map(|own| usual_request.min(own / size));
        let request = limit.filter(|_| is_guaranteed).or(request);
        for (all, amount) in [(&mut next.requests, request), (&mut next.limits, limit)] {
            if let Some(amount) = amount {
                all.get_or_insert_default().insert(name.to_owned(), Quantity(format!("{amount:.0}{unit}")));
            }
        }
    }
    next
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn the_resources_keep_the_qos_class_and_omit_huge_pages() {
        let guaranteed = json!({"cpu": "1000m", "memory": "4096Mi"});
        for (postgres, next) in [
            (json!({}), json!({})),
            (
                json!({"requests": {"cpu": "50m", "memory": "512Mi"}, "limits": {"memory": "512Mi"}}),
                json!({"requests": {"cpu": "50m", "memory": "256Mi"}, "limits": {"memory": "512Mi"}}),
            ),
            (
                json!({"limits": {"cpu": "2", "memory": "16Gi", "hugepages-2Mi": "4Gi"}}),
                json!({"requests": guaranteed, "limits": guaranteed}),
            ),
        ] {
            assert_eq!(json!(super::resources(&serde_json::from_value(postgres).unwrap())), next);
        }
    }
}
