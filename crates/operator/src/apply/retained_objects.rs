//! Patches objects that outlive their cluster and that the operator does not apply completely.
//!
//! Kubernetes creates volume claims and members write the record, so the operator adds its annotations by a patch.
//! Secrets with passwords may be older than the cluster, because users create them first to choose a password.

use api::names::labels;
use k8s_openapi::api::core::v1::Secret;
use kube::{
    Api, ResourceExt as _,
    api::{Patch, PatchParams},
};
use kubernetes::{CallError, Calls, FieldManager, Object, bounded};
use serde_json::{Value, json};

use super::error::ApplyError;
use crate::{
    build::{
        metadata::retaining_annotations,
        secrets::{SUPERUSER, password_of, text},
    },
    dereference::objects::ObservedObjects,
    validate::cluster::ValidatedCluster,
};

/// Keeps Argo CD from deleting volumes and the record.
pub(super) async fn annotate(calls: &Calls, observed: &ObservedObjects) -> Result<(), ApplyError> {
    for claim in &observed.claims {
        add_annotations(calls, claim).await?;
    }
    if let Some(lease) = observed.lease() {
        add_annotations(calls, lease).await?;
    }
    Ok(())
}

async fn add_annotations<K: Object>(calls: &Calls, object: &K) -> Result<(), ApplyError> {
    let wanted = retaining_annotations();
    let has_all = wanted.iter().all(|(key, value)| object.annotations().get(key) == Some(value));
    if has_all || object.meta().deletion_timestamp.is_some() {
        return Ok(());
    }
    patch_metadata(calls, object, &json!({"uid": object.uid(), "annotations": wanted})).await
}

/// Gives the cluster's label to a Secret that a user has made for it, so that it counts as the cluster's own.
pub(super) async fn adopt_secrets(
    calls: &Calls,
    cluster: &ValidatedCluster,
    observed: &ObservedObjects,
) -> Result<(), ApplyError> {
    let secrets =
        [(&observed.app, cluster.spec.bootstrap.init.owner.as_str()), (&observed.superuser, SUPERUSER)];
    for (secret, user) in secrets {
        if let Some(secret) = secret.as_ref().filter(|secret| is_made_for(secret, user)) {
            let metadata = json!({"uid": secret.uid(), "labels": {labels::CLUSTER: cluster.name}});
            patch_metadata(calls, secret, &metadata).await?;
            tracing::info!(cluster = cluster.name, secret = secret.name_any(), "adopted a Secret");
        }
    }
    Ok(())
}

/// Whether a Secret has no owner and contains only a password for this user. Any other Secret may belong to an
/// application, so its entries must not be overwritten.
fn is_made_for(secret: &Secret, user: &str) -> bool {
    let belongs_to_nobody =
        secret.owner_references().is_empty() && !secret.labels().contains_key(labels::CLUSTER);
    let is_login = |key: &String| match key.as_str() {
        "password" => true,
        "username" | "user" => text(secret, key).as_deref() == Some(user),
        _ => false,
    };
    belongs_to_nobody
        && password_of(secret).is_some()
        && secret.data.iter().flatten().all(|(key, _)| is_login(key))
}

async fn patch_metadata<K: Object>(calls: &Calls, object: &K, metadata: &Value) -> Result<(), ApplyError> {
    let (kind, name) = (K::kind(&()).into_owned(), object.name_any());
    let api = Api::<K>::namespaced(calls.client().clone(), &object.namespace().unwrap_or_default());
    let params = PatchParams {
        field_manager: Some(FieldManager::OPERATOR.as_str().to_owned()),
        ..PatchParams::default()
    };
    let patch = Patch::Merge(json!({"metadata": metadata}));
    let patched: Result<_, CallError> =
        bounded("patch metadata", calls.bound(), api.patch_metadata(&name, &params, &patch)).await;
    patched.map(drop).map_err(|source| ApplyError::Object { kind, name, source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_secret_with_a_login_and_nothing_else_is_adopted() {
        let made_for_app = |metadata: Value, data: &[(&str, &str)]| {
            let data = data
                .iter()
                .map(|(key, value)| ((*key).to_owned(), k8s_openapi::ByteString(value.as_bytes().to_vec())));
            let metadata = serde_json::from_value(metadata).unwrap();
            is_made_for(&Secret { metadata, data: Some(data.collect()), ..Secret::default() }, "app")
        };
        let login = [("username", "app"), ("password", "chosen")];
        assert!(made_for_app(json!({}), &login));
        assert!(made_for_app(json!({"labels": {"app": "shop"}}), &login[1..]));
        let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "a", "uid": "u"});
        for (metadata, data) in [
            (json!({"labels": {"matriarch.dev/cluster": "other"}}), login.as_slice()),
            (json!({"ownerReferences": [owner]}), login.as_slice()),
            (json!({}), &[("username", "other"), ("password", "chosen")]),
            (json!({}), &[("username", "app"), ("password", "")]),
            (json!({}), &[("password", "chosen"), ("API_KEY", "of an application")]),
        ] {
            assert!(!made_for_app(metadata.clone(), data), "{metadata} {data:?}");
        }
    }
}
