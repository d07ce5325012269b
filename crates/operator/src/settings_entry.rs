//! Entries beside the members' settings, in the ConfigMap that members watch. Each belongs to a controller of its own,
//! so that the settings can be applied without them.

use std::collections::BTreeMap;

use api::{PostgresCluster, names};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{
    Api, ResourceExt as _,
    api::{Patch, PatchParams},
};
use kubernetes::{CallError, Calls, FieldManager, bounded};
use serde_json::json;

/// Writes an entry, or removes it. False when the settings do not exist yet.
pub(crate) async fn write(
    calls: &Calls,
    cluster: &PostgresCluster,
    key: &str,
    value: Option<&String>,
) -> Result<bool, CallError> {
    let namespace = cluster.namespace().unwrap_or_default();
    let name = names::settings(&cluster.name_any());
    let Some(settings) = calls.get::<ConfigMap>(&namespace, &name).await? else { return Ok(false) };
    if settings.data.as_ref().and_then(|data| data.get(key)) == value {
        return Ok(true);
    }
    let patch = json!({
        "metadata": {"uid": settings.metadata.uid},
        "data": BTreeMap::from([(key, value)]),
    });
    let params = PatchParams {
        field_manager: Some(FieldManager::OPERATOR.as_str().to_owned()),
        ..PatchParams::default()
    };
    let api = Api::<ConfigMap>::namespaced(calls.client().clone(), &namespace);
    bounded("write beside the settings", calls.bound(), api.patch(&name, &params, &Patch::Merge(&patch)))
        .await?;
    Ok(true)
}
