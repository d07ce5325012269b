//! Deletes exactly the object that was read, never another one of the same name.

use crate::call::{CallError, Calls, ErrorClass, Object};
use kube::api::{DeleteParams, Preconditions, PropagationPolicy};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deleted {
    /// The API server removes the object once its finalizers and grace period allow it.
    Accepted,
    Missing,
    /// There is another object of that name, or it has changed since it was read. Read it again before you decide.
    Changed,
}

/// What happens to the objects that the deleted one owns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dependents {
    /// They are deleted after it.
    Background,
    /// They are deleted before it.
    Foreground,
    /// They stay (for a StatefulSet whose claim templates change, K13).
    Orphan,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deletion {
    pub dependents: Dependents,
    /// Whether the deletion fails if the object has changed since it was read. The UID is compared in any case.
    pub unchanged: bool,
    /// Replaces the grace period of a pod.
    pub grace_seconds: Option<u32>,
}

impl Deletion {
    /// Deletes this version of this object, and its dependents after it.
    pub const UNCHANGED: Self =
        Self { dependents: Dependents::Background, unchanged: true, grace_seconds: None };
    /// Deletes this object in any version, and its dependents after it.
    pub const SAME: Self = Self { dependents: Dependents::Background, unchanged: false, grace_seconds: None };
    /// Deletes this version of this object and leaves its dependents.
    pub const ORPHAN: Self = Self { dependents: Dependents::Orphan, unchanged: true, grace_seconds: None };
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
        let params = DeleteParams {
            propagation_policy: Some(match how.dependents {
                Dependents::Background => PropagationPolicy::Background,
                Dependents::Foreground => PropagationPolicy::Foreground,
                Dependents::Orphan => PropagationPolicy::Orphan,
            }),
            grace_period_seconds: how.grace_seconds,
            preconditions: Some(Preconditions { uid, resource_version: version.filter(|_| how.unchanged) }),
            ..DeleteParams::default()
        };
        let api = self.api::<K>(&namespace);
        match self.run(CALL, api.delete(&name, &params)).await {
            Ok(_) => Ok(Deleted::Accepted),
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
    use crate::{
        Calls,
        mock::{Answer, api_server},
    };
    use k8s_openapi::{api::core::v1::Pod, apimachinery::pkg::apis::meta::v1::ObjectMeta};
    use std::time::Duration;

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
        let (client, log) = api_server(|_| Answer::status(409, "Conflict"));
        let calls = Calls::new(client, Duration::from_secs(1));
        assert!(calls.delete(&pod(None), Deletion::SAME).await.is_err());
        assert!(log.lock().unwrap().is_empty());
        assert_eq!(calls.delete(&pod(Some("u")), Deletion::UNCHANGED).await.unwrap(), Deleted::Changed);
        let asked = log.lock().unwrap().pop().unwrap();
        assert_eq!(asked.body["preconditions"]["uid"], "u");
        assert_eq!(asked.body["preconditions"]["resourceVersion"], "7");
    }
}
