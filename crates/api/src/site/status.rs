//! `status.site`.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What the members know of both sites. Times and sizes are renewed every 30 seconds.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SiteStatus {
    /// Whether this site may accept writes.
    pub role: SiteRole,
    /// Identifies this site in requests.
    #[schemars(length(max = 63))]
    pub cluster_uid: String,
    /// The reason of the condition `StandbySiteCurrent`.
    #[schemars(with = "String", length(max = 64))]
    pub state: SiteState,
    /// The message of that condition.
    #[schemars(length(max = 2048))]
    pub message: String,
    /// The message of the condition `SiteConflict`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 2048))]
    pub conflict: Option<String>,
    /// When the partner last wrote its status into a repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partner_reported_at: Option<Time>,
    /// The time of the last commit that the standby site has replayed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_replayed_commit: Option<Time>,
    /// The bytes of WAL between the last reports of both sites. Absent if one of them is over a minute old.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag_bytes: Option<i64>,
    /// Where the commits are that this site had when its partner was promoted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub abandoned: Option<AbandonedCommits>,
}

/// Whether a site may accept writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum SiteRole {
    /// It has not joined its group yet.
    Joining,
    /// It has the primary.
    Active,
    /// It replays its partner's WAL.
    Standby,
}

/// The first thing that keeps the standby site from taking over without loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SiteState {
    /// A repository cannot be read or written.
    StoreFails,
    /// This cluster has not joined its group.
    NotJoined,
    /// A repository has no recent status of the partner.
    PartnerSilent,
    /// Both sites are active, or neither is.
    RolesDiffer,
    /// The sites have other versions, libraries or names for the application.
    ProfilesDiffer,
    /// The former active site has commits that are in no repository yet.
    RescuePending,
    /// The standby site has no ready member, or lags.
    Behind,
    /// Nothing does.
    Current,
    /// A state of a newer agent.
    #[serde(other)]
    Unknown,
}

/// The fields of `bootstrap.restore` that bring those commits back, in a cluster of its own.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AbandonedCommits {
    /// The name of the repository.
    #[schemars(length(max = 63))]
    pub repository: String,
    /// The directory in that repository.
    #[schemars(length(max = 63))]
    pub cluster_uid: String,
}
