//! Creates the Secret with the encryption key of the backups, once.
//!
//! An existing Secret must never be overwritten: with another key, the existing backups would be unreadable.

use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;

use super::{Applier, ApplyError};
use crate::{build::backup::key_secret, validate::cluster::ValidatedCluster};

pub(super) async fn ensure(applier: &Applier, cluster: &ValidatedCluster) -> Result<(), ApplyError> {
    let Some(secret) = key_secret(cluster) else { return Ok(()) };
    let name = secret.name_any();
    let there = applier.calls().get::<Secret>(&cluster.namespace, &name).await;
    let there = there.map_err(|source| ApplyError::Object { kind: "Secret".to_owned(), name, source })?;
    if there.is_none() {
        applier.apply(cluster, &secret).await?;
    }
    Ok(())
}
