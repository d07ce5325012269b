//! What the members of a restored cluster and of its original report about a restore.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Where a restore ended.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Restored {
    /// The position in the write-ahead log, such as `16/B374D848`.
    #[schemars(length(max = 17))]
    pub lsn: String,
    /// When the last restored transaction committed. Absent if no commit after the backup was replayed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_commit: Option<Time>,
    /// Why the restore ended at this position.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<RestoreEnd>,
    /// If `end` is `BeforeTarget`: by how many seconds the data ends before the target time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seconds_before_target: Option<i64>,
    /// Databases that accept no connections, because `DROP DATABASE` had begun at this position. At most ten.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 10), inner(length(max = 63)))]
    pub unusable_databases: Vec<String>,
    /// The directory in the repository that was restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub cluster_uid: Option<String>,
    /// A directory in which the database went on after `clusterUid`. The data lacks its writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub later_cluster_uid: Option<String>,
    /// The WAL segment at which the restore ended, if the archive lacks it although it has a few later ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 24))]
    pub missing_segment: Option<String>,
    /// Timelines with archived WAL that a failover abandoned. They may have commits from before the target time,
    /// which the data lacks. At most ten.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 10))]
    pub abandoned_timelines: Vec<i64>,
    /// A timeline on which the original went on, and of which no WAL is archived. The data has WAL that the
    /// original abandoned for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub later_timeline: Option<i64>,
    /// Name of the original, if it has not told where its WAL ends. It may have more than its archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub unconfirmed_by: Option<String>,
    /// Another repository of the spec that may have later writes than the data: it did not answer, or its archive
    /// reaches further.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub doubtful_repository: Option<String>,
    /// The IDs of the jobs of `pg_cron` that were deactivated, because the original runs them. At most 100.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 100))]
    pub deactivated_cron_jobs: Vec<i64>,
    /// The collations that had another version in the image than in the restored data, and their indexes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub collation_change: Option<String>,
    /// The modules that functions in the restored data need, and that did not load in the image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub missing_modules: Option<String>,
    /// Set if the restore has reached its target without a doubt, and has itself verified the data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proof: Option<Box<RestoreProof>>,
    /// Whether the data was not verified again, because it is that of `bootstrap.restore.rehearsal`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub verified_in_rehearsal: bool,
}

/// Identifies restored data that has passed the verification.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreProof {
    /// A digest of the source, the target and the image's collation libraries.
    #[schemars(length(max = 64))]
    pub request: String,
    /// The backup's name in the repository.
    #[schemars(length(max = 63))]
    pub backup: String,
    /// The timeline that was followed.
    #[schemars(range(min = 1))]
    pub timeline: u32,
    /// Where the data ends in the write-ahead log.
    #[schemars(length(max = 17))]
    pub lsn: String,
}

impl Restored {
    /// The length of `missing_modules` that the schema allows.
    pub const MAX_MISSING_MODULES_CHARS: usize = 1024;
    /// The length of `unusable_databases` that the schema allows.
    pub const MAX_UNUSABLE_DATABASES: usize = 10;
    /// The length of `deactivated_cron_jobs` that the schema allows.
    pub const MAX_DEACTIVATED_CRON_JOBS: usize = 100;
    /// The length of `abandoned_timelines` that the schema allows.
    pub const MAX_ABANDONED_TIMELINES: usize = 10;
}

/// Why a restore ended where it did.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RestoreEnd {
    /// The data is that of the target.
    Target,
    /// There is no target, and everything that was archived is restored.
    EndOfArchive,
    /// The archive ends before the target time. Either nothing was written later, or it was not archived.
    BeforeTarget,
}

/// A switch to a new WAL segment, which lets the leader archive everything that was written before it.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WalSwitch {
    /// Every commit up to this time lies before `lsn`.
    pub covers: Time,
    /// The position at which the write-ahead log ended, such as `16/B374D848`.
    #[schemars(length(max = 17))]
    pub lsn: String,
    /// File name of the segment that the switch completed.
    #[schemars(length(max = 24))]
    pub segment: String,
}

/// A clean stop of a primary from which no other member took over.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LastStop {
    /// The value of `status.epoch` at the stop. If that is higher now, the cluster has run again.
    #[schemars(range(min = 0))]
    pub epoch: i64,
    /// Where the commits end in the write-ahead log.
    pub wal_end: WalSwitch,
    /// The repositories that lack some of that log.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 4), inner(length(max = 63)))]
    pub unarchived_in: Vec<String>,
}

impl crate::PostgresCluster {
    /// Whether a stop may have left WAL unarchived. A failed stop still counts after the next start, so that a
    /// restore that waits for that WAL goes on waiting.
    pub fn may_have_stopped_unarchived(&self) -> bool {
        let stop = self.status.as_ref().and_then(|status| status.last_stop.as_ref());
        self.spec.instances == 0 || stop.is_some_and(|stop| !stop.unarchived_in.is_empty())
    }

    /// The report on the stop, if the cluster is stopped and has had no primary since that report.
    pub fn current_stop(&self) -> Option<&LastStop> {
        let status = self.status.as_ref().filter(|_| self.spec.instances == 0)?;
        status.last_stop.as_deref().filter(|stop| Some(stop.epoch) >= status.leader.epoch)
    }
}
