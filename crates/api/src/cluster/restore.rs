//! From what, and up to where, a cluster is restored.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// The data of a cluster that was backed up, in place of an empty database.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Restore {
    /// A PostgresCluster in this namespace whose backups are restored. Its spec says where they are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 40), regex(pattern = r"^[a-z][-a-z0-9]*$"))]
    pub cluster: Option<String>,

    /// Name of the repository, which must be in `spec.backup.repositories` with its `encryptionSecret`. With `cluster`, it
    /// is one of that cluster's repositories, by default the first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub repository: Option<String>,

    /// The cluster to restore: `status.backup.clusterUid` there, and the name of its directory in the repository. May be left
    /// out if the repository has only one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^[A-Za-z0-9-]+$"))]
    pub cluster_uid: Option<String>,

    /// The backup to begin with, such as `20261224-150150F`. By default the last one before the target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^[0-9]{8}-[0-9]{6}F(_[0-9]{8}-[0-9]{6}[DI])?$"))]
    pub backup: Option<String>,

    /// Where the restored database ends. By default at the end of what was archived.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<RestoreTarget>,

    /// SQL that must hold before anybody can connect, such as `select count(*) > 0 from orders`. Each statement runs in the
    /// application's database as its owner, in a read-only transaction, and must return one row whose first column is true.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 1, max = 4096)))]
    pub checks: Vec<String>,

    /// Let clients in without checking checksums, tables and indexes: to save time, or to rescue a damaged database.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_verification: bool,
}

/// A point in the history of a cluster.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("[has(self.time), has(self.lsn), has(self.xid), has(self.name), has(self.immediate) && self.immediate].filter(it, it).size() <= 1")
        .message("bootstrap.restore.target: time, lsn, xid, name and immediate exclude each other; keep one")
)]
pub struct RestoreTarget {
    /// The last moment whose commits are kept, with its time zone: `2026-12-24T15:30:00Z`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<MicroTime>,

    /// The last position of the write-ahead log that is kept, such as `0/5000060`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 17), regex(pattern = r"^[0-9A-Fa-f]{1,8}/[0-9A-Fa-f]{1,8}$"))]
    pub lsn: Option<String>,

    /// The last transaction that is kept, as `pg_current_xact_id()` numbers it. Those that committed before it are kept, too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 20), regex(pattern = r"^[0-9]+$"))]
    pub xid: Option<String>,

    /// The name that `pg_create_restore_point()` was called with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub name: Option<String>,

    /// End as soon as the backup is consistent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub immediate: bool,

    /// End just before the target, without the transaction at `time`, `lsn` or `xid` itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub exclusive: bool,

    /// The timeline to follow. By default the one on which the cluster has gone on. An earlier one leads to what a failover or a
    /// restore has left behind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub timeline: Option<u32>,
}
