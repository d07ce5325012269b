//! Finds the directories that a cluster has backed up to before its restores.
//!
//! Each restore begins a new directory, and the leader reports only that one. The PostgresBackups of the earlier ones
//! stay, and say where they are.

use api::backups::BackupPhase;
use api::{PostgresBackup, PostgresCluster, RepositoryStatus};
use jiff::Timestamp;
use kube::api::ListParams;
use kubernetes::{CheckedApi, Guarded};

use crate::connection::keep_readable;
use crate::rights::{CallError, Right};

/// Where a complete backup is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct BackupLocation {
    pub(super) repository: String,
    pub(super) directory: String,
    restorable_from: Timestamp,
}

pub(super) async fn list_backups(
    api: &CheckedApi<Guarded<PostgresBackup>>,
    cluster: &str,
) -> Result<Vec<PostgresBackup>, CallError> {
    let all = Right("list postgresbackups").call(api.list(&ListParams::default())).await?;
    let mut backups = keep_readable(all.items);
    backups.retain(|backup| backup.spec.cluster.name == cluster);
    Ok(backups)
}

pub(super) fn locations(backups: &[PostgresBackup]) -> impl Iterator<Item = BackupLocation> {
    backups.iter().filter_map(|backup| {
        let status = backup.status.as_ref().filter(|it| it.phase == Some(BackupPhase::Completed))?;
        Some(BackupLocation {
            repository: status.repository.clone()?,
            directory: status.cluster_uid.clone()?,
            restorable_from: status.backup.as_ref()?.restorable_from.0,
        })
    })
}

/// The last backup before `time` is in the directory that the cluster wrote to at that time.
pub(super) fn last_before(
    locations: impl Iterator<Item = BackupLocation>,
    time: Timestamp,
) -> Option<BackupLocation> {
    locations.filter(|it| it.restorable_from <= time).max_by_key(|it| it.restorable_from)
}

/// The end of the oldest backup in the present directory, whether or not a gap follows it.
pub(super) fn oldest_backup(repository: &RepositoryStatus) -> Option<Timestamp> {
    let listed = repository.backups.iter().flatten().map(|backup| &backup.restorable_from);
    listed.chain(&repository.restorable_from).map(|time| time.0).min()
}

/// Whether `time` precedes both this PostgresCluster and the backups of its directory. The members of a site find
/// its earlier directories themselves.
pub(super) fn precedes_present(cluster: &PostgresCluster, time: Timestamp) -> bool {
    let mut reports = cluster.status.iter().flat_map(|it| &it.leader.backup).flat_map(|it| &it.repositories);
    cluster.spec.site.is_none()
        && cluster.metadata.creation_timestamp.as_ref().is_some_and(|created| time < created.0)
        && !reports.any(|report| oldest_backup(report).is_some_and(|from| from <= time))
}

/// The earlier directory that has the data of `time`. `repository` is the one that the user has named.
pub(super) fn find_earlier(
    cluster: &PostgresCluster,
    backups: &[PostgresBackup],
    repository: Option<&str>,
    time: Timestamp,
) -> Option<BackupLocation> {
    let spec = cluster.spec.backup.as_ref().filter(|_| precedes_present(cluster, time))?;
    let is_usable = |it: &BackupLocation| {
        repository.is_none_or(|named| named == it.repository)
            && spec.find_written(Some(&it.repository)).is_some()
    };
    last_before(locations(backups).filter(is_usable), time).or_else(|| {
        // A restore by hand keeps no scheduled PostgresBackup. Its source may be another cluster's directory, whose
        // later commits are not this cluster's past.
        let restored = cluster.status.as_ref()?.restored.as_ref()?;
        restored.last_commit.as_ref().filter(|last| time <= last.0)?;
        Some(BackupLocation {
            repository: spec.find_written(repository)?.name.clone(),
            directory: restored.cluster_uid.clone()?,
            restorable_from: time,
        })
    })
}
