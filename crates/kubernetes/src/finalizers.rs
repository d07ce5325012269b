//! Adds and removes finalizers.

use k8s_openapi::{api::core::v1::Namespace, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use kube::{
    api::{Patch, PatchParams},
    core::PartialObjectMeta,
};
use serde_json::json;

use crate::{
    apply::FieldManager,
    call::{CallError, Calls, ErrorClass, Object},
    checked_api::CheckedApi,
    guarded::Guarded,
};

impl Calls {
    /// Adds or removes a finalizer. Succeeds if the object no longer exists. Fails if the object has changed
    /// since it was read, because the patch replaces the whole list and could drop another writer's
    /// finalizer.
    pub async fn set_finalizer<K: Object>(
        &self,
        object: &ObjectMeta,
        finalizer: &str,
        wanted: bool,
    ) -> Result<(), CallError> {
        let mut finalizers = object.finalizers.clone().unwrap_or_default();
        if finalizers.iter().any(|current| current == finalizer) == wanted {
            return Ok(());
        }
        finalizers.retain(|current| current != finalizer);
        finalizers.extend(wanted.then(|| finalizer.to_owned()));
        let patch = Patch::Merge(json!({"metadata": {
            "uid": object.uid, "resourceVersion": object.resource_version, "finalizers": finalizers,
        }}));
        let params = PatchParams::apply(FieldManager::OPERATOR.as_str());
        let api = self.api::<Guarded<PartialObjectMeta<K>>>(object.namespace.as_deref().unwrap_or_default());
        let name = object.name.as_deref().unwrap_or_default();
        match self.send("set finalizers", api.patch(name, &params, &patch)).await {
            Err(error) if error.class() != ErrorClass::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Whether the namespace is known to be terminating. Kubernetes deletes the Roles of a terminating
    /// namespace. So an operator whose rights come from a Role there may be unable to remove its finalizers.
    pub async fn is_namespace_terminating(&self, name: &str) -> bool {
        let api = CheckedApi::<Namespace>::all(self.client().clone());
        let namespace = self.send("get namespace", api.get_metadata(name)).await;
        namespace.is_ok_and(|namespace| namespace.metadata.deletion_timestamp.is_some())
    }
}
