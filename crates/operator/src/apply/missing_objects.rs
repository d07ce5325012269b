//! Finds the deleted objects that the operator cannot restore, because the spec is refused or paused.
//!
//! An EndpointSlice outlives its Service, so the cluster would otherwise look ready while no client can
//! connect.

use api::{MemberSettings, names};
use k8s_openapi::api::{
    core::v1::{ConfigMap, Service, ServiceAccount},
    rbac::v1::{Role, RoleBinding},
};
use kube::ResourceExt as _;
use kubernetes::{CallError, Calls, Object};

use crate::dereference::ObservedCluster;

#[derive(Clone, Debug, Default)]
pub struct MissingObjects {
    /// The kind and name of each.
    pub names: Vec<String>,
    pub includes_write_service: bool,
}

/// Looks for the objects that writes and elections need.
pub(super) async fn find(calls: &Calls, observed: &ObservedCluster) -> Result<MissingObjects, CallError> {
    let cluster = &observed.facts.cluster;
    let namespace = &observed.cluster.namespace().unwrap_or_default();
    let map = calls.get::<ConfigMap>(namespace, &names::settings(cluster)).await?;
    let settings = map.and_then(|map| MemberSettings::from_json(map.data?.get(names::SETTINGS_KEY)?).ok());
    // The spec may name a Service that is not in force yet.
    let service =
        settings.map_or_else(|| observed.cluster.spec.services.write_name(cluster), |it| it.services.write);
    let write_service = name_if_missing::<Service>(calls, namespace, &service).await?;
    let includes_write_service = write_service.is_some();
    let member = &names::member_role(cluster);
    let all = [
        write_service,
        name_if_missing::<ServiceAccount>(calls, namespace, member).await?,
        name_if_missing::<Role>(calls, namespace, member).await?,
        name_if_missing::<RoleBinding>(calls, namespace, member).await?,
        observed
            .objects
            .stateful_set
            .is_none()
            .then(|| format!("StatefulSet {}", names::stateful_set(cluster))),
    ];
    Ok(MissingObjects { names: all.into_iter().flatten().collect(), includes_write_service })
}

async fn name_if_missing<K: Object>(
    calls: &Calls,
    namespace: &str,
    name: &str,
) -> Result<Option<String>, CallError> {
    let there = calls.get::<K>(namespace, name).await?;
    Ok(there.is_none().then(|| format!("{} {name}", K::kind(&()))))
}
