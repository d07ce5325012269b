//! Builds the metadata of a cluster's objects: names, labels, annotations and owners.

use std::collections::BTreeMap;

use api::names::labels;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement, ObjectMeta};

use crate::{dereference::pool_id::PoolId, validate::cluster::ValidatedCluster};

/// These annotations keep Argo CD from deleting an object and from reporting it as out of sync.
///
/// If an object has no owner, Argo CD can take its label `app.kubernetes.io/instance` as the name of its Argo
/// CD application. We set that label to the cluster's name, which is often the application's name too.
/// Without the annotations, Argo CD would then prune the object, because it is not in Git.
const FOR_ARGO_CD: [(&str, &str); 2] = [
    ("argocd.argoproj.io/compare-options", "IgnoreExtraneous"),
    ("argocd.argoproj.io/sync-options", "Prune=false,Delete=false"),
];

/// The annotations of an object that must outlive its cluster.
pub fn retaining_annotations() -> BTreeMap<String, String> {
    FOR_ARGO_CD.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
}

/// Metadata of an object that Kubernetes deletes with its cluster.
pub fn owned(cluster: &ValidatedCluster, name: String) -> ObjectMeta {
    ObjectMeta { owner_references: Some(vec![cluster.owner.clone()]), ..named(cluster, name) }
}

/// Metadata without an owner, for an object that outlives its cluster under `deletionPolicy: Retain` (K15).
pub fn retained(cluster: &ValidatedCluster, name: String) -> ObjectMeta {
    ObjectMeta { annotations: Some(retaining_annotations()), ..named(cluster, name) }
}

/// Selects the members of all pools, including pools that are being removed.
pub(super) fn member_selector(cluster: &ValidatedCluster) -> LabelSelector {
    default_pool_and(cluster, cluster.observed_pools.iter().map(|pool| &pool.id))
}

/// Selects the members of the default pool and of `others`.
pub(super) fn default_pool_and<'a>(
    cluster: &ValidatedCluster,
    others: impl IntoIterator<Item = &'a PoolId>,
) -> LabelSelector {
    let mut pools: Vec<String> = others.into_iter().map(|pool| pool.name().to_owned()).collect();
    if pools.is_empty() {
        return pool_selector(cluster, &PoolId::Default);
    }
    pools.insert(0, PoolId::Default.name().to_owned());
    let in_pools = LabelSelectorRequirement {
        key: labels::POOL.to_owned(),
        operator: "In".to_owned(),
        values: Some(pools),
    };
    let match_labels = Some([(labels::CLUSTER.to_owned(), cluster.name.clone())].into());
    LabelSelector { match_labels, match_expressions: Some(vec![in_pools]) }
}

pub(super) fn pool_selector(cluster: &ValidatedCluster, pool: &PoolId) -> LabelSelector {
    let match_labels = Some(labels::pool_selector(&cluster.name, pool.name()));
    LabelSelector { match_labels, match_expressions: None }
}

pub(super) fn proxy_selector(cluster: &ValidatedCluster) -> LabelSelector {
    let match_labels = Some([(labels::PROXY.to_owned(), cluster.name.clone())].into());
    LabelSelector { match_labels, match_expressions: None }
}

fn named(cluster: &ValidatedCluster, name: String) -> ObjectMeta {
    ObjectMeta {
        name: Some(name),
        namespace: Some(cluster.namespace.clone()),
        labels: Some(labels::of_cluster(&cluster.name)),
        ..ObjectMeta::default()
    }
}
