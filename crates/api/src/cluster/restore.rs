//! `spec.bootstrap.restore`: the backups that a new cluster is restored from, and the recovery target.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use super::RestoreProof;

/// Starts the cluster from the backups of another cluster instead of an empty database.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.optional) || !self.optional || !(has(self.target) || has(self.backup) || has(self.clusterUid) || has(self.cluster))")
        .message("bootstrap.restore.optional: restores the newest data of this cluster, so it excludes target, backup, clusterUid and cluster; remove them, or remove optional"),
    validation = Rule::new("!has(self.optional) || !self.optional || !has(self.repositoryAsOf)")
        .message("bootstrap.restore.optional: restores the newest data of this cluster, so it excludes repositoryAsOf; remove one of them")
)]
pub struct Restore {
    /// Restores the newest backups that a cluster of this name and namespace has made in `repository`. If the
    /// store answers that there are none, creates an empty database as `init` says. So one manifest serves both
    /// the first day and a recovery. In case of doubt the cluster waits, and the condition `Ready` says why.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub optional: bool,

    /// The PostgresCluster in this namespace whose backups are restored. The repositories are taken from that
    /// cluster's spec.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 40), regex(pattern = r"^[a-z][-a-z0-9]*$"))]
    pub cluster: Option<String>,

    /// Name of the repository. With `cluster`, it is one of that cluster's repositories, by default the
    /// first. Without `cluster`, `spec.backup.repositories` must list it with its `encryptionSecret`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub repository: Option<String>,

    /// The `status.backup.clusterUid` of the cluster to restore. This UID is also the name of that cluster's
    /// directory in the repository. Optional if the repository holds only one cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^[A-Za-z0-9-]+$"))]
    pub cluster_uid: Option<String>,

    /// Reads the repository as it was at this time, such as `2026-12-24T15:30:00Z`, so that backups which were
    /// deleted later can be restored. Needs a bucket that keeps versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "crate::schema::repository_time")]
    pub repository_as_of: Option<MicroTime>,

    /// The backup to start from: the name of a PostgresBackup in this namespace, or a name in the repository
    /// such as `20261224-150150F`. Defaults to the last backup before the target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    #[x_kube(validation = Rule::new("self.matches('^([0-9]{8}-[0-9]{6}F(_[0-9]{8}-[0-9]{6}[DI])?|[a-z0-9]([-.a-z0-9]*[a-z0-9])?)$')")
        .message("bootstrap.restore.backup: write the name of a PostgresBackup, or its status.backup.name, such as 20261224-150150F"))]
    pub backup: Option<String>,

    /// Where recovery stops. Defaults to the end of the WAL archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<RestoreTarget>,

    /// Queries that must succeed before clients can connect, such as `select count(*) > 0 from orders`. Each
    /// query must return one row whose first column is true. The queries run in the application's database,
    /// as the database owner, in a read-only transaction.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 1, max = 4096)))]
    pub checks: Vec<String>,

    /// Skips the verification of checksums, tables and indexes, to save time or to rescue a damaged database.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_verification: bool,

    /// The `status.restored.proof` of an earlier restore with the same source and target. This one then takes the same
    /// backup to the same position, and does not verify it again. Any other proof is ignored. `restore --in-place` sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rehearsal: Option<Box<RestoreProof>>,

    /// Accepts restored data that lacks the database or the owner of `bootstrap.init`, because they were
    /// dropped on purpose in the original. The application's Secret does not work then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_missing_database: bool,

    /// How many processes copy the backup. Defaults to all processors, at most eight, and one for each 128Mi of a
    /// memory limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 32))]
    pub processes: Option<u16>,
}

impl Restore {
    /// The PostgresBackup that `backup` names. A name in the repository has the capital `F`, which the name
    /// of a Kubernetes object cannot have.
    pub fn backup_object(&self) -> Option<&str> {
        self.backup.as_deref().filter(|name| !name.contains('F'))
    }
}

/// A point in the history of a cluster.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("[has(self.time), has(self.lsn), has(self.xid), has(self.name), has(self.immediate) && self.immediate].filter(it, it).size() <= 1")
        .message("bootstrap.restore.target: time, lsn, xid, name and immediate exclude each other; keep one")
)]
pub struct RestoreTarget {
    /// Keeps the commits up to this time. Must include a time zone, as in `2026-12-24T15:30:00Z` or, as psql
    /// prints it, `2026-12-24 16:30:00.123456+01`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "crate::schema::target_time")]
    pub time: Option<MicroTime>,

    /// The last position of the write-ahead log that is kept, such as `0/5000060`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 17), regex(pattern = r"^[0-9A-Fa-f]{1,8}/[0-9A-Fa-f]{1,8}$"))]
    pub lsn: Option<String>,

    /// The last transaction that is kept, as returned by `pg_current_xact_id()`. Transactions that committed
    /// before it are kept, too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 20), regex(pattern = r"^[0-9]+$"))]
    pub xid: Option<String>,

    /// The name that `pg_create_restore_point()` was called with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub name: Option<String>,

    /// Stops recovery as soon as the restored data is consistent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub immediate: bool,

    /// Stops recovery just before the target, so that the transaction at `time`, `lsn` or `xid` is not kept.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub exclusive: bool,

    /// The timeline to follow. Defaults to the timeline on which the source cluster continued. Choose an
    /// earlier timeline to recover transactions that were left behind by a failover or a restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub timeline: Option<u32>,
}
