//! Writes the status of an object. Each field manager applies only its own fields (K19).

use crate::{
    apply::FieldManager,
    call::{CallError, Calls, Object},
    guarded::Guarded,
};
use kube::api::{Patch, PatchParams};
use serde::Serialize;
use serde_json::json;

impl Calls {
    /// Reads an object through its status subresource, for which a right of its own exists.
    pub async fn get_status<K: Object>(&self, namespace: &str, name: &str) -> Result<K, CallError> {
        self.send("get status", self.api::<K>(namespace).get_status(name)).await
    }

    /// Applies `status` to the status subresource of `object`. `status` must contain all fields that
    /// `manager` owns, because server-side apply removes omitted fields. If `object` was recreated after it
    /// was read, the call fails and [names the field](CallError::names_field) `metadata.uid`.
    pub async fn apply_status<K: Object>(
        &self,
        manager: FieldManager,
        object: &K,
        status: &impl Serialize,
    ) -> Result<Guarded<K>, CallError> {
        self.apply_status_at(manager, object, None, status).await
    }

    /// Like [`Self::apply_status`], but fails with a conflict if `object` has changed since it was read.
    pub async fn swap_status<K: Object>(
        &self,
        manager: FieldManager,
        object: &K,
        status: &impl Serialize,
    ) -> Result<Guarded<K>, CallError> {
        let unread = CallError::Incomplete { call: "apply status", field: "resourceVersion" };
        let version = object.meta().resource_version.as_deref().ok_or(unread)?;
        self.apply_status_at(manager, object, Some(version), status).await
    }

    async fn apply_status_at<K: Object>(
        &self,
        manager: FieldManager,
        object: &K,
        version: Option<&str>,
        status: &impl Serialize,
    ) -> Result<Guarded<K>, CallError> {
        const CALL: &str = "apply status";
        let (namespace, name) = crate::call::namespace_and_name(CALL, object)?;
        let mut metadata = json!({"name": name, "namespace": namespace});
        if let (Some(uid), Some(fields)) = (&object.meta().uid, metadata.as_object_mut()) {
            fields.insert("uid".to_owned(), uid.clone().into());
        }
        if let Some(version) = version {
            metadata["resourceVersion"] = version.into();
        }
        let body = json!({
            "apiVersion": K::api_version(&()),
            "kind": K::kind(&()),
            "metadata": metadata,
            "status": status,
        });
        let params = PatchParams::apply(manager.as_str()).force();
        let api = self.api::<Guarded<K>>(&namespace);
        self.send(CALL, api.patch_status(&name, &params, &Patch::Apply(&body))).await
    }

    /// Removes a status field, whichever manager owns it. Fails if `object` has changed since it was read.
    pub async fn remove_status_field<K: Object>(
        &self,
        manager: FieldManager,
        object: &K,
        field: &str,
    ) -> Result<Guarded<K>, CallError> {
        const CALL: &str = "patch status";
        let (namespace, name) = crate::call::namespace_and_name(CALL, object)?;
        let body =
            json!({"metadata": {"resourceVersion": object.meta().resource_version}, "status": {field: null}});
        let (api, params) = (self.api::<Guarded<K>>(&namespace), PatchParams::apply(manager.as_str()));
        self.send(CALL, api.patch_status(&name, &params, &Patch::Merge(&body))).await
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        FieldManager,
        mock::{MockResponse, mock_calls},
    };
    use k8s_openapi::{api::core::v1::Pod, apimachinery::pkg::apis::meta::v1::ObjectMeta};
    use serde_json::json;

    #[tokio::test]
    async fn a_status_goes_to_its_subresource_with_its_owner_and_uid() {
        let (calls, log) = mock_calls(|request| MockResponse::Json(200, request.body.clone()));
        let metadata = ObjectMeta {
            name: Some("pg".into()),
            namespace: Some("shop".into()),
            uid: Some("u".into()),
            ..ObjectMeta::default()
        };
        let pod = Pod { metadata, ..Pod::default() };
        calls.apply_status(FieldManager::AGENT_STATUS, &pod, &json!({"phase": "Running"})).await.unwrap();
        let request = log.lock().unwrap().pop().unwrap();
        assert_eq!(request.path, "/api/v1/namespaces/shop/pods/pg/status");
        assert!(request.query.contains("fieldManager=matriarch.dev%2Fagent-status"), "{}", request.query);
        assert_eq!(request.body["metadata"], json!({"name": "pg", "namespace": "shop", "uid": "u"}));
    }
}
