//! Translates `bootstrap.restore.cluster` into the repository and the directory that members restore from,
//! and the name of a PostgresBackup into the backup's name in the repository.

use api::{
    PostgresBackup, PostgresCluster, PostgresClusterSpec, Repository, Restore,
    backups::BackupPhase,
    names::{labels, paths},
    settings::ALL_BACKUPS,
};
use k8s_openapi::api::core::v1::PodSpec;
use kube::ResourceExt as _;

use super::{cluster::ValidatedCluster, refusal::SpecRefusal};
use crate::dereference::ObservedCluster;

/// Returns a copy of the cluster. If the cluster is to be restored from another PostgresCluster (the source),
/// the copy's spec names the source's repository directly.
pub(super) fn resolve(observed: &ObservedCluster) -> Result<PostgresCluster, SpecRefusal> {
    let mut cluster = observed.cluster.clone();
    let spec = &mut cluster.spec;
    if observed.has_data() {
        keep_first_restore(spec, observed);
        return Ok(cluster);
    }
    if let Some(restore) = spec.bootstrap.restore.as_mut() {
        resolve_backup(restore, observed.objects.restore_backup.as_deref())?;
    }
    let Some((name, restore)) =
        spec.bootstrap.restore.as_mut().and_then(|it| Some((it.cluster.clone()?, it)))
    else {
        return Ok(cluster);
    };
    // A restore needs pgBackRest, and pods have pgBackRest only if `spec.backup` is set.
    let backup = spec.backup.get_or_insert_default();
    let refuse = |why| SpecRefusal::RestoreSource { name: name.clone(), why };
    let source = observed.objects.restore_source.as_ref().ok_or_else(|| refuse(MISSING))?;
    let repository = find_repository(source, restore).map_err(refuse)?;
    if restore.repository_as_of.is_some() && repository.volume.is_some() {
        return Err(refuse("backs up to a volume, which keeps no versions; remove repositoryAsOf"));
    }
    let own = &spec.bootstrap.init;
    let its = &source.spec.bootstrap.init;
    if (&own.database, &own.owner) != (&its.database, &its.owner) {
        return Err(refuse("has another bootstrap.init.database or owner; write the same here"));
    }
    if source.spec.image.is_some() && spec.image.is_none() {
        return Err(refuse(
            "has an image of its own, whose extensions and collations its data needs; write spec.image",
        ));
    }
    let status = source.status.clone().unwrap_or_default();
    restore.cluster_uid = observed.restored_directory(restore);
    if restore.cluster_uid.is_none() {
        restore.cluster_uid = Some(newest_directory(source).map_err(refuse)?);
    }
    // This name contains a slash, so it cannot collide with a repository name that a user chose.
    let own_name = restore.repository.insert(format!("{name}/{}", repository.name)).clone();
    backup.repositories.push(Repository { name: own_name, ..repository.for_reader(&name) });
    spec.version = spec.version.or(status.operator.pinned.map(|pinned| pinned.version));
    Ok(cluster)
}

/// The user of a restore in place has confirmed that the later writes are given up, also for a second attempt.
pub(super) fn ignored_backups(cluster: &PostgresCluster) -> Option<String> {
    let annotations = cluster.annotations();
    if cluster.spec.bootstrap.restore.is_some() && annotations.contains_key(labels::IN_PLACE_RESTORE) {
        return Some(ALL_BACKUPS.to_owned());
    }
    annotations.get(labels::IGNORE_BACKUPS).cloned()
}

/// A restoring member does not know its image, and takes any accepted change of collations for its own.
pub(super) fn without_stale_acceptance(
    observed: &ObservedCluster,
    mut cluster: ValidatedCluster,
) -> ValidatedCluster {
    if !observed.has_data() {
        cluster.spec.update.accept_collation_change_of.take_if(|accepted| *accepted != cluster.image);
    }
    cluster
}

fn find_repository<'a>(
    source: &'a PostgresCluster,
    restore: &Restore,
) -> Result<&'a Repository, &'static str> {
    let backup = source.spec.backup.as_ref().ok_or(NO_REPOSITORY)?;
    let name = restore.repository.as_deref();
    if source.is_standby_site() && restore.cluster_uid.is_none() {
        return backup.site_stores().find(|it| name.is_none_or(|name| it.name == name)).ok_or(NO_STORE);
    }
    backup.find_written(name).ok_or(NO_REPOSITORY)
}

/// A standby site's own last directory lacks the later writes, and may have abandoned ones. So its data is
/// restored from the active site's directory, from which the members find the earlier ones.
fn newest_directory(source: &PostgresCluster) -> Result<String, &'static str> {
    if source.is_standby_site() {
        return source.site_status().and_then(|site| site.directory.clone()).ok_or(NO_DIRECTORY);
    }
    let backup = source.status.as_ref().and_then(|status| status.leader.backup.as_ref());
    backup.map(|it| it.cluster_uid.clone()).ok_or(NO_BACKUP)
}

/// Puts the restore that made the data in place of the spec's, so that a later edit reaches no member.
fn keep_first_restore(spec: &mut PostgresClusterSpec, observed: &ObservedCluster) {
    let names_cluster = |restore: &Option<Restore>| restore.as_ref().is_some_and(|it| it.cluster.is_some());
    let had_pgbackrest = if let Some(origin) = observed.data_origin() {
        spec.bootstrap.restore = origin.bootstrap.restore;
        names_cluster(&spec.bootstrap.restore)
    } else {
        let pod = observed.objects.stateful_set.as_ref().and_then(|set| set.spec.template.spec.as_ref());
        pod.map_or_else(|| names_cluster(&spec.bootstrap.restore), installs_pgbackrest)
    };
    // Keep `spec.backup` set after the restore, because removing it would change the pod template and replace
    // all pods.
    if had_pgbackrest {
        spec.backup.get_or_insert_default();
    }
}

fn installs_pgbackrest(pod: &PodSpec) -> bool {
    let commands = pod.init_containers.iter().flatten().flat_map(|it| it.command.iter().chain(&it.args));
    commands.flatten().any(|word| word == paths::PGBACKREST)
}

fn resolve_backup(restore: &mut Restore, object: Option<&PostgresBackup>) -> Result<(), SpecRefusal> {
    let Some(name) = restore.backup_object().map(str::to_owned) else { return Ok(()) };
    let refuse = |why: &str| SpecRefusal::RestoreBackup { name: name.clone(), why: why.to_owned() };
    let object = object.ok_or_else(|| refuse(NO_OBJECT))?;
    let status = object.status.clone().unwrap_or_default();
    let stored = match (status.phase, status.backup) {
        (Some(BackupPhase::Completed), Some(stored)) => stored,
        (Some(BackupPhase::Failed), _) => return Err(refuse("has failed; name another one")),
        (Some(BackupPhase::Expired), _) => return Err(refuse("has expired; name another one")),
        _ => return Err(refuse("is not complete yet; wait for it, or name another one")),
    };
    // A backup is named after the second in which it began, so another cluster or repository may have one of
    // the same name. Without `cluster`, the repository is this cluster's own entry, under any name.
    if let Some(cluster) = &restore.cluster {
        let its = &object.spec.cluster.name;
        if its != cluster {
            return Err(refuse(&format!("is a backup of {its}; write cluster: {its}, or name another one")));
        }
        if let Some(its) = status.repository
            && *restore.repository.get_or_insert_with(|| its.clone()) != its
        {
            return Err(refuse(&format!(
                "is in the repository {its}; write repository: {its}, or name another one"
            )));
        }
    }
    restore.backup = Some(stored.name);
    Ok(())
}

const NO_OBJECT: &str = "does not exist in this namespace; correct the name, or write the backup's \
    name in the repository, such as 20261224-150150F";
const MISSING: &str = "does not exist in this namespace; correct the name, or restore from its repository";
const NO_REPOSITORY: &str = "backs up to no such repository; see its spec.backup";
const NO_BACKUP: &str = "has not reported a backup; see its condition BackupHealthy";
const NO_STORE: &str = "is the standby site, and shares no such repository with the active site; name an \
    object store of its spec.backup";
const NO_DIRECTORY: &str = "is the standby site, and has not reported where the backups are; \
    set bootstrap.restore.clusterUid to status.backup.clusterUid of the active site";

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn only_the_user_or_a_restore_in_place_ignores_backups() {
        let ignored = |annotations: Value, restore: Value| {
            let cluster = json!({
                "apiVersion": "matriarch.dev/v1alpha1", "kind": "PostgresCluster",
                "metadata": {"name": "pg", "annotations": annotations},
                "spec": {"storage": {"size": "1Gi"}, "bootstrap": {"restore": restore}},
            });
            ignored_backups(&serde_json::from_value(cluster).unwrap())
        };
        let (restore, in_place) = (json!({"repository": "main"}), json!({labels::IN_PLACE_RESTORE: "mark"}));
        assert_eq!(ignored(json!({}), restore.clone()), None);
        assert_eq!(ignored(json!({labels::IGNORE_BACKUPS: "a"}), Value::Null).as_deref(), Some("a"));
        assert_eq!(ignored(in_place.clone(), restore).as_deref(), Some(ALL_BACKUPS));
        assert_eq!(ignored(in_place, Value::Null), None, "it was to go on with its former volumes");
    }
}
