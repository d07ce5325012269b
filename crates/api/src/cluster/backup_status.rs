//! The leader's report on the WAL archive and the backups.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use crate::backups::{FailedBackup, RunningBackup, StoredBackup};

/// The state of the WAL archive and of the backups.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupStatus {
    /// Name of this cluster's directory in each repository. To restore from that directory, write this value
    /// in `bootstrap.restore.clusterUid`.
    #[schemars(length(max = 63))]
    pub cluster_uid: String,
    /// The repositories that the cluster writes to.
    #[serde(default)]
    #[schemars(length(max = 4))]
    pub repositories: Vec<RepositoryStatus>,
}

impl BackupStatus {
    /// The report on the repository of this name.
    pub fn repository(&self, name: &str) -> Option<&RepositoryStatus> {
        self.repositories.iter().find(|repository| repository.name == name)
    }
}

/// The state of the WAL archive and of the backups in one repository.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RepositoryStatus {
    /// Name of the repository in `spec.backup.repositories`.
    #[schemars(length(max = 63))]
    pub name: String,
    /// WAL that was written after the last backup and is missing from the archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gap: Option<ArchiveGap>,
    /// True while the repository accepts WAL, but finished WAL waits for minutes until it is archived.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub behind: bool,
    /// The last backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_backup: Option<LastBackup>,
    /// Why archiving or backups are failing, and what to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub problem: Option<String>,
    /// The earliest time from which every moment can be restored: the end of a backup after the last gap.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restorable_from: Option<Time>,
    /// The latest time that can be restored. It advances every five minutes, but only if clients write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restorable_until: Option<Time>,
    /// The last archived segment of the write-ahead log. Updated at the same time as `restorableUntil`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 24))]
    pub last_segment: Option<String>,
    /// The repository's newest 200 backups, oldest first. Absent until the leader has read the repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 256))]
    pub backups: Option<Vec<StoredBackup>>,
    /// The backup that is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running: Option<RunningBackup>,
    /// Failed backups that were requested by a PostgresBackup.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    pub failed: Vec<FailedBackup>,
}

impl RepositoryStatus {
    /// The maximum number of entries that the leader reports in `backups`.
    pub const MOST: usize = 200;
    /// The maximum length of `failed` that the schema allows.
    pub const MOST_FAILED: usize = 32;
}

/// The most recent backup in a repository.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LastBackup {
    /// Name of the backup in the repository.
    #[schemars(length(max = 63))]
    pub name: String,
    /// When the backup ended.
    pub finished_at: Time,
    /// Size of the database in bytes.
    pub size: i64,
    /// Version of pgBackRest.
    #[schemars(length(max = 63))]
    pub engine_version: String,
}

/// WAL that is missing from an archive. No point after the gap can be restored until a new backup completes.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ArchiveGap {
    /// File name of the last segment that is missing.
    #[schemars(length(max = 24))]
    pub last_segment: String,
    /// Why the segment is missing.
    pub cause: GapCause,
}

/// Why an archive lacks a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub enum GapCause {
    /// The leader dropped the segment, because unarchived WAL took up too much of the volume.
    Dropped,
    /// The archive lacks the segment, and the leader no longer had it.
    Unavailable,
    /// The archive has a different file of the same name.
    Differs,
}
