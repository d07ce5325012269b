//! The part of a cluster's status that the leader's agent reports.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use super::MemberStatus;
use crate::{AgentRevision, BackupStatus, FailoverCode, LogicalSlotStatus, WalSwitch, databases::Applied};

/// The fields of the field manager `matriarch.dev/agent-status`.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LeaderStatus {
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

    /// The state of each member. Written by the leader's agent whenever a value changes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub members: Vec<MemberStatus>,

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

    /// The last switch to a new WAL segment that a restore from this cluster has asked for. Written by the
    /// leader's agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wal_switch: Option<WalSwitch>,

    /// The revisions of the session proxies that the leader hears. Written by the leader's agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxies: Option<ProxyRevisions>,

    /// With `spec.logicalReplication`: the logical slots, those that need attention first. Written by the leader's
    /// agent. Absent while they are not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 128))]
    pub logical_slots: Option<Vec<LogicalSlotStatus>>,

    /// What the operator needs to know for `upgrade`. Written by the leader's agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade_report: Option<crate::major_upgrade::UpgradeReport>,

    /// The last change of leader. Written by the leader's agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failover: Option<LastFailover>,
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
