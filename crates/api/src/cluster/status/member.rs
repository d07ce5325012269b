//! One entry of `status.members`.

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{ProblemCode, RefusalCode, ReplayStatus, VolumeFault};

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
    pub volume_fault: Option<VolumeFault>,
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
    pub replay: Option<ReplayStatus>,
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
