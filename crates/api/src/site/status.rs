//! `status.site`.

use std::collections::BTreeMap;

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
    /// The time of the last commit that the standby site has replayed. If it has replayed none since its start,
    /// the time of its last checkpoint, up to which it has all commits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_replayed_commit: Option<Time>,
    /// The bytes of WAL between the last reports of both sites. Absent if one of them is over a minute old.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag_bytes: Option<i64>,
    /// Where the commits are that this site had when its partner was promoted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub abandoned: Option<AbandonedCommits>,
    /// The progress of `site promote`, and afterwards its result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promotion: Option<SitePromotion>,
    /// The repositories in which this site cannot read what its partner reports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(max = 63)))]
    pub unread_repositories: Vec<String>,
    /// At the active site, the repositories that are not known to hold the notice that it is active. The partner
    /// stops only when it reads that notice. Absent if that is not reported, and empty if all hold it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 16), inner(length(max = 63)))]
    pub repositories_without_notice: Option<Vec<String>>,
    /// What should be corrected before a takeover. A warning refuses nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub warnings: Vec<SiteWarning>,
    /// The directories in the repositories that hold backups from before the last takeovers, the newest first.
    /// No retention removes them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(max = 63)))]
    pub earlier_directories: Vec<String>,
    /// The directory in the repositories that the active site writes to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub directory: Option<String>,
    /// At the standby site, the salt of each PostgresRole's password, by the role's name. The operator needs it
    /// to compare the passwords. It is no secret: PostgreSQL sends it to every client that begins a login.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub role_salts: BTreeMap<String, String>,
}

/// How far the promotion of a standby site has come.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SitePromotion {
    /// The epoch that the request names.
    pub epoch: i64,
    /// `Searching`, `Restoring` or `Replaying`, and at the end `Complete` or `FellShort`.
    #[schemars(with = "String", length(max = 64))]
    pub step: PromotionStep,
    /// What the members are doing, or why the promotion fell short.
    #[schemars(length(max = 2048))]
    pub message: String,
    /// The bytes that this step has yet to restore or replay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_left: Option<i64>,
    /// When the last WAL was archived that a repository held at the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archived_until: Option<Time>,
    /// The time that the data of this site has reached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reached: Option<Time>,
}

/// The steps of a promotion, and its two results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PromotionStep {
    /// The members ask the repositories what they hold.
    Searching,
    /// A member restores a backup, because its copy cannot reach the end of the archive.
    Restoring,
    /// The members fetch and replay archived WAL.
    Replaying,
    /// The site took over with all that the answering repositories held.
    Complete,
    /// The site took over although a repository holds later commits.
    FellShort,
    /// A step of a newer agent.
    #[serde(other)]
    Unknown,
}

/// Something that would surprise the users of two sites.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SiteWarning {
    /// `PasswordsDiffer`, `LowerLimits`, `ShortWalRetention`, `LateReports` or `PartnerLeft`.
    #[schemars(with = "String", length(max = 64))]
    pub reason: SiteWarningReason,
    /// What would happen, and how to prevent it.
    #[schemars(length(max = 2048))]
    pub message: String,
}

/// The kinds of [`SiteWarning`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SiteWarningReason {
    /// A takeover would change the password of a managed role.
    PasswordsDiffer,
    /// A takeover would lower a limit such as `max_connections`.
    LowerLimits,
    /// `archiveTimeout` uses up the room for retained WAL within a few hours.
    ShortWalRetention,
    /// The partner's reports are old when they arrive: a bucket is a replica, or a clock is wrong.
    LateReports,
    /// The partner has removed `spec.site`, so it would not stop after a promotion.
    PartnerLeft,
    /// A warning of a newer agent.
    #[serde(other)]
    Unknown,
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
