//! Upgrades to another major version of PostgreSQL: the spec, and what the operator and the leader tell each other.
//!
//! The operator sets [`UpgradeSettings::may_begin`]. The leader repeats its check, and asks for consent with a
//! random [`UpgradeReport::request`]. The operator repeats that in [`UpgradeSettings::consent`]. This shows that
//! it runs, and so can end the pause.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Duration, PostgresClusterSpec,
    duration::cel_between,
    names::{CONTAINER, labels},
};

mod status;

pub use status::{ObstacleCode, UpgradeObstacle, UpgradeReport, UpgradeStatus, UpgradeStep};

/// Confirms a higher `version`, and says how to upgrade to it.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MajorUpgrade {
    /// The new major version. Nothing happens unless `version` is the same.
    #[schemars(range(min = ::parameters::OLDEST_MAJOR, max = ::parameters::NEWEST_MAJOR))]
    pub to: i32,

    /// How long the conversion may keep clients waiting before the cluster goes on with the old version. The
    /// start of the new version takes some more seconds.
    #[serde(default = "default_max_pause")]
    #[x_kube(validation = Rule::new(cel_between("1s", "24h"))
        .message("update.major.maxPause: write a duration from 1s to 24h, such as 20s"))]
    pub max_pause: Duration,

    /// Only lists the obstacles and estimates the pause. Even this replaces the members once, and its
    /// switchover empties unlogged tables.
    #[serde(default)]
    pub check_only: bool,

    /// Upgrades although the condition `BackupHealthy` is not true. There may then be no way back.
    #[serde(default)]
    pub without_backup: bool,

    /// Upgrades although the new image has another version of a collation in use. Indexes can then miss rows
    /// and admit duplicates until you rebuild them.
    #[serde(default)]
    pub accept_collation_change: bool,

    /// Roles whose functions and domains may run as the superuser in the upgrade and its check. The obstacle
    /// `UntrustedCode` names the roles that need this.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256), inner(length(min = 1, max = 63)))]
    pub trust_roles: Vec<String>,
}

/// 10 seconds less than a session proxy holds statements by default.
const fn default_max_pause() -> Duration {
    Duration::from_secs(20)
}

impl MajorUpgrade {
    /// An upgrade with the default options.
    pub const fn new(to: i32) -> Self {
        Self {
            to,
            max_pause: default_max_pause(),
            check_only: false,
            without_backup: false,
            accept_collation_change: false,
            trust_roles: Vec::new(),
        }
    }
}

impl PostgresClusterSpec {
    /// The upgrade that this spec asks of a cluster whose data has the major version `present`.
    pub fn upgrade_from(&self, present: i32) -> Option<&MajorUpgrade> {
        self.update.major.as_ref().filter(|major| Some(major.to) == self.version && major.to > present)
    }
}

/// What members know of an upgrade, from the user's edit until it is done or cancelled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[expect(clippy::struct_excessive_bools, reason = "independent options and permissions")]
pub struct UpgradeSettings {
    /// The new major version.
    pub to: i32,
    /// The image of the container `next`.
    pub image: String,
    /// A digest of the target, the images, `update.major`, `restarted-at` and `upgrade-attempt`. Each gets one attempt.
    pub digest: String,
    /// `update.major.maxPause`, in milliseconds.
    pub max_pause_ms: u64,
    /// `update.major.withoutBackup`.
    pub without_backup: bool,
    /// `update.major.acceptCollationChange`.
    pub accept_collation_change: bool,
    /// `update.major.trustRoles`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub trust_roles: Vec<String>,
    /// Always true, because agents up to 0.2.0 otherwise look for untrusted code only in shared clusters.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub allows_other_namespaces: bool,
    /// Whether the leader looks for obstacles. False while members are being replaced.
    pub check: bool,
    /// Whether the leader may ask for consent to an attempt.
    pub may_begin: bool,
    /// The [`UpgradeReport::request`] that the operator consents to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consent: Option<String>,
}

impl UpgradeSettings {
    /// These settings without the permission to begin an attempt.
    #[must_use]
    pub fn without_consent(self) -> Self {
        Self { may_begin: false, consent: None, ..self }
    }
}

/// The command that ends the pause if the data is converted and no operator runs.
pub fn image_command(namespace: &str, cluster: &str, image: &str) -> String {
    let selector = format!("{}={cluster},{}", labels::CLUSTER, labels::NEXT);
    format!("kubectl set image pods -n {namespace} -l {selector} {CONTAINER}={image}")
}
