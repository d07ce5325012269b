//! `PostgresBackup`: one backup of a cluster, made by schedule or on demand.
//!
//! A PostgresBackup without `spec.existing` requests a backup. The operator passes a [`BackupRequest`] to the
//! leader's agent, which makes the backup and reports it in the status of the PostgresCluster. The agent also
//! reports backups that were not requested, such as scheduled ones. For each of those, the operator creates a
//! PostgresBackup with `spec.existing`.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

use crate::{BackupType, Duration};

/// A backup. Create an object without `existing` to request a new one.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "matriarch.dev",
    version = "v1alpha1",
    kind = "PostgresBackup",
    plural = "postgresbackups",
    shortname = "pgbackup",
    category = "matriarch",
    namespaced,
    status = "PostgresBackupStatus",
    derive = "PartialEq",
    doc = "A backup of a PostgresCluster. Deleting this object deletes no backup.",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.cluster.name"),
    printcolumn(name = "Repository", type_ = "string", json_path = ".status.repository"),
    printcolumn(name = "Type", type_ = "string", json_path = ".status.backup.type"),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(name = "Percent", type_ = "integer", json_path = ".status.percent", description = "How much is copied", priority = 1),
    printcolumn(name = "Size", type_ = "integer", json_path = ".status.backup.size", description = "Bytes of the database"),
    printcolumn(name = "Duration", type_ = "string", json_path = ".status.backup.duration"),
    printcolumn(
        name = "Restorable From",
        type_ = "string",
        json_path = ".status.backup.restorableFrom",
        description = "The earliest time that can be restored from it"
    ),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.message", priority = 1),
    validation = Rule::new("self.metadata.name.size() <= 63").message("metadata.name: must have at most 63 characters")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self == oldSelf").message("spec: cannot be changed; create another PostgresBackup"))]
pub struct PostgresBackupSpec {
    /// The cluster, in the namespace of this object.
    pub cluster: BackedUpCluster,

    /// The type of backup. If the repository has no full backup yet, a full one is made instead.
    #[serde(rename = "type", default = "incremental")]
    pub kind: BackupType,

    /// Name of the repository. Defaults to the first repository that the cluster writes to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub repository: Option<String>,

    /// Name of the backup in the repository, if this object represents an existing one. Set by the operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub existing: Option<String>,
}

/// A reference to a PostgresCluster.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackedUpCluster {
    /// Name of the PostgresCluster.
    #[schemars(length(min = 1, max = 40))]
    pub name: String,
}

/// The observed state of a backup.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PostgresBackupStatus {
    /// The `metadata.generation` that the operator last acted on, or -1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The state in one word.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<BackupPhase>,
    /// The repository that holds the backup. Set once the backup is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub repository: Option<String>,
    /// The directory in the repository that holds the backup. A restore, a major upgrade and a site's takeover
    /// each begin another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub cluster_uid: Option<String>,
    /// Explains why the backup is waiting, or why it was not made and how to fix that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub message: Option<String>,
    /// Progress of the backup in percent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 100))]
    pub percent: Option<i32>,
    /// Details of the backup. Set once the backup is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<StoredBackup>,
    /// The phase as the conditions `Ready` and `Stalled`, for Helm and Flux. An expired backup has neither.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

/// The state of a backup in one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub enum BackupPhase {
    /// The backup has not started.
    Pending,
    /// The backup is in progress.
    Running,
    /// The backup can be restored.
    Completed,
    /// The backup failed and is not retried.
    Failed,
    /// The repository's retention policy has removed the backup.
    Expired,
}

impl BackupPhase {
    /// Whether the request needs no further work.
    pub const fn is_final(self) -> bool {
        matches!(self, Self::Completed | Self::Failed | Self::Expired)
    }
}

/// A backup in a repository.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StoredBackup {
    /// Name of the backup in the repository.
    #[schemars(length(max = 63))]
    pub name: String,
    /// The type of backup.
    #[serde(rename = "type")]
    pub kind: BackupType,
    /// When the backup started.
    pub started_at: Time,
    /// How long the backup took.
    pub duration: Duration,
    /// The earliest time that can be restored from this backup: the first full second after the backup ended.
    pub restorable_from: Time,
    /// Size of the database in bytes.
    pub size: i64,
    /// Bytes that the backup added to the repository.
    pub stored_size: i64,
    /// The first segment of the write-ahead log that a restore needs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 24))]
    pub first_segment: Option<String>,
    /// The last segment of the write-ahead log that a restore needs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 24))]
    pub last_segment: Option<String>,
    /// Whether pages of the database had wrong checksums.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub damaged: bool,
    /// Whether the backup ends in WAL that a failover has abandoned. Restoring it needs `target.timeline`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub abandoned: bool,
    /// The standby that the files were copied from. Absent if they were copied from the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub standby: Option<String>,
    /// UID of the PostgresBackup that requested the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub request: Option<String>,
}

impl StoredBackup {
    /// Returns the damaged backups, except those that build on a damaged backup: pgBackRest marks such a
    /// backup as damaged even if it found no damaged page itself. `backups` must be sorted oldest first.
    pub fn sources_of_damage(backups: &[Self]) -> impl Iterator<Item = &Self> {
        let mut follows_damage = false;
        backups.iter().filter(move |backup| {
            let inherits =
                std::mem::replace(&mut follows_damage, backup.damaged) && backup.kind != BackupType::Full;
            backup.damaged && !inherits
        })
    }
}

/// A backup that is in progress.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RunningBackup {
    /// The type of backup.
    #[serde(rename = "type")]
    pub kind: BackupType,
    /// Progress of the backup in percent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 100))]
    pub percent: Option<i32>,
    /// UID of the PostgresBackup that requested the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub request: Option<String>,
}

/// A requested backup that failed.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FailedBackup {
    /// UID of the PostgresBackup.
    #[schemars(length(max = 64))]
    pub request: String,
    /// Why the backup failed, and what to do.
    #[schemars(length(max = 1024))]
    pub error: String,
}

/// The request for a backup, as the operator passes it to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupRequest {
    /// UID of the PostgresBackup. The UID is stored with the backup, so that a later leader does not make the
    /// same backup again.
    pub uid: String,
    /// Name of the repository.
    pub repository: String,
    /// The type of backup.
    #[serde(rename = "type")]
    pub kind: BackupType,
}

fn incremental() -> BackupType {
    BackupType::Incremental
}
