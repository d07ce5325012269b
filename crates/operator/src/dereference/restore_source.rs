//! Finds the PostgresCluster whose backups a new cluster restores, and the PostgresBackup that it starts from.

use api::{PostgresBackup, PostgresCluster, Restore};
use kubernetes::{CallError, Calls};

/// Returns the cluster that `restore` names. A restore to a time may also name it by its directory in the
/// repository: only that cluster knows whether it has commits before the time that are not archived. Any
/// restore finds a stopped cluster in that way, whose archive will not catch up by itself.
pub(super) async fn read(
    calls: &Calls,
    namespace: &str,
    restore: &Restore,
) -> Result<Option<Box<PostgresCluster>>, CallError> {
    if let Some(name) = &restore.cluster {
        return Ok(calls.get(namespace, name).await?.map(Box::new));
    }
    let has_time = restore.target.as_ref().is_some_and(|target| target.time.is_some());
    let Some(directory) = restore.cluster_uid.as_ref() else { return Ok(None) };
    let writes_there = |cluster: &PostgresCluster| {
        let backup = cluster.status.as_ref().and_then(|status| status.leader.backup.as_ref());
        backup.is_some_and(|backup| backup.cluster_uid == *directory)
            && (has_time || cluster.may_have_stopped_unarchived())
    };
    Ok(crate::unreadable::list::<PostgresCluster>(calls, namespace)
        .await?
        .into_iter()
        .find(writes_there)
        .map(Box::new))
}

impl super::ObservedCluster {
    /// The directory that `restore` names, itself or by a PostgresBackup of its `cluster`. The members find the earlier
    /// directories of a site themselves.
    pub fn restored_directory(&self, restore: &Restore) -> Option<String> {
        restore.cluster_uid.clone().or_else(|| {
            self.objects.restore_source.as_ref().filter(|source| source.spec.site.is_none())?;
            self.objects.restore_backup.as_ref()?.status.as_ref()?.cluster_uid.clone()
        })
    }
}

pub(super) async fn read_backup(
    calls: &Calls,
    namespace: &str,
    restore: &Restore,
) -> Result<Option<Box<PostgresBackup>>, CallError> {
    let Some(name) = restore.backup_object() else { return Ok(None) };
    Ok(calls.get(namespace, name).await?.map(Box::new))
}
