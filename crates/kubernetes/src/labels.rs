//! Sets pod labels, mainly `role`. The labels are informational and do not decide where Services route (K18).

use crate::{
    apply::FieldManager,
    call::{CallError, Calls, ErrorClass},
};
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

/// The label that shows a member's role. It is the only field of a pod that a member may change.
pub const ROLE_LABEL: &str = "role";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RoleLabel {
    Master,
    Replica,
}

impl RoleLabel {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Master => "master",
            Self::Replica => "replica",
        }
    }

    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "master" => Some(Self::Master),
            "replica" => Some(Self::Replica),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Labelled {
    Set,
    /// The pod no longer exists, or a new pod has taken its name.
    OtherPod,
}

/// Sets or removes the label `role` on the pod `name`, but only if that pod has the UID `uid`.
pub async fn set_role(
    calls: &Calls,
    namespace: &str,
    name: &str,
    uid: &str,
    role: Option<RoleLabel>,
) -> Result<Labelled, CallError> {
    let labels = json!({ROLE_LABEL: role.map(RoleLabel::as_str)});
    label(calls, FieldManager::AGENT, (namespace, name, uid), &labels).await
}

/// Merges `labels` into the labels of the pod `name`, if that pod has the UID `uid`. `null` removes a label.
pub(crate) async fn label(
    calls: &Calls,
    manager: FieldManager,
    (namespace, name, uid): (&str, &str, &str),
    labels: &Value,
) -> Result<Labelled, CallError> {
    let patch = json!({"metadata": {"uid": uid, "labels": labels}});
    let params = PatchParams { field_manager: Some(manager.as_str().to_owned()), ..PatchParams::default() };
    let api = calls.api::<Pod>(namespace);
    match calls.send("label pod", api.patch_metadata(name, &params, &Patch::Merge(&patch))).await {
        Ok(pod) => {
            calls.note_version(&pod);
            Ok(Labelled::Set)
        }
        Err(error) => match error.class() {
            // If the pod has a different UID, the API server answers with 409, or with a 422 that names the
            // immutable field `metadata.uid`. Any other 422 is a real error.
            ErrorClass::NotFound | ErrorClass::Conflict => Ok(Labelled::OtherPod),
            ErrorClass::Invalid if error.names_field("metadata.uid") => Ok(Labelled::OtherPod),
            _ => Err(error),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::{Labelled, RoleLabel, set_role};
    use crate::mock::{MockResponse, mock_calls};
    use serde_json::json;

    #[tokio::test]
    async fn k18_a_label_patch_includes_the_pods_uid() {
        let patched = json!({"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1",
            "metadata": {"name": "pg-0"}});
        let other_uid = json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": 422,
            "reason": "Invalid", "message": "field is immutable",
            "details": {"causes": [{"reason": "FieldValueInvalid", "message": "", "field": "metadata.uid"}]}});
        let (calls, log) = mock_calls(move |request| match request.body["metadata"]["uid"].as_str() {
            Some("new") => MockResponse::Json(200, patched.clone()),
            _ => MockResponse::Json(422, other_uid.clone()),
        });
        let old = set_role(&calls, "shop", "pg-0", "old", Some(RoleLabel::Master)).await.unwrap();
        assert_eq!(old, Labelled::OtherPod);
        assert_eq!(set_role(&calls, "shop", "pg-0", "new", None).await.unwrap(), Labelled::Set);
        let request = log.lock().unwrap().pop().unwrap();
        assert_eq!(request.body, json!({"metadata": {"uid": "new", "labels": {"role": null}}}));
    }

    #[tokio::test]
    async fn a_refusal_by_policy_is_an_error() {
        let (calls, _) = mock_calls(|_| MockResponse::status(422, "denied by policy"));
        assert!(set_role(&calls, "shop", "pg-0", "u", Some(RoleLabel::Master)).await.is_err());
    }
}
