//! Refuses an object store whose only key the operator would have made up.
//!
//! Such a key is lost with the namespace, in the very disaster that the backups are for. The CRD cannot check
//! this, because a cluster for which an earlier release has generated a key goes on with it.

use api::{Backup, PostgresCluster, PostgresClusterSpec, Repository, names};
use kube::ResourceExt as _;

use super::refusal::SpecRefusal;
use crate::dereference::ObservedCluster;

/// An annotation on volume claims, with the name of the key's Secret.
pub const KEY_NOTE: &str = "matriarch.dev/backup-key";
/// An annotation on a key that was generated for a repository on a volume. Keys of earlier releases lack it.
pub const FOR_VOLUME: &str = "matriarch.dev/generated-for-volume";

/// What the user should write into `encryptionSecret`.
#[derive(Debug, thiserror::Error)]
pub enum KeyAdvice {
    #[error(
        "make one with `(umask 077; set -C; openssl rand -hex 32 > {secret}.txt) && kubectl create secret generic {secret} -n {namespace} \
         --from-file=passphrase={secret}.txt`, and write encryptionSecret: {secret}; keep a copy of that file outside \
         of this Kubernetes, because nobody can restore without it"
    )]
    Create { secret: String, namespace: String },
    #[error(
        "a new key would open none of the existing backups, so put your saved key into a Secret with `kubectl create \
         secret generic {secret} -n {namespace} --from-file=passphrase=FILE`, and write encryptionSecret: {secret}; \
         without a copy, see docs/backup.md#a-lost-key"
    )]
    PutBack { secret: String, namespace: String },
    #[error("{0}")]
    Save(String),
}

/// `spec` is the accepted spec, in which a site that leaves its group still has its keys.
pub(super) fn check(observed: &ObservedCluster, spec: &PostgresClusterSpec) -> Result<(), SpecRefusal> {
    let Some(repository) = spec.backup.as_ref().and_then(Backup::store_without_key) else { return Ok(()) };
    let cluster = &observed.cluster;
    let secret = names::backup_key_secret(&observed.facts.cluster);
    let namespace = cluster.namespace().unwrap_or_default();
    let advice = match observed.objects.named_secrets.get(&secret) {
        Some(key) if key.annotations().contains_key(FOR_VOLUME) => KeyAdvice::Save(advise_saving(cluster)),
        Some(_) => return Ok(()),
        None if may_have_backups(observed, repository) => KeyAdvice::PutBack { secret, namespace },
        None => KeyAdvice::Create { secret, namespace },
    };
    Err(SpecRefusal::UnnamedKey { repository: repository.name.clone(), advice })
}

/// Warns a cluster that goes on with the key that an earlier release has generated.
pub fn find_warning(observed: &ObservedCluster) -> Option<String> {
    let cluster = &observed.cluster;
    let repository = &cluster.spec.backup.as_ref()?.store_without_key()?.name;
    observed.objects.named_secrets.get(&names::backup_key_secret(&observed.facts.cluster))?;
    Some(format!(
        "the repository {repository} names no encryptionSecret, so its only key may be lost with this namespace; {}",
        advise_saving(cluster)
    ))
}

fn may_have_backups(observed: &ObservedCluster, repository: &Repository) -> bool {
    let cluster = &observed.cluster;
    let report =
        cluster.status.as_ref().and_then(|it| it.leader.backup.as_ref()?.repository(&repository.name));
    repository.read_only
        || cluster.spec.bootstrap.restore.is_some()
        || report
            .is_some_and(|it| it.backups.is_some() || it.last_backup.is_some() || it.last_segment.is_some())
        || observed.objects.claims.iter().any(|claim| claim.annotations().contains_key(KEY_NOTE))
}

fn advise_saving(cluster: &PostgresCluster) -> String {
    let (secret, namespace) =
        (names::backup_key_secret(&cluster.name_any()), cluster.namespace().unwrap_or_default());
    format!(
        "save the generated key with `kubectl get secret {secret} -n {namespace} -o jsonpath='{{.data.passphrase}}' | \
         base64 -d > {secret}.txt`, keep that file outside of this Kubernetes, and write encryptionSecret: {secret}"
    )
}
