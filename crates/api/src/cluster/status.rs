//! The status of a `PostgresCluster`.
//!
//! The leader's agent owns `master`, `epoch`, `timeline`, `members`, `databases`, `backup`, `walSwitch`,
//! `proxies`, `logicalSlots`, `upgradeReport` and `lastFailover`. The field `restored` belongs to the member that restored the cluster from a backup,
//! `import` to the member that imports, and `lastRefusedImage` to the member that refused the image.
//! The operator owns all other fields. Each writer updates only its own fields (K19).

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{BackupStatus, FailoverCode, ProblemCode, RefusalCode, RestoreDrillStatus, Restored, WalSwitch};
use crate::{AgentRevision, databases::Applied, health::Kind, requests::RequestStatus};

impl crate::PostgresCluster {
    /// The condition of this type in the status.
    pub fn condition(&self, type_: Kind) -> Option<&Condition> {
        self.status.as_ref()?.conditions.iter().find(|it| it.type_ == type_)
    }
}

/// The observed state of the cluster.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PostgresClusterStatus {
    /// The `metadata.generation` that the operator last acted on, or -1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,

    /// The state in one word.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<Phase>,

    /// The pod that accepts writes. Written by the leader's agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub master: Option<String>,

    /// A number that grows with each election and each start of a primary. Written by the leader's agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub epoch: Option<i64>,

    /// The timeline of PostgreSQL. Written by the leader's agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub timeline: Option<i64>,

    /// Number of members that exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instances: Option<i32>,

    /// Number of members that are ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready_instances: Option<i32>,

    /// Selector of the members' pods, as text, for the scale subresource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    pub selector: Option<String>,

    /// The state of each member. Written by the leader's agent whenever a value changes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub members: Vec<MemberStatus>,

    /// The members whose volumes are faulty. An entry stays while its member is not heard.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub faulty_volumes: Vec<super::FaultyVolume>,

    /// The last pod that the operator deleted because of I/O errors. It deletes at most one an hour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_remount: Option<Box<super::Remount>>,

    /// The synchronous standbys, copied from the Lease. While they change, several sets are listed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub electorates: Vec<ElectorateStatus>,

    /// The result of applying each PostgresRole and PostgresDatabase. Written by the leader's agent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["uid".into()]))]
    pub databases: Vec<Applied>,

    /// Roles that can log in and whose PostgresRole is gone, because SQL has released them or only the other
    /// site has one. The first 256 by name. Written by the leader's agent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256))]
    pub roles_without_resource: Vec<String>,

    /// The state of the WAL archive and of the backups. Written by the leader's agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupStatus>,

    /// Where recovery ended, if the cluster was restored from a backup. Written once, by the member that ran
    /// the restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<Restored>,

    /// The progress and the result of `bootstrap.import`. Written by the member that imports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub import: Option<Box<crate::ImportStatus>>,

    /// The last image that a member has refused for its collations or extensions. Written by that member. The condition
    /// `RollOutHalted` says whether it still matters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_refused_image: Option<super::RefusedImage>,

    /// The last switch to a new WAL segment that a restore from this cluster has asked for. Written by the
    /// leader's agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wal_switch: Option<WalSwitch>,

    /// With backups: what was archived when the primary last stopped without a successor. Written by its agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_stop: Option<Box<super::LastStop>>,

    /// The revisions of the session proxies that the leader hears. Written by the leader's agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxies: Option<ProxyRevisions>,

    /// With `spec.logicalReplication`: the logical slots, those that need attention first. Written by the leader's
    /// agent. Absent while they are not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 128))]
    pub logical_slots: Option<Vec<super::LogicalSlotStatus>>,

    /// The state of both sites. Written by an agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<Box<crate::site::SiteStatus>>,

    /// The present major upgrade, or the last one that was done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<crate::major_upgrade::UpgradeStatus>,

    /// What the operator needs to know for `upgrade`. Written by the leader's agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade_report: Option<crate::major_upgrade::UpgradeReport>,

    /// The state of restore drills. Written by the operator, under a separate field manager.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_drill: Option<RestoreDrillStatus>,

    /// The last change of leader. Written by the leader's agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failover: Option<LastFailover>,

    /// The last promotion that a user forced, and the known loss of data that it caused. Never cleared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_data_loss: Option<LastDataLoss>,

    /// PostgreSQL's system identifier, as a decimal number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 20))]
    pub system_identifier: Option<String>,

    /// The defaults that the operator chose for omitted fields of the spec. This is only a report. The
    /// operator stores its choices in a ConfigMap, because members can write to the status.
    // K24
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pinned: Option<Pinned>,

    /// Whether the members' pods could be created again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_check: Option<Box<PodCheck>>,

    /// Fields of the spec that are fixed once there is data, but may be changed now, because their value may
    /// not be the one that the data was made with. `storage.storageClass` can always be changed, and only
    /// older operators list it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8))]
    pub correctable: Vec<FixedField>,

    /// What has become of each request that an annotation makes, by the annotation's name without
    /// `matriarch.dev/`: `switchover`, `reclone`, `promote`, `replace-volumes`, `restarted-at`, `rotate-ca`,
    /// `site-switchover` and `site-promote`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 16))]
    pub requests: BTreeMap<String, RequestStatus>,

    /// Conditions: Ready, Progressing, Degraded, QuorumAvailable and others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

impl super::PostgresCluster {
    /// What the status says about each member.
    pub fn reported_members(&self) -> &[MemberStatus] {
        self.status.as_ref().map_or(&[], |status| &status.members)
    }

    /// The logical slots that a leader has last reported.
    pub fn logical_slots(&self) -> &[super::LogicalSlotStatus] {
        self.status.as_ref().and_then(|status| status.logical_slots.as_deref()).unwrap_or_default()
    }

    /// Whether the status is more than the default that the API server gives to a new object.
    pub fn has_written_status(&self) -> bool {
        let default = PostgresClusterStatus {
            observed_generation: Some(crate::UNOBSERVED),
            ..PostgresClusterStatus::default()
        };
        self.status.as_ref().is_some_and(|status| *status != default)
    }
}

/// What the operator knows about the next pods of the members.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PodCheck {
    /// The value that the annotation `matriarch.dev/check-pods` had at this check, or empty.
    #[serde(default)]
    #[schemars(length(max = 1024))]
    pub request: String,
    /// Why a new pod could not start, and what to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub obstacle: Option<String>,
}

impl PodCheck {
    /// The length of both fields that the schema allows.
    pub const MAX_CHARS: usize = 1024;
}

/// The revisions of a cluster's session proxies. A proxy has the revision of the agent in its image.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ProxyRevisions {
    /// The lowest revision among the proxies of the operator's Deployment. Absent if the leader hears none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest: Option<AgentRevision>,

    /// The lowest revision among the sidecars. Absent if the leader hears none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_sidecar: Option<AgentRevision>,

    /// The first five pods whose sidecar must be replaced.
    // An empty list is written too, because server-side apply can turn an object without fields into null.
    #[serde(default)]
    #[schemars(length(max = 5))]
    pub outdated_sidecars: Vec<String>,
}

/// The defaults that the operator has chosen for this cluster.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Pinned {
    /// Major version of PostgreSQL.
    pub version: i32,
    /// The operator's default image of PostgreSQL, which is used if `spec.image` is left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    pub image: Option<String>,
    /// Image of the agent. It is updated only when the pods are replaced for some other reason.
    // K12
    #[schemars(length(max = 512))]
    pub agent_image: String,
    /// The lowest revision of the agent that a member runs, or would run again if a roll-out were taken back.
    #[serde(default)]
    pub oldest_agent: AgentRevision,
}

/// A field of the spec that cannot be changed once there is data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum FixedField {
    /// `spec.version`.
    Version,
    /// `spec.storage.storageClass`, which only earlier releases fixed.
    #[serde(rename = "storage.storageClass")]
    StorageClass,
    /// `spec.bootstrap`.
    Bootstrap,
}

impl FixedField {
    /// The field's path within the spec, as `status.correctable` lists it.
    pub const fn path(self) -> &'static str {
        match self {
            Self::Version => "version",
            Self::StorageClass => "storage.storageClass",
            Self::Bootstrap => "bootstrap",
        }
    }
}

/// The state in one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Phase {
    /// The first primary is being created.
    Initialising,
    /// All members are ready, and no known fault blocks commits or a failover that the spec provides for.
    Healthy,
    /// There is a leader, but a member is missing, commits wait, a failover is blocked or a restore was skipped.
    Degraded,
    /// The leader is lost and another one is being elected.
    FailingOver,
    /// A planned change of leader is in progress.
    SwitchingOver,
    /// Members are being replaced or restarted to apply a change.
    Updating,
    /// There is no leader, and no election can succeed.
    NoMaster,
    /// No member runs.
    Stopped,
    /// This is the standby site, and all its members serve reads.
    Standby,
}

/// The role of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum MemberRole {
    /// The member is the primary and accepts writes.
    Master,
    /// The member is a standby.
    Replica,
}

/// One member as the leader sees it.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberStatus {
    /// Name of the pod.
    #[schemars(length(max = 63))]
    pub name: String,
    /// The pool of the member: the group of members that share its StatefulSet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub pool: Option<String>,
    /// Role of the member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<MemberRole>,
    /// Timeline that the member is on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeline: Option<i64>,
    /// Whether the member receives WAL from the primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub streaming: Option<bool>,
    /// The member no longer acknowledges WAL from a primary whose epoch is lower than this number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sealed_below: Option<i64>,
    /// Version of PostgreSQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub version: Option<String>,
    /// Whether changed parameters need a restart of PostgreSQL to take effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_restart: Option<bool>,
    /// The generation of the PostgresCluster whose parameters the member has applied or refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Why PostgreSQL refuses the requested parameters. The last valid parameters stay in effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub parameters_refused: Option<String>,
    /// What is refused, for programs: `Parameters`, `Hba`, `HbaSecret`, or `Settings` if that is not known.
    /// Newer agents may add values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>", length(max = 64))]
    pub parameters_refused_code: Option<RefusalCode>,
    /// Digest of the certificates and trusted CAs that the member uses. While the operator rotates the CA, it
    /// waits until every member reports the digest of the current certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub certificates: Option<String>,
    /// Why the member is unhealthy, and what it is waiting for or needs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub problem: Option<String>,
    /// The kind of problem, for programs: `NotHeard`, `VolumeFaulty`, `ElectionWaits`, `CommitsWait`, `OperationFails`,
    /// `PostgresExits`, `NotReady`, `VolumeNearlyFull` or `CollationsDiffer`. Newer agents may add values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>", length(max = 64))]
    pub problem_code: Option<ProblemCode>,
    /// What is wrong with the member's volume: `Stalled`, `IoError`, `WalDamaged` or `PagesDamaged`. Newer
    /// agents may add values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>", length(max = 64))]
    pub volume_fault: Option<super::VolumeFault>,
    /// How far the member has come with a restore or a clone. Only while no member accepts writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub progress: Option<String>,
    /// Whether a long WAL replay, rewind or clone made progress in the last minute. If so, roll-outs wait.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub recovering: bool,
    /// Whether the member has too much WAL left to receive or to replay to take over. Reported only while a
    /// switchover is requested.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lags_for_switchover: bool,
    /// The Secrets whose passwords PostgreSQL rejects, with cause and remedy. Reported only by the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub passwords_differ: Option<String>,
    /// Directories on the member's volume with diverged WAL, which is WAL that the leader's history lacks. An
    /// entry stays until its directory is deleted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub diverged_wal: Vec<KeptWal>,
    /// With `storage.autoGrow`: the size of the member's volume in bytes, while the member needs 80 % of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outgrown: Option<i64>,
    /// With `outgrown`: the size in bytes of the backup that the member restores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_bytes: Option<i64>,
    /// While volumes are being replaced by smaller ones: the bytes of data and WAL on the member's volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_bytes: Option<i64>,
    /// Node of the pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253))]
    pub node: Option<String>,
    /// Zone of the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253))]
    pub zone: Option<String>,
    /// For a delayed standby: whether its replay is held, and where.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay: Option<super::ReplayStatus>,
}

impl MemberStatus {
    /// Which part of `spec.postgres` the member refuses, and why.
    pub fn refusal(&self) -> Option<(RefusalCode, &str)> {
        let why = self.parameters_refused.as_deref()?;
        Some((self.parameters_refused_code.unwrap_or(RefusalCode::Unknown), why))
    }
}

/// One directory of diverged WAL.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KeptWal {
    /// Path of the directory in the member's pod.
    #[schemars(length(max = 512))]
    pub path: String,
    /// Size of the directory in bytes.
    pub bytes: i64,
}

/// A set of synchronous standbys.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ElectorateStatus {
    /// Names of the standbys.
    #[schemars(length(max = 64), inner(length(max = 63)))]
    pub members: Vec<String>,
    /// How many of them must have a commit on disk.
    pub acks: i32,
    /// The member that was leader when this set was created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub leader: Option<String>,
}

/// A promotion that a user forced at the risk of losing acknowledged commits.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LastDataLoss {
    /// The member that was promoted.
    #[schemars(length(max = 63))]
    pub member: String,
    /// The previous leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub former: Option<String>,
    /// The epoch that the forced promotion started.
    pub epoch: i64,
    /// The timeline on which the member's WAL ended before the promotion.
    pub timeline: i64,
    /// Where the member's WAL ended before the promotion, such as `16/B374D848`.
    #[schemars(length(max = 17))]
    pub lsn: String,
    /// Bytes of WAL beyond `lsn` that other members were known to have. At least this much was lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known_bytes: Option<i64>,
}

/// The last change of leader.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LastFailover {
    /// The former leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub from: Option<String>,
    /// The new leader.
    #[schemars(length(max = 63))]
    pub to: String,
    /// Why the leader changed.
    #[schemars(length(max = 256))]
    pub reason: String,
    /// The reason, for programs: `Switchover`, `PostgresEnded`, `NotHeard`, `Forced` or `Elected`. Newer
    /// agents may add values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>", length(max = 64))]
    pub reason_code: Option<FailoverCode>,
    /// When the new leader began to serve.
    pub at: Time,
    /// Time from the first sign of a failure until the new primary accepted writes, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub duration_ms: Option<i64>,
    /// Bytes of acknowledged WAL that were lost. 0 means that the election proved that nothing was lost. Any
    /// other number counts only the known loss. It is absent if neither is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_bytes: Option<i64>,
}
