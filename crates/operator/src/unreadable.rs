//! Lets an *outline* take the place of a custom resource that cannot be parsed.
//!
//! An outline has the object's metadata and its readable fields. That suffices to refuse the object in its status,
//! to keep its names taken, to renew a cluster's certificates, and to delete it. Nothing else may be done with it, so
//! ask [`refusal`] first.

use std::borrow::Cow;

use api::{PostgresBackup, PostgresCluster, PostgresDatabase, PostgresRole};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt as _;
use kubernetes::{CallError, Calls, Guarded, Object};
use serde_json::{Value, json};

/// The annotation that marks an outline in memory. Kubernetes refuses this key, so no stored object has it.
const MARK: &str = "unreadable because";

pub(crate) trait CustomResource: Object {
    /// Placeholders for the fields that no spec can lack.
    fn required() -> Value {
        json!({"cluster": {"name": ""}})
    }
}

impl CustomResource for PostgresCluster {
    fn required() -> Value {
        json!({"storage": {"size": "1Gi"}})
    }
}

impl CustomResource for PostgresDatabase {
    fn required() -> Value {
        json!({"cluster": {"name": ""}, "owner": ""})
    }
}

impl CustomResource for PostgresRole {}
impl CustomResource for PostgresBackup {}

pub(crate) fn or_outline<K: CustomResource>(object: &Guarded<K>) -> Option<Cow<'_, K>> {
    let unreadable = match &object.0 {
        Ok(object) => return Some(Cow::Borrowed(object)),
        Err(unreadable) => unreadable,
    };
    let mut outline: K = unreadable.outline(&K::required())?;
    outline.annotations_mut().insert(MARK.to_owned(), unreadable.reason.clone());
    Some(Cow::Owned(outline))
}

/// All objects of a namespace, with outlines for the unreadable ones.
pub(crate) async fn list<K: CustomResource>(calls: &Calls, namespace: &str) -> Result<Vec<K>, CallError> {
    let all = calls.list::<Guarded<K>>(namespace, "").await?;
    Ok(all.iter().filter_map(or_outline).map(Cow::into_owned).collect())
}

/// The message for the status, if this is the metadata of an outline.
pub(crate) fn refusal(metadata: &ObjectMeta) -> Option<String> {
    let reason = metadata.annotations.as_ref()?.get(MARK)?;
    Some(format!(
        "{reason}; the operator cannot read this object, and applies none of it until you correct that field or \
         delete the object"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_outlined<K: CustomResource>() {
        let spec = json!({"cluster": 1, "storage": 1, "owner": 1, "deletionPolicy": "Delete"});
        let object = json!({"metadata": {"name": "a"}, "spec": spec, "status": {"conditions": 1}});
        let object: Guarded<K> = serde_json::from_value(object).unwrap();
        assert!(refusal(or_outline(&object).unwrap().meta()).unwrap().starts_with("spec."));
    }

    #[test]
    fn every_kind_has_an_outline_even_if_its_required_fields_are_unreadable() {
        assert_outlined::<PostgresCluster>();
        assert_outlined::<PostgresRole>();
        assert_outlined::<PostgresDatabase>();
        assert_outlined::<PostgresBackup>();
    }
}
