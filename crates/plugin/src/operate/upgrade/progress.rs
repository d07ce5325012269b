//! Reads from `status.upgrade` how far a check, an upgrade or its cancellation has come.

use std::time::Duration;

use api::PostgresCluster;
use api::major_upgrade::{ObstacleCode, UpgradeStatus, UpgradeStep};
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
    earlier_digest: Option<String>,
    blocked_since: Option<Instant>,
}

impl UpgradeWatch {
    pub(super) fn new(goal: Goal, to: i32) -> Self {
        Self { goal, to, earlier_digest: None, blocked_since: None }
    }

    /// An annotation does not change the generation, so only a new digest shows that the operator has seen it.
    pub(super) fn ignoring_result_in(self, earlier: &PostgresCluster) -> Self {
        Self { earlier_digest: status(earlier).map(|it| it.digest.clone()), ..self }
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
        let is_earlier = self.earlier_digest.as_ref() == Some(&upgrade.digest);
        match (upgrade.step, self.goal) {
            (UpgradeStep::Blocked | UpgradeStep::Checked | UpgradeStep::Failed, _) if is_earlier => {
                Progress::Unseen
            }
            (UpgradeStep::Blocked, _) if self.awaits_next_check(upgrade) => {
                Progress::Running(format!("waiting for the next check: {}", first_obstacle(upgrade)))
            }
            (UpgradeStep::Blocked, Goal::Check) => Progress::Doubtful(format!(
                "{name} cannot go to PostgreSQL {to} yet; remove these obstacles and repeat the command, or pass --cancel"
            )),
            (UpgradeStep::Blocked, Goal::Upgrade) => Progress::Doubtful(format!(
                "{name} goes to PostgreSQL {to} by itself once these obstacles are gone, unless you run \
                 `kubectl matriarch upgrade {name} -n {} --cancel`",
                cluster.namespace().unwrap_or_default()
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
        let may_pass = upgrade.obstacles.iter().all(|it| TRANSIENT.contains(&it.code));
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

    fn at_step(step: &str, code: ObstacleCode, digest: &str) -> PostgresCluster {
        let upgrade = json!({"from": 17, "to": 18, "step": step, "message": "", "digest": digest,
            "obstacles": [{"code": code, "message": ""}]});
        members::example(json!({"version": 18}), &json!({"observedGeneration": 1, "upgrade": upgrade}))
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_transient_obstacle_is_waited_for() {
        let mut watch = UpgradeWatch::new(Goal::Check, 18);
        let mut waits = |code| matches!(watch.progress(&at_step("Blocked", code, "")), Progress::Running(_));
        assert!(!waits(ObstacleCode::TrialFailed) && waits(ObstacleCode::Member));
        tokio::time::advance(RECHECK_TIMEOUT).await;
        assert!(!waits(ObstacleCode::Member));
    }

    #[test]
    fn the_result_of_an_earlier_command_does_not_count() {
        for step in ["Blocked", "Checked", "Failed"] {
            let [old, new] = ["old", "new"].map(|digest| at_step(step, ObstacleCode::TrialFailed, digest));
            let mut watch = UpgradeWatch::new(Goal::Check, 18).ignoring_result_in(&old);
            assert_eq!(watch.progress(&old), Progress::Unseen);
            assert_ne!(watch.progress(&new), Progress::Unseen);
        }
    }

    #[test]
    fn a_cancellation_can_come_too_late() {
        let status = json!({"observedGeneration": 1, "pinned": {"version": 18, "agentImage": ""}});
        let progress = of_cancellation(&members::example(json!({"version": 17}), &status), 17);
        assert!(matches!(progress, Progress::Failed(_)), "{progress:?}");
    }
}
