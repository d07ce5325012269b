//! The finalizer that keeps a resource with `deletionPolicy: Delete` until its role or database is dropped.

use api::{PostgresDatabase, PostgresRole, databases::Kind, names::labels};
use kubernetes::{CallError, Calls};

use super::resource::Resource;

pub(super) async fn set(calls: &Calls, resource: &Resource, wanted: bool) -> Result<(), CallError> {
    let metadata = &resource.metadata;
    let is_added = wanted && metadata.finalizers.iter().flatten().all(|there| there != labels::DROP);
    if is_added && calls.is_namespace_terminating(metadata.namespace.as_deref().unwrap_or_default()).await {
        return Ok(());
    }
    match resource.kind {
        Kind::Role => calls.set_finalizer::<PostgresRole>(metadata, labels::DROP, wanted).await,
        Kind::Database => calls.set_finalizer::<PostgresDatabase>(metadata, labels::DROP, wanted).await,
    }
}
