//! `PostgresBackup`: one backup of a cluster, made by schedule or on demand.
//!
//! An object without `spec.existing` asks for a backup: `operator` passes it on as a [`BackupRequest`], the leading agent makes it
//! and reports it in the status of the PostgresCluster. For every other backup there, the operator makes an object that shows it.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

use crate::{BackupType, Duration};

/// A backup. Whoever creates an object without `existing` asks for a new one.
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

    /// How much is copied. A full backup is made in place of the others while there is none.
    #[serde(rename = "type", default = "incremental")]
    pub kind: BackupType,

    /// Name of the repository. By default the first one that the cluster writes to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub repository: Option<String>,

    /// Name of a backup that is in the repository already, which this object shows. The operator makes such objects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub existing: Option<String>,
}

/// A PostgresCluster.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackedUpCluster {
    /// Its name.
    #[schemars(length(min = 1, max = 40))]
    pub name: String,
}

/// What has become of a backup.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PostgresBackupStatus {
    /// The state in one word.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<BackupPhase>,
    /// The repository that holds the backup, once it is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub repository: Option<String>,
    /// Says what it waits for, or why there is no backup and what to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub message: Option<String>,
    /// How much is copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 100))]
    pub percent: Option<i32>,
    /// The backup, once it is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<StoredBackup>,
}

/// The state of a backup in one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub enum BackupPhase {
    /// It has not begun.
    Pending,
    /// It is being made.
    Running,
    /// It can be restored.
    Completed,
    /// There is none, and nobody tries again.
    Failed,
    /// The retention of the repository has removed it.
    Expired,
}

impl BackupPhase {
    /// Whether nothing is left to do for a request.
    pub const fn is_final(self) -> bool {
        matches!(self, Self::Completed | Self::Failed | Self::Expired)
    }
}

/// A backup in a repository.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StoredBackup {
    /// Its name in the repository.
    #[schemars(length(max = 63))]
    pub name: String,
    /// How much it copied.
    #[serde(rename = "type")]
    pub kind: BackupType,
    /// When it began.
    pub started_at: Time,
    /// How long it took.
    pub duration: Duration,
    /// The earliest time that can be restored from it: the second after its end.
    pub restorable_from: Time,
    /// Bytes of the database.
    pub size: i64,
    /// Bytes that it added to the repository.
    pub stored_size: i64,
    /// The first segment of the write-ahead log that a restore needs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 24))]
    pub first_segment: Option<String>,
    /// The last segment without which it cannot be restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 24))]
    pub last_segment: Option<String>,
    /// Whether pages of the database had wrong checksums.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub damaged: bool,
    /// The standby whose files were read; absent if they were the leader's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub standby: Option<String>,
    /// UID of the PostgresBackup that asked for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub request: Option<String>,
}

impl StoredBackup {
    /// Returns the backups that found damaged pages on the member that they read. A backup that builds on a damaged one
    /// is left out, because pgBackRest marks it as damaged even if its member is intact. `backups` must be oldest first.
    pub fn sources_of_damage(backups: &[Self]) -> impl Iterator<Item = &Self> {
        let mut follows_damage = false;
        backups.iter().filter(move |backup| {
            let inherits =
                std::mem::replace(&mut follows_damage, backup.damaged) && backup.kind != BackupType::Full;
            backup.damaged && !inherits
        })
    }
}

/// A backup that is being made.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RunningBackup {
    /// How much it copies.
    #[serde(rename = "type")]
    pub kind: BackupType,
    /// How much is copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 100))]
    pub percent: Option<i32>,
    /// UID of the PostgresBackup that asked for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub request: Option<String>,
}

/// A backup that somebody asked for and that was not made.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FailedBackup {
    /// UID of the PostgresBackup.
    #[schemars(length(max = 64))]
    pub request: String,
    /// Why, and what to do.
    #[schemars(length(max = 1024))]
    pub error: String,
}

/// What the leader is told of a PostgresBackup that asks for a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupRequest {
    /// UID of the PostgresBackup, which the backup keeps: so every later leader knows that it was made.
    pub uid: String,
    /// Name of the repository.
    pub repository: String,
    /// How much is copied.
    #[serde(rename = "type")]
    pub kind: BackupType,
}

fn incremental() -> BackupType {
    BackupType::Incremental
}
