//! The Secret `<cluster>-databases` with the list of roles and databases for the leader.
//!
//! The operator writes the Secret first. Then it writes the list's digest into the ConfigMap with the
//! members' settings. The leader reads the Secret when that digest changes.
//!
//! The list stays when the last resource is deleted, because only an empty list tells the leader to close its role.

use std::collections::BTreeSet;

use api::{
    CommonMetadata, PostgresCluster,
    databases::{Mark, WantedObjects},
    names::{self, labels},
};
use k8s_openapi::{api::core::v1::Secret, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use kube::ResourceExt as _;
use kubernetes::{CallError, Calls, FieldManager};
use serde::Serialize;
use serde_json::json;

use crate::{build::secrets, digest, ownership::owner_reference, settings_entry, writes::merge_patch};

pub(super) fn digest_of(wanted: &impl Serialize) -> String {
    digest::short_digest(&serde_json::to_string(wanted).unwrap_or_default())
}

/// Whether the Secret belongs to this cluster, and is not an unrelated Secret of the same name.
pub(super) fn belongs_to(secret: &Secret, cluster: &PostgresCluster) -> bool {
    secret.labels().get(labels::DATABASES) == Some(&cluster.name_any())
}

/// The list in the Secret. It is empty if the Secret is missing or damaged.
pub(super) fn published_list(secret: Option<&Secret>) -> WantedObjects {
    let text = secret.and_then(|secret| secrets::text(secret, names::DATABASES_KEY));
    text.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default()
}

/// Returns false if the ConfigMap with the members' settings does not exist yet.
pub(super) async fn publish_list(
    calls: &Calls,
    cluster: &PostgresCluster,
    there: Option<&Secret>,
    wanted: &WantedObjects,
) -> Result<bool, CallError> {
    let text = serde_json::to_string(wanted).unwrap_or_default();
    let digest = digest::short_digest(&text);
    let of = [(labels::MANAGED_BY_KEY, api::MANAGED_BY.to_owned()), (labels::DATABASES, cluster.name_any())];
    let mut metadata = ObjectMeta {
        name: Some(names::databases_secret(&cluster.name_any())),
        namespace: cluster.namespace(),
        labels: Some(of.map(|(key, value)| (key.to_owned(), value)).into()),
        owner_references: owner_reference(cluster).map(|owner| vec![owner]),
        ..ObjectMeta::default()
    };
    cluster.spec.common_metadata.add_to(&mut metadata);
    let is_current = there.is_some_and(|there| {
        secrets::text(there, names::DATABASES_KEY).as_ref() == Some(&text)
            && CommonMetadata::found_in(&there.metadata) == CommonMetadata::found_in(&metadata)
    });
    if !is_current {
        let data = secrets::bytes([(names::DATABASES_KEY, text)]);
        let secret =
            Secret { metadata, type_: Some("Opaque".to_owned()), data: Some(data), ..Secret::default() };
        calls.apply(FieldManager::OPERATOR, &secret).await?;
    }
    settings_entry::write(calls, cluster, names::DATABASES_KEY, Some(&digest)).await
}

/// Removes the drops from the published list, except those of the resources with the UIDs `due`. It changes
/// nothing else, so it also runs while the cluster is paused or no new list can be built.
pub(super) async fn withdraw_drops_except(
    calls: &Calls,
    cluster: &PostgresCluster,
    due: &BTreeSet<&str>,
) -> Result<(), CallError> {
    let name = names::databases_secret(&cluster.name_any());
    let secret = calls.get::<Secret>(&cluster.namespace().unwrap_or_default(), &name).await?;
    // The leader obeys the list even if the Secret has lost its label, so the owner is not checked.
    let Some(secret) = secret else { return Ok(()) };
    let mut list = published_list(Some(&secret));
    let count_before = list.roles.len() + list.databases.len();
    let stays = |mark: &Mark| !mark.drop || due.contains(mark.uid.as_str());
    list.roles.retain(|role| stays(&role.mark));
    list.databases.retain(|database| stays(&database.mark));
    if list.roles.len() + list.databases.len() == count_before {
        return Ok(());
    }
    let text = serde_json::to_string(&list).unwrap_or_default();
    let digest = digest::short_digest(&text);
    let patch = json!({
        "metadata": {"resourceVersion": secret.metadata.resource_version},
        "data": secrets::bytes([(names::DATABASES_KEY, text)]),
    });
    merge_patch(calls, "withdraw drops", &secret, &patch).await?;
    settings_entry::write(calls, cluster, names::DATABASES_KEY, Some(&digest)).await.map(drop)
}
