//! Applies the objects of a backup repository that is stored on a volume.

use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::PersistentVolumeClaim};
use kube::ResourceExt as _;

use super::{applier::Applier, error::ApplyError, storage};
use crate::{
    build::{objects::can_grow_to, repository::VolumeRepository},
    validate::cluster::ValidatedCluster,
};

pub(super) async fn apply(
    applier: &Applier,
    cluster: &ValidatedCluster,
    repository: &VolumeRepository,
) -> Result<(), ApplyError> {
    let VolumeRepository { certificate, service, stateful_set, claim: (claim, size) } = repository;
    // Apply the Service first, so that the StatefulSet never exists without it. When a repository is removed
    // from the spec, the operator deletes its StatefulSet only if it finds the Service.
    applier.apply(cluster, service).await?;
    applier.apply(cluster, certificate).await?;
    let (calls, name) = (applier.calls(), stateful_set.name_any());
    let existing = tokio::try_join!(
        calls.get::<StatefulSet>(&cluster.namespace, &name),
        calls.get::<PersistentVolumeClaim>(&cluster.namespace, claim),
    );
    let (existing, claim) = existing.map_err(|source| ApplyError::object::<StatefulSet>(&name, source))?;
    storage::apply_stateful_set(applier, cluster, existing.as_ref(), stateful_set).await?;
    match claim.filter(|claim| can_grow_to(claim, *size)) {
        Some(claim) => storage::grow_claim(calls, &claim, *size).await,
        None => Ok(()),
    }
}
