//! Typed server-side apply, for fields that have a single writer.
//!
//! Apply only objects that were *built* locally. Applying an object that was read from the API server would
//! take ownership of its defaults, status and managedFields too. A field that is left at `None` is not owned.

use crate::call::{CallError, Calls, Object, namespace_and_name};
use kube::api::{Patch, PatchParams, PostParams};

/// The name under which a writer owns fields. A writer uses the same name for all kinds of objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FieldManager(&'static str);

impl FieldManager {
    pub const OPERATOR: Self = Self("matriarch.dev/operator");
    pub const OPERATOR_STATUS: Self = Self("matriarch.dev/operator-status");
    /// Used by the leader's agent for the status fields that it owns (K19).
    pub const AGENT_STATUS: Self = Self("matriarch.dev/agent-status");
    /// Used by the operator for the status of restore drills (scheduled test restores). The operator writes
    /// these fields separately from its other status fields.
    pub const DRILL_STATUS: Self = Self("matriarch.dev/drill-status");
    /// Used by agents for `status.restored`, the point up to which a new cluster was restored from backup.
    pub const RESTORE_STATUS: Self = Self("matriarch.dev/restore-status");
    /// Used by agents for `status.lastStop`.
    pub const STOP_STATUS: Self = Self("matriarch.dev/stop-status");
    /// Used by agents for `status.import`.
    pub const IMPORT_STATUS: Self = Self("matriarch.dev/import-status");
    /// Used by agents for `status.lastRefusedImage`.
    pub const IMAGE_STATUS: Self = Self("matriarch.dev/image-status");
    /// Used by agents for `status.site`.
    pub const SITE_STATUS: Self = Self("matriarch.dev/site-status");
    /// Used by agents for the record, EndpointSlices and labels, which they write without server-side apply.
    pub const AGENT: Self = Self("matriarch.dev/agent");
    /// Used by the candidates of a Lease-based leader election ([`crate::leader_election`]).
    pub const ELECTION: Self = Self("matriarch.dev/election");

    pub const fn as_str(self) -> &'static str {
        self.0
    }

    pub(crate) fn post_params(self) -> PostParams {
        PostParams { field_manager: Some(self.0.to_owned()), ..PostParams::default() }
    }
}

impl Calls {
    /// Applies `object` with `force`, which takes over its fields from other managers.
    pub async fn apply<K: Object>(&self, manager: FieldManager, object: &K) -> Result<K, CallError> {
        self.apply_with("apply", &PatchParams::apply(manager.0).force(), object).await
    }

    /// Like [`Calls::apply`], but only runs admission and validation. Unknown fields are an error (K22).
    pub async fn apply_dry_run<K: Object>(&self, manager: FieldManager, object: &K) -> Result<K, CallError> {
        let params = PatchParams::apply(manager.0).force().dry_run().validation_strict();
        self.apply_with("dry-run apply", &params, object).await
    }

    /// Runs admission and validation for creating `object`, and writes nothing.
    pub async fn create_dry_run<K: Object>(&self, manager: FieldManager, object: &K) -> Result<K, CallError> {
        const CALL: &str = "dry-run create";
        let (namespace, _) = namespace_and_name(CALL, object)?;
        let params = PostParams { dry_run: true, ..manager.post_params() };
        self.send(CALL, self.api::<K>(&namespace).create(&params, object)).await
    }

    async fn apply_with<K: Object>(
        &self,
        call: &'static str,
        params: &PatchParams,
        object: &K,
    ) -> Result<K, CallError> {
        let (namespace, name) = namespace_and_name(call, object)?;
        if object.meta().managed_fields.is_some() {
            return Err(CallError::Incomplete { call, field: "origin in a builder: it came from the API" });
        }
        let api = self.api::<K>(&namespace);
        self.send(call, api.patch(&name, params, &Patch::Apply(object))).await
    }
}

#[cfg(test)]
mod tests {
    use super::FieldManager;
    use crate::mock::{MockResponse, mock_calls};
    use k8s_openapi::{api::core::v1::Secret, apimachinery::pkg::apis::meta::v1::ObjectMeta};

    #[tokio::test]
    async fn apply_names_its_writer_and_kind() {
        let (calls, log) = mock_calls(|request| MockResponse::Json(200, request.body.clone()));
        let metadata =
            ObjectMeta { name: Some("pg".into()), namespace: Some("shop".into()), ..ObjectMeta::default() };
        let mut secret = Secret { metadata, ..Secret::default() };
        calls.apply(FieldManager::OPERATOR, &secret).await.unwrap();
        let request = log.lock().unwrap().pop().unwrap();
        assert_eq!(request.method, "PATCH");
        assert_eq!(request.path, "/api/v1/namespaces/shop/secrets/pg");
        assert!(request.query.contains("fieldManager=matriarch.dev%2Foperator"), "{}", request.query);
        assert_eq!(request.body["kind"], "Secret");

        secret.metadata.managed_fields = Some(vec![]);
        assert!(calls.apply(FieldManager::OPERATOR, &secret).await.is_err());
        assert!(log.lock().unwrap().is_empty(), "an object that was read from the API server is not applied");
    }
}
