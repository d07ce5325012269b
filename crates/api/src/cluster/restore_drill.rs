//! The spec and status of restore drills, which test backups by restoring them into a temporary cluster.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use crate::{Duration, MemberAccount};

/// Restores the newest backed-up data into a temporary cluster and checks it. Your cluster is not affected.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreDrill {
    /// A cron expression with five fields in UTC, such as `0 4 * * 0` (Sundays at 04:00), or `@weekly`.
    #[schemars(length(min = 1, max = 128))]
    pub cron: String,

    /// Name of the repository. Defaults to the first repository that the cluster writes to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub repository: Option<String>,

    /// Queries that must return true in the restored database, such as `select count(*) > 0 from orders`.
    /// They are run in the same way as the queries in `bootstrap.restore.checks`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 1, max = 4096)))]
    pub sql: Vec<String>,

    /// The ServiceAccount of the temporary cluster, `<cluster>-drill-member`. Defaults to
    /// `spec.serviceAccount`. A drill only reads the repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_account: Option<MemberAccount>,
}

/// The state of restore drills.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreDrillStatus {
    /// The drill that is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running: Option<RunningDrill>,
    /// The last drill that has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<LastDrill>,
}

/// A drill that is in progress.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RunningDrill {
    /// When the drill started.
    pub started_at: Time,
    /// Why the drill is blocked. If it stays blocked, it fails.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<Obstacle>,
}

/// Why a drill is blocked.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Obstacle {
    /// When the drill became blocked.
    pub since: Time,
    /// Description of the obstacle.
    #[schemars(length(max = 1024))]
    pub message: String,
}

/// A drill that has ended.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LastDrill {
    /// When the drill started.
    pub started_at: Time,
    /// How long the drill took.
    pub duration: Duration,
    /// Whether the restore and all checks succeeded.
    pub passed: bool,
    /// Commit time of the last restored transaction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_until: Option<Time>,
    /// Why the drill failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub error: Option<String>,
}

impl RestoreDrillStatus {
    /// The maximum length of a message that the schema allows, in characters.
    pub const MESSAGE: usize = 1024;
}
