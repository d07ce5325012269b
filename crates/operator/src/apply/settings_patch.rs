//! Changes single values in the members' settings while the operator cannot rebuild them, for example because
//! the spec is refused.

use api::{MemberSettings, PostgresCluster, major_upgrade::UpgradeSettings, names};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt as _;
use kubernetes::Calls;
use serde_json::json;

use super::ApplyError;
use crate::{dereference::ObservedCluster, ownership::is_owned_by, site, writes::merge_patch};

/// Takes a switchover or a forced promotion back. Otherwise the members would keep a request whose annotation
/// the user has removed. No major upgrade may begin either.
///
/// Only `paused` and the promotion of a site are passed on, because a mistake elsewhere must not keep a user
/// from handling an outage.
pub(super) async fn update_requests(calls: &Calls, observed: &ObservedCluster) -> Result<(), ApplyError> {
    let action = "update the requests in the members' settings";
    edit(calls, &observed.cluster, action, |settings| {
        // No pod is replaced now, so a standby would stay out of the electorate in vain. The next plan
        // orders these steps again if their reasons remain.
        settings.restart.clear();
        settings.handover_away.clear();
        settings.paused = observed.cluster.spec.paused;
        settings.switchover = None;
        settings.promote = None;
        settings.site_order = site::requests::order(observed, None);
        settings.upgrade = settings.upgrade.take().map(UpgradeSettings::without_consent);
    })
    .await
}

/// Writes only if `change` changes something. `action` describes the change in an error.
pub(super) async fn edit(
    calls: &Calls,
    cluster: &PostgresCluster,
    action: &'static str,
    change: impl FnOnce(&mut MemberSettings),
) -> Result<(), ApplyError> {
    let (namespace, name) = (cluster.namespace().unwrap_or_default(), names::settings(&cluster.name_any()));
    let map = calls.get::<ConfigMap>(&namespace, &name).await.map_err(ApplyError::failed_to(action))?;
    let Some(map) = map.filter(|map| is_owned_by(map, cluster.metadata.uid.as_deref())) else {
        return Ok(());
    };
    let text = map.data.as_ref().and_then(|data| data.get(names::SETTINGS_KEY));
    let Some(before) = text.and_then(|text| MemberSettings::from_json(text).ok()) else { return Ok(()) };
    let mut settings = before.clone();
    change(&mut settings);
    if settings == before {
        return Ok(());
    }
    let patch = json!({
        "metadata": {"resourceVersion": map.metadata.resource_version},
        "data": {names::SETTINGS_KEY: settings.to_json().map_err(ApplyError::Settings)?},
    });
    merge_patch(calls, "patch the settings ConfigMap", &map, &patch)
        .await
        .map_err(ApplyError::failed_to(action))
}
