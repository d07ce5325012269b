//! `status.upgrade`, which the operator writes for users, and the leader's `status.upgradeReport` behind it.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The state of a major upgrade.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UpgradeStatus {
    /// The old major version.
    pub from: i32,
    /// The new major version.
    pub to: i32,
    /// `Preparing`, `Checking`, `Blocked`, `Checked`, `Waiting`, `Converting`, `Starting`, `Finishing`, `Done`,
    /// `Failed` or `Cancelling`. Newer operators may add values.
    #[schemars(with = "String", length(max = 64))]
    pub step: UpgradeStep,
    /// What happens now, or what to do.
    pub message: String,
    /// Changes with the target, the images, `update.major`, `restarted-at` and `upgrade-attempt`. Each
    /// value gets one attempt.
    pub digest: String,
    /// What the upgrade costs, although it is no obstacle.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Ends the pause if no operator runs. Use it only when a member says that it waits for the new image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// When the last check ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checked_at: Option<Time>,
    /// How long the check expects the pause to be, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub estimated_pause_ms: Option<i64>,
    /// What keeps the upgrade from beginning.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub obstacles: Vec<UpgradeObstacle>,
    /// Why the attempt was given up, if that is known. During `Finishing`, the last error of the analysis.
    /// Afterwards, the tables that it could not analyse.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// How long the cluster accepted no writes, in milliseconds, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause_ms: Option<i64>,
    /// Extensions that had a newer version at the end of the upgrade.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outdated_extensions: Vec<String>,
    /// Indexes that had to be rebuilt at the end of the upgrade.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub indexes_to_rebuild: Vec<String>,
}

/// How far an upgrade has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradeStep {
    /// Members are replaced, to add the container `next`.
    #[default]
    Preparing,
    /// The leader looks for obstacles.
    Checking,
    /// There are obstacles.
    Blocked,
    /// There are none, and `checkOnly` is set.
    Checked,
    /// There are none, and no maintenance window is open.
    Waiting,
    /// Clients wait. A failure leads back to the old version.
    Converting,
    /// Clients wait for the new version to start. There is no way back.
    Starting,
    /// Clients work, and the leader gathers statistics.
    Finishing,
    /// Only the container `next` may be left to remove.
    Done,
    /// The attempt was given up, and the cluster stays on the old version.
    Failed,
    /// Members are replaced, to remove the container `next`.
    Cancelling,
    /// A step of a newer release.
    #[serde(other)]
    Unknown,
}

/// What the leader knows about an upgrade.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UpgradeReport {
    /// The `upgrade.digest` that this report is about.
    pub digest: String,
    /// A random value with which the leader asks for the operator's consent to an attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
    /// The new major version, once all statistics are gathered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finished: Option<i32>,
    /// When the last check ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checked_at: Option<Time>,
    /// How long the check expects the pause to be, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub estimated_pause_ms: Option<i64>,
    /// What keeps the upgrade from beginning.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub obstacles: Vec<UpgradeObstacle>,
    /// Why the attempt was given up, if that is known. During `Finishing`, the last error of the analysis.
    /// Afterwards, the tables that it could not analyse.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// How long the cluster accepted no writes, in milliseconds, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause_ms: Option<i64>,
    /// Extensions that had a newer version at the end of the upgrade.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outdated_extensions: Vec<String>,
    /// Indexes that had to be rebuilt at the end of the upgrade.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub indexes_to_rebuild: Vec<String>,
}

impl UpgradeReport {
    const MOST_OBSTACLES: usize = 24;
    const MOST_NAMES: usize = 64;
    const MOST_CHARS: usize = 1024;

    /// Shortens lists and texts, so that the object stays small and all obstacles fit into one condition.
    #[must_use]
    pub fn within_limits(mut self) -> Self {
        self.obstacles.truncate(Self::MOST_OBSTACLES);
        text::shorten_list(&mut self.outdated_extensions, Self::MOST_NAMES);
        text::shorten_list(&mut self.indexes_to_rebuild, Self::MOST_NAMES);
        for text in self.obstacles.iter_mut().map(|it| &mut it.message).chain(&mut self.failure) {
            *text = text.chars().take(Self::MOST_CHARS).collect();
        }
        self
    }
}

/// Something that keeps an upgrade from beginning.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UpgradeObstacle {
    /// The kind of obstacle, for programs. Newer releases may add values.
    #[schemars(with = "String", length(max = 64))]
    pub code: ObstacleCode,
    /// What is wrong, and what to do.
    pub message: String,
}

impl UpgradeObstacle {
    /// `message` includes the remedy.
    pub fn new(code: ObstacleCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }
}

/// The kind of an obstacle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
pub enum ObstacleCode {
    /// The new version does not accept the roles, schemas or settings.
    TrialFailed,
    /// The conversion would take longer than `maxPause`.
    PauseTooLong,
    /// There is a tablespace.
    Tablespace,
    /// A volume lacks locks, hard links or room.
    Volume,
    /// A member's volume hangs, fails or holds damaged data.
    VolumeFaulty,
    /// A member is not prepared.
    Member,
    /// The container `next` does not run the new version.
    WrongImage,
    /// The old version cannot pass on its logical slots or subscriptions.
    LogicalReplication,
    /// The consumer of a slot is behind.
    SlotBehind,
    /// A collation in use has another version in the new image.
    Collation,
    /// Code of a role that is not trusted could run as the superuser.
    UntrustedCode,
    /// A backup is missing, is running or would not fit.
    Backup,
    /// The replay of a delayed standby is held.
    ShadowHeld,
    /// The cluster is paused or stopped.
    Paused,
    /// Kubernetes would refuse to change the images.
    WritesRefused,
    /// The spec is refused, or its pods could not change their image quickly.
    PodSettings,
    /// An attempt was given up.
    AttemptFailed,
    /// A code of a newer release.
    #[serde(other)]
    Unknown,
}

impl ObstacleCode {
    /// The name in the status.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortened_list_says_how_much_it_omits() {
        let report =
            UpgradeReport { indexes_to_rebuild: vec!["i".to_owned(); 100], ..UpgradeReport::default() };
        let names = report.within_limits().within_limits().indexes_to_rebuild;
        assert_eq!((names.len(), names[63].as_str()), (64, "and 37 more"));
    }
}
