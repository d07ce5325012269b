//! Deletes exactly the object that the caller has read, never a different object with the same name.

use crate::call::{CallError, Calls, ErrorClass, Object};
use kube::api::{DeleteParams, Preconditions, PropagationPolicy};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deleted {
    /// The API server removes the object once its finalizers and grace period allow it.
    Accepted,
    Missing,
    /// The object was replaced or changed since it was read. Read it again before deciding what to do.
    Changed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deletion {
    /// Whether the objects that this one owns are kept. If false, Kubernetes deletes them in the background.
    pub orphan: bool,
    /// Whether the deletion fails if the object has changed since it was read. The UID is always compared.
    pub unchanged: bool,
    /// Overrides the grace period of a pod.
    pub grace_seconds: Option<u32>,
}

impl Deletion {
    pub const UNCHANGED: Self = Self { orphan: false, unchanged: true, grace_seconds: None };
    pub const SAME: Self = Self { orphan: false, unchanged: false, grace_seconds: None };
    /// Used to replace a StatefulSet without deleting its pods, when its claim templates change (K13).
    pub const ORPHAN: Self = Self { orphan: true, unchanged: true, grace_seconds: None };
}

impl Calls {
    pub async fn delete<K: Object>(&self, object: &K, how: Deletion) -> Result<Deleted, CallError> {
        const CALL: &str = "delete";
        let (namespace, name) = crate::call::namespace_and_name(CALL, object)?;
        let uid = object.meta().uid.clone();
        let version = object.meta().resource_version.clone();
        if uid.is_none() {
            return Err(CallError::Incomplete { call: CALL, field: "metadata.uid" });
        }
        if how.unchanged && version.is_none() {
            return Err(CallError::Incomplete { call: CALL, field: "metadata.resourceVersion" });
        }
        let policy = if how.orphan { PropagationPolicy::Orphan } else { PropagationPolicy::Background };
        let params = DeleteParams {
            propagation_policy: Some(policy),
            grace_period_seconds: how.grace_seconds,
            preconditions: Some(Preconditions { uid, resource_version: version.filter(|_| how.unchanged) }),
            ..DeleteParams::default()
        };
        let api = self.api::<K>(&namespace);
        match self.send(CALL, api.delete(&name, &params)).await {
            Ok(()) => Ok(Deleted::Accepted),
            Err(error) => match error.class() {
                ErrorClass::NotFound => Ok(Deleted::Missing),
                ErrorClass::Conflict => Ok(Deleted::Changed),
                _ => Err(error),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Deleted, Deletion};
    use crate::mock::{MockResponse, mock_calls};
    use k8s_openapi::{api::core::v1::Pod, apimachinery::pkg::apis::meta::v1::ObjectMeta};

    fn pod(uid: Option<&str>) -> Pod {
        Pod {
            metadata: ObjectMeta {
                name: Some("pg-0".into()),
                namespace: Some("shop".into()),
                uid: uid.map(Into::into),
                resource_version: Some("7".into()),
                ..ObjectMeta::default()
            },
            ..Pod::default()
        }
    }

    #[tokio::test]
    async fn a_name_alone_deletes_nothing() {
        let (calls, log) = mock_calls(|_| MockResponse::status(409, "Conflict"));
        assert!(calls.delete(&pod(None), Deletion::SAME).await.is_err());
        assert!(log.lock().unwrap().is_empty());
        assert_eq!(calls.delete(&pod(Some("u")), Deletion::UNCHANGED).await.unwrap(), Deleted::Changed);
        let request = log.lock().unwrap().pop().unwrap();
        assert_eq!(request.body["preconditions"]["uid"], "u");
        assert_eq!(request.body["preconditions"]["resourceVersion"], "7");
    }
}
