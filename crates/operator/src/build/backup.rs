//! Builds the parts of a cluster's objects that only `spec.backup` and `bootstrap.restore` need.
//!
//! The Secret with the generated encryption key is written once and has no owner reference. It must outlive
//! the cluster under any deletion policy, because the backups cannot be read without the key.

use std::collections::BTreeSet;

use api::{
    Backup,
    backup_keys::PASSPHRASE,
    names::{self, paths},
};
use k8s_openapi::api::{core::v1::Secret, rbac::v1::Role};

use super::{
    metadata, rbac,
    secrets::{bytes, random_password},
};
use crate::validate::{backup_key::FOR_VOLUME, cluster::ValidatedCluster};

/// Returns `spec.backup` for the members' settings. If a repository has no `encryptionSecret`, that field is
/// set to the name of the Secret from [`key_secret`].
pub fn settings(cluster: &ValidatedCluster) -> Option<Backup> {
    let mut backup = cluster.spec.backup.clone()?;
    // The operator runs the restore drills, so members do not need this field.
    backup.restore_drill = None;
    for repository in &mut backup.repositories {
        repository.encryption_secret.get_or_insert_with(|| names::backup_key_secret(&cluster.name));
    }
    Some(backup)
}

/// Builds a Secret with a new encryption key, if a repository on a volume names none.
///
/// A Secret that an object store names is the user's to create, even if it has the same name.
pub fn key_secret(cluster: &ValidatedCluster) -> Option<Secret> {
    let backup = cluster.spec.backup.as_ref()?;
    let name = names::backup_key_secret(&cluster.name);
    let users = backup.repositories.iter();
    let mut users = users.filter(|it| it.encryption_secret.as_ref().is_none_or(|named| *named == name));
    if users.clone().any(|it| it.volume.is_none()) || users.all(|it| it.encryption_secret.is_some()) {
        return None;
    }
    let data = bytes([(PASSPHRASE, random_password())]);
    let mut metadata = metadata::retained(cluster, name);
    metadata.annotations.get_or_insert_default().insert(FOR_VOLUME.to_owned(), "true".to_owned());
    let type_ = Some("Opaque".to_owned());
    Some(Secret { metadata, data: Some(data), immutable: Some(true), type_, ..Secret::default() })
}

pub fn allow_secrets(role: &mut Role, cluster: &ValidatedCluster) {
    let Some(backup) = settings(cluster) else { return };
    let names: BTreeSet<String> = backup
        .repositories
        .iter()
        .flat_map(|repository| {
            let credentials = repository.store().and_then(|store| store.credentials_secret(&cluster.name));
            let authority = repository.store().and_then(|store| store.access()?.ca_secret.clone());
            [repository.encryption_secret.clone(), credentials, authority]
        })
        .flatten()
        .collect();
    rbac::allow_get(role, "secrets", names);
}

/// What makes EKS add a token and environment variables to a pod, which it does only when the pod is created.
/// `None` if there is nothing of that kind.
pub(super) fn identity_inputs(cluster: &ValidatedCluster) -> Option<serde_json::Value> {
    let annotations = cluster.spec.service_account.iter().flat_map(|account| &account.annotations);
    let annotations: Vec<_> = annotations.filter(|(key, _)| key.starts_with("eks.amazonaws.com/")).collect();
    // The repository of `bootstrap.restore.cluster` has a slash in its name. It leaves the spec when the
    // restore has ended, which must not replace the pods.
    let repositories = cluster.spec.backup.iter().flat_map(|backup| &backup.repositories);
    let own = repositories.filter(|repository| !repository.name.contains('/'));
    let identities: BTreeSet<_> = own.filter_map(|repository| repository.s3.as_ref()?.identity).collect();
    (!annotations.is_empty() || !identities.is_empty()).then(|| serde_json::json!([annotations, identities]))
}

/// The options that make `matriarch-agent install` add pgBackRest to the pod. Empty without `spec.backup`.
pub fn install_options(cluster: &ValidatedCluster) -> Vec<String> {
    let options = ["--pgbackrest", paths::PGBACKREST, "--nsswitch", paths::NSSWITCH];
    if cluster.spec.backup.is_some() { options.map(str::to_owned).to_vec() } else { Vec::new() }
}
