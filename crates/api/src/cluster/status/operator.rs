//! The part of a cluster's status that the operator computes in each reconciliation.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{AgentRevision, FaultyVolume, Remount, requests::RequestStatus};

/// The fields of the field manager `matriarch.dev/operator-status`.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OperatorStatus {
    /// The `metadata.generation` that the operator last acted on, or -1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,

    /// The state in one word.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<Phase>,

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

    /// The members whose volumes are faulty. An entry stays while its member is not heard.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub faulty_volumes: Vec<FaultyVolume>,

    /// The last pod that the operator deleted because of I/O errors. It deletes at most one an hour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_remount: Option<Box<Remount>>,

    /// The synchronous standbys, copied from the Lease. While they change, several sets are listed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub electorates: Vec<ElectorateStatus>,

    /// The present major upgrade, or the last one that was done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<crate::major_upgrade::UpgradeStatus>,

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
    /// Members are being replaced or restarted to apply a change, or started after a stop.
    Updating,
    /// There is no leader, and no election can succeed.
    NoMaster,
    /// No member runs.
    Stopped,
    /// This is the standby site, and all its members serve reads.
    Standby,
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
