//! Writes the status of a PostgresRole or PostgresDatabase.

use api::{
    PostgresDatabase, PostgresRole,
    databases::{Kind, ObjectStatus},
};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::core::{PartialObjectMeta, PartialObjectMetaExt as _};
use kubernetes::{CallError, Calls, ErrorClass, FieldManager, Object};

use super::{
    conditions::{self, ResourceOutcome},
    resource::Resource,
};

/// Returns whether the status has changed.
pub(super) async fn write_status(
    calls: &Calls,
    cluster: &str,
    resource: &Resource,
    secret: Option<String>,
    outcome: &ResourceOutcome<'_>,
) -> Result<bool, CallError> {
    async fn apply<K>(calls: &Calls, resource: &Resource, status: &ObjectStatus) -> Result<(), CallError>
    where
        K: kube::Resource<DynamicType = (), Scope = kube::core::NamespaceResourceScope>,
        PartialObjectMeta<K>: Object,
    {
        let object: PartialObjectMeta<K> = ObjectMeta {
            name: resource.metadata.name.clone(),
            namespace: resource.metadata.namespace.clone(),
            uid: resource.metadata.uid.clone(),
            ..Default::default()
        }
        .into_request_partial();
        calls.apply_status(FieldManager::OPERATOR_STATUS, &object, status).await.map(drop)
    }
    let status = &conditions::status(resource, cluster, secret, outcome, Timestamp::now());
    if resource.status == *status {
        return Ok(false);
    }
    let written = match resource.kind {
        Kind::Role => apply::<PostgresRole>(calls, resource, status).await,
        Kind::Database => apply::<PostgresDatabase>(calls, resource, status).await,
    };
    match written {
        // The resource was deleted meanwhile.
        Err(error) if error.class() == ErrorClass::NotFound => Ok(true),
        written => written.map(|()| true),
    }
}
