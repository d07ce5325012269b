//! `spec.backup`: the repositories, schedules and retention of backups and of the WAL archive.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use super::RestoreDrill;
use super::backup_store::{Azure, Gcs, S3, Store, Volume};
use crate::{Size, names, size::cel_at_least};

/// Continuous archiving of the write-ahead log, and backups of the database.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("self.repositories.filter(it, has(it.volume) && has(it.volume.size)).size() <= 1")
        .message("backup.repositories: a cluster has at most one volume; remove the others"),
    validation = Rule::new("!has(self.restoreDrill) || self.repositories.exists(it, !has(it.readOnly) || !it.readOnly)")
        .message("backup.restoreDrill: needs a repository that this cluster makes backups in, without readOnly")
)]
pub struct Backup {
    /// Where WAL and backups are stored. Each repository gets the whole WAL archive and its own backups.
    #[schemars(length(min = 1, max = 4))]
    pub repositories: Vec<Repository>,

    /// When backups are made. The first backup starts without waiting for a schedule. The default is a full
    /// backup on Sundays and an incremental backup on all other days. The default time of day is derived from
    /// the cluster's UID and lies between 00:00 and 04:00 UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 16))]
    pub schedules: Option<Vec<Schedule>>,

    /// Periodically restores the backups into a temporary cluster and checks the result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_drill: Option<RestoreDrill>,

    /// Which member reads and compresses the files of a backup: `leader`, the default, or `standby`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<BackupSource>,

    /// If the database has at least this size, new members are cloned from a recent backup instead of from
    /// the leader. Defaults to 10Gi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new(cel_at_least("0")).message("backup.cloneFromSize: write a size such as 10Gi"))]
    pub clone_from_size: Option<Size>,

    /// How many processes copy the files of a backup or a drill. A backup defaults to half of the processors, at
    /// most four, and a drill to two.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 32))]
    pub processes: Option<u16>,
}

/// The member whose files are backed up: `leader`, the default, or `standby`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum BackupSource {
    /// The leader.
    Leader,
    /// A streaming standby. Falls back to the leader if there is no such standby or its backup fails.
    Standby,
}

/// A recurring backup. After missed runs, a single backup is made as soon as the cluster has a leader.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Schedule {
    /// A descriptive name.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,

    /// A cron expression with five fields in UTC, such as `0 1 * * 0` (Sundays at 01:00), or `@daily`.
    #[schemars(length(min = 1, max = 128))]
    pub cron: String,

    /// The type of backup.
    #[serde(rename = "type")]
    pub kind: BackupType,

    /// Name of the repository. When left out, the schedule applies to every repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub repository: Option<String>,
}

/// How much a backup copies. Restoring a differential or incremental backup also needs earlier backups.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, schemars::JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum BackupType {
    /// Everything.
    Full,
    /// The changes since the last full backup.
    Differential,
    /// The changes since the last backup of any type.
    Incremental,
}

impl Backup {
    /// The first repository in an object store that names no `encryptionSecret`.
    pub fn store_without_key(&self) -> Option<&Repository> {
        self.repositories.iter().find(|it| it.volume.is_none() && it.encryption_secret.is_none())
    }

    /// Whether the cluster writes to at least one repository.
    pub fn is_written(&self) -> bool {
        self.written().next().is_some()
    }

    /// The repositories that the cluster archives and backs up to.
    pub fn written(&self) -> impl Iterator<Item = &Repository> {
        self.repositories.iter().filter(|repository| !repository.read_only)
    }

    /// The writable repository of this name, or the first writable one if no name is given.
    pub fn find_written(&self, name: Option<&str>) -> Option<&Repository> {
        self.written().find(|repository| name.is_none_or(|name| repository.name == name))
    }

    /// The repository volume that belongs to this cluster. Volumes of other clusters are skipped.
    pub fn own_volume(&self) -> Option<&Volume> {
        self.repositories.iter().filter_map(|it| it.volume.as_ref()).find(|volume| volume.cluster.is_none())
    }

    /// Whether backups should read their files from a standby instead of from the leader.
    pub fn prefers_standby(&self) -> bool {
        self.from == Some(BackupSource::Standby)
    }

    /// The user's `cloneFromSize`, or the default one.
    pub fn clone_from_size(&self) -> Size {
        self.clone_from_size.unwrap_or(Size::from_mebibytes(10 << 10))
    }

    /// The repository that restore drills read.
    pub fn drilled(&self) -> Option<&Repository> {
        self.find_written(self.restore_drill.as_ref()?.repository.as_deref())
    }

    /// The user's schedules, or the default ones. `cluster_uid` determines the default time of day.
    pub fn schedules(&self, cluster_uid: &str) -> Vec<Schedule> {
        self.schedules.clone().unwrap_or_else(|| {
            // Derive the time from the UID, to spread the load of clusters that share a store or nodes.
            let minutes =
                cluster_uid.bytes().fold(0_u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
            let minutes = minutes % 240;
            let (hour, minute) = (minutes / 60, minutes % 60);
            [("weekly", "0", BackupType::Full), ("daily", "1-6", BackupType::Incremental)]
                .map(|(name, days, kind)| Schedule {
                    name: name.to_owned(),
                    cron: format!("{minute} {hour} * * {days}"),
                    kind,
                    repository: None,
                })
                .into()
        })
    }
}

/// A location for the WAL archive and backups. Clusters can share a repository: each has its own directory.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.volume) || !has(self.volume.cluster) || (has(self.readOnly) && self.readOnly)")
        .message("backup.repositories.volume.cluster: the volume of another cluster is only read; add readOnly: true"),
    validation = Rule::new("[has(self.s3), has(self.azure), has(self.gcs), has(self.volume)].filter(it, it).size() == 1")
        .message("backup.repositories: each repository needs exactly one of s3, azure, gcs and volume; write for example s3: {bucket: backups, endpoint: s3.eu-central-1.amazonaws.com, credentialsSecret: pg-s3}")
)]
pub struct Repository {
    /// The name by which the rest of the spec refers to this repository.
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub name: String,

    /// A bucket in S3 or in an S3-compatible store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3>,

    /// A container of Azure Blob Storage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub azure: Option<Azure>,

    /// A bucket of Google Cloud Storage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gcs: Option<Gcs>,

    /// A volume in this Kubernetes cluster, for installations without an object store. If the volume's disk
    /// is lost, the backups are lost too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<Volume>,

    /// Secret with the key `passphrase`, which is used to encrypt all data before it leaves the members. An
    /// object store needs it. Keep a copy of the passphrase outside this Kubernetes cluster, because every
    /// restore needs it. For a `volume`, the operator otherwise generates the immutable Secret `<cluster>-backup-key`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub encryption_secret: Option<String>,

    /// Uses the repository only for restores: nothing is archived, backed up or removed there. Can be changed
    /// at any time.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,

    /// How long backups and their WAL are kept. Defaults to `{full: 4, days: 30}`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention: Option<Retention>,
}

/// A backup is kept as long as `full` or `days` requires it. The last usable full backup is always kept. A
/// backup is also kept while another kept backup depends on it.
#[derive(KubeSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.full) || has(self.days)")
        .message("backup.repositories.retention: write full, days or both, such as retention: {full: 4, days: 30}")
)]
pub struct Retention {
    /// Number of full backups to keep. Every backup made after the oldest kept full backup is kept too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 10000))]
    pub full: Option<u32>,
    /// Keeps enough backups and WAL to restore any point in time within this many past days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 36500))]
    pub days: Option<u32>,
}

impl Repository {
    /// The store of this repository. `None` if the store is of a kind that only a later release supports.
    pub fn store(&self) -> Option<Store<'_>> {
        let (s3, azure, gcs) = (self.s3.as_ref(), self.azure.as_ref(), self.gcs.as_ref());
        s3.map(Store::S3)
            .or(azure.map(Store::Azure))
            .or(gcs.map(Store::Gcs))
            .or(self.volume.as_ref().map(Store::Volume))
    }

    /// Turns a repository of the cluster `owner` into a read-only entry for another cluster in the same
    /// namespace. With that entry, the other cluster can restore the backups of `owner`.
    #[must_use]
    pub fn for_reader(&self, owner: &str) -> Self {
        let of_owner =
            |volume| Volume { size: None, storage_class: None, cluster: Some(owner.to_owned()), ..volume };
        Self {
            encryption_secret: self
                .encryption_secret
                .clone()
                .or_else(|| Some(names::backup_key_secret(owner))),
            volume: self.volume.clone().map(of_owner),
            read_only: true,
            retention: None,
            ..self.clone()
        }
    }

    /// The user's retention, or the default one.
    pub fn retention(&self) -> Retention {
        self.retention.unwrap_or(Retention { full: Some(4), days: Some(30) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_schedules_back_up_daily_at_a_time_derived_from_the_uid() {
        let backup = |schedules| Backup { schedules, ..Backup::default() };
        let uids: Vec<String> = (0..100).map(|n| format!("5f0c9a3e-8d2b-4b11-9d5e-0a3c7f1e{n:04}")).collect();
        let mut times = std::collections::BTreeSet::new();
        for uid in &uids {
            let schedules = backup(None).schedules(uid);
            assert_eq!(schedules, backup(None).schedules(uid));
            let [full, other] = &*schedules else { panic!("{schedules:?}") };
            assert_eq!((full.kind, other.kind), (BackupType::Full, BackupType::Incremental));
            let sunday: crate::cron::Cron = full.cron.parse().unwrap();
            let next = sunday.next("2026-12-24T12:00:00Z".parse().unwrap()).unwrap().to_string();
            assert!(next.starts_with("2026-12-27T0") && next.as_str() < "2026-12-27T04", "{next}");
            other.cron.parse::<crate::cron::Cron>().unwrap();
            times.insert(next);
        }
        assert!(times.len() > 30, "{times:?}");
        assert_eq!(backup(Some(Vec::new())).schedules(&uids[0]), []);
    }
}
