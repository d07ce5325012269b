//! Reads from `status.upgrade` how far a check, an upgrade or its cancellation has come.

use std::time::Duration;

use api::PostgresCluster;
use api::major_upgrade::{ObstacleCode, UpgradeStatus, UpgradeStep};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt as _;
use tokio::time::Instant;

use super::{running_version, status};
use crate::operate::follow::Progress;

/// How long the command waits for the next check, if that may well find no obstacle.
const RECHECK_TIMEOUT: Duration = Duration::from_secs(90);
/// The roll-out before a check causes these for a moment.
const TRANSIENT: [ObstacleCode; 2] = [ObstacleCode::Member, ObstacleCode::SlotBehind];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    Check,
    Upgrade,
}

impl Goal {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Check => "the check",
            Self::Upgrade => "the upgrade",
        }
    }
}

pub(super) struct UpgradeWatch {
    pub(super) goal: Goal,
    to: i32,
    outdated_check: Option<Time>,
    blocked_since: Option<Instant>,
}

impl UpgradeWatch {
    pub(super) fn new(goal: Goal, to: i32) -> Self {
        Self { goal, to, outdated_check: None, blocked_since: None }
    }

    /// A user who repeats the command has probably removed an obstacle that the status still lists.
    pub(super) fn distrust_last_check(&mut self, cluster: &PostgresCluster) {
        self.outdated_check = status(cluster).and_then(|it| it.checked_at.clone());
    }

    pub(super) fn progress(&mut self, cluster: &PostgresCluster) -> Progress {
        let (name, to) = (cluster.name_any(), self.to);
        if let Some(obstacle) = other_version(cluster, to).or_else(|| Progress::of_obstacle(cluster)) {
            return obstacle;
        }
        let Some(upgrade) = status(cluster).filter(|it| it.to == to) else { return Progress::Unseen };
        if upgrade.step != UpgradeStep::Blocked {
            self.blocked_since = None;
        }
        match (upgrade.step, self.goal) {
            (UpgradeStep::Blocked, _) if self.awaits_next_check(upgrade) => {
                Progress::Running(format!("waiting for the next check: {}", first_obstacle(upgrade)))
            }
            (UpgradeStep::Blocked, Goal::Check) => Progress::Doubtful(format!(
                "{name} cannot go to PostgreSQL {to} yet; remove these obstacles and repeat the command, or pass --cancel"
            )),
            (UpgradeStep::Blocked, Goal::Upgrade) => Progress::Doubtful(format!(
                "{name} goes to PostgreSQL {to} by itself once these obstacles are gone, unless you run `kubectl matriarch upgrade {name} --cancel`"
            )),
            (UpgradeStep::Checked, Goal::Check) => {
                Progress::Done(format!("{name} can go to PostgreSQL {to}"))
            }
            (UpgradeStep::Checked, Goal::Upgrade) => Progress::Failed(
                "somebody, such as a GitOps tool, has set spec.update.major.checkOnly".into(),
            ),
            (UpgradeStep::Failed, _) => Progress::Failed(first_obstacle(upgrade).to_owned()),
            (UpgradeStep::Done, _) => Progress::Done(format!("{name} runs PostgreSQL {to}")),
            _ => step(upgrade),
        }
    }

    fn awaits_next_check(&mut self, upgrade: &UpgradeStatus) -> bool {
        let is_outdated = self.outdated_check.is_some() && self.outdated_check == upgrade.checked_at;
        let may_pass = is_outdated || upgrade.obstacles.iter().all(|it| TRANSIENT.contains(&it.code));
        may_pass && self.blocked_since.get_or_insert_with(Instant::now).elapsed() < RECHECK_TIMEOUT
    }
}

pub(super) fn of_cancellation(cluster: &PostgresCluster, from: i32) -> Progress {
    let name = cluster.name_any();
    if let Some(new) = running_version(cluster).filter(|it| *it > from) {
        return Progress::Failed(format!(
            "it came too late, and {name} goes on with PostgreSQL {new}; set spec.version to {new} again, and spec.image with it"
        ));
    }
    other_version(cluster, from)
        .or_else(|| Progress::of_obstacle(cluster))
        .or_else(|| status(cluster).filter(|it| it.to > from).map(step))
        .unwrap_or_else(|| Progress::Done(format!("{name} stays on PostgreSQL {from}")))
}

fn first_obstacle(upgrade: &UpgradeStatus) -> &str {
    upgrade.obstacles.first().map_or(&upgrade.message, |it| &it.message)
}

fn step(upgrade: &UpgradeStatus) -> Progress {
    Progress::Step(format!("{:?}: {}", upgrade.step, upgrade.message))
}

fn other_version(cluster: &PostgresCluster, wanted: i32) -> Option<Progress> {
    (cluster.spec.version != Some(wanted)).then(|| {
        Progress::Failed(
            "somebody, such as a GitOps tool, has changed spec.version; see `kubectl matriarch status`"
                .into(),
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::members;

    fn blocked(code: ObstacleCode, minute: u8) -> PostgresCluster {
        let upgrade = json!({"from": 17, "to": 18, "step": "Blocked", "message": "", "digest": "",
            "checkedAt": format!("2026-12-24T15:{minute}:00Z"), "obstacles": [{"code": code, "message": ""}]});
        members::example(json!({"version": 18}), &json!({"observedGeneration": 1, "upgrade": upgrade}))
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_outdated_or_transient_obstacle_is_waited_for() {
        let mut watch = UpgradeWatch::new(Goal::Check, 18);
        watch.distrust_last_check(&blocked(ObstacleCode::TrialFailed, 30));
        let mut waits = |code, minute| matches!(watch.progress(&blocked(code, minute)), Progress::Running(_));
        assert!(waits(ObstacleCode::TrialFailed, 30) && !waits(ObstacleCode::TrialFailed, 31));
        assert!(waits(ObstacleCode::Member, 31));
        tokio::time::advance(RECHECK_TIMEOUT).await;
        assert!(!waits(ObstacleCode::Member, 31));
    }

    #[test]
    fn a_cancellation_can_come_too_late() {
        let status = json!({"observedGeneration": 1, "pinned": {"version": 18, "agentImage": ""}});
        let progress = of_cancellation(&members::example(json!({"version": 17}), &status), 17);
        assert!(matches!(progress, Progress::Failed(_)), "{progress:?}");
    }
}
