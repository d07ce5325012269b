//! What `spec.backup` and `bootstrap.restore` add to the objects of a cluster; nothing to those without them.
//!
//! The Secret with the generated key is written once and belongs to nobody: whoever deletes a cluster, with whatever policy, must
//! still be able to read its backups.

use std::collections::{BTreeMap, BTreeSet};

use api::{
    Backup,
    backup_keys::PASSPHRASE,
    names::{self, paths},
};
use k8s_openapi::{
    ByteString,
    api::{
        core::v1::{Secret, VolumeMount},
        rbac::v1::{PolicyRule, Role},
    },
};

use super::{metadata, secrets::random_password};
use crate::validate::cluster::ValidatedCluster;

/// What members are told: the same with the name of the generated Secret where the user names none.
pub fn settings(cluster: &ValidatedCluster) -> Option<Backup> {
    let mut backup = cluster.spec.backup.clone()?;
    // The operator's.
    backup.restore_drill = None;
    for repository in &mut backup.repositories {
        repository.encryption_secret.get_or_insert_with(|| names::backup_key_secret(&cluster.name));
    }
    Some(backup)
}

/// The Secret with a new key; none if the user names one for each repository.
pub fn key_secret(cluster: &ValidatedCluster) -> Option<Secret> {
    let backup = cluster.spec.backup.as_ref()?;
    backup.repositories.iter().find(|repository| repository.encryption_secret.is_none())?;
    let data = BTreeMap::from([(PASSPHRASE.to_owned(), ByteString(random_password().into_bytes()))]);
    let metadata = metadata::retained(cluster, names::backup_key_secret(&cluster.name));
    let type_ = Some("Opaque".to_owned());
    Some(Secret { metadata, data: Some(data), immutable: Some(true), type_, ..Secret::default() })
}

/// Lets members read the Secrets of their repositories.
pub fn allow_secrets(role: &mut Role, cluster: &ValidatedCluster) {
    let Some(backup) = settings(cluster) else { return };
    let names: BTreeSet<String> = backup
        .repositories
        .iter()
        .flat_map(|repository| {
            let credentials = repository.store().map(|store| store.credentials_secret(&cluster.name));
            let authority = repository.store().and_then(|store| store.access()?.ca_secret.clone());
            [repository.encryption_secret.clone(), credentials, authority]
        })
        .flatten()
        .collect();
    // A rule without names would mean every name.
    if names.is_empty() {
        return;
    }
    role.rules.get_or_insert_default().push(PolicyRule {
        api_groups: Some(vec![String::new()]),
        resources: Some(vec!["secrets".to_owned()]),
        verbs: vec!["get".to_owned()],
        resource_names: Some(names.into_iter().collect()),
        ..PolicyRule::default()
    });
}

/// Options of `matriarch-agent install` for a pod with pgBackRest.
pub fn install_options(cluster: &ValidatedCluster) -> Vec<String> {
    let options = ["--pgbackrest", paths::PGBACKREST, "--nsswitch", paths::NSSWITCH];
    if cluster.spec.backup.is_some() { options.map(str::to_owned).to_vec() } else { Vec::new() }
}

/// Puts the generated `nsswitch.conf`, which is in this volume, where the C library reads it.
pub fn mounts(cluster: &ValidatedCluster, etc: &str) -> Option<VolumeMount> {
    cluster.spec.backup.as_ref()?;
    Some(VolumeMount {
        name: etc.to_owned(),
        mount_path: "/etc/nsswitch.conf".to_owned(),
        sub_path: Some("nsswitch.conf".to_owned()),
        read_only: Some(true),
        ..VolumeMount::default()
    })
}
