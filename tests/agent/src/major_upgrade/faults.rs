//! Strikes a member after each step of an upgrade. Before the commit, the cluster must return to the old version,
//! so all those attempts share one cluster. After the commit it must go on to the new one.

use std::sync::mpsc::Receiver;

use anyhow::{Context as _, Result, ensure};
use api::names;
use libtest_mimic::Trial;
use serde_json::json;

use super::fixture::UpgradingCluster;
use super::on_cluster;
use crate::member::LocalMember;
use crate::objects::CLUSTER;
use crate::state;
use crate::steps::HeldAgent;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    Agent,
    Container,
    Next,
    /// Both containers, until another member serves.
    Node,
    /// The same when the election needs the seals of restarted standbys, so that a user must force it.
    AwaitedNode,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Check,
    Pause,
    Committed,
}

/// The first step of an agent in this stage whose name starts with `step`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct FaultPoint {
    name: &'static str,
    stage: Stage,
    step: &'static str,
}

const fn point(name: &'static str, stage: Stage, step: &'static str) -> FaultPoint {
    FaultPoint { name, stage, step }
}

const TRIAL: FaultPoint = point("trial", Stage::Check, "the new pg_restore has begun");
pub(super) const BEGIN: FaultPoint = point("begin", Stage::Pause, "api: update leases");
const STOP: FaultPoint = point("stop", Stage::Pause, "supervisor: fast stop");
pub(super) const OLD_SERVER: FaultPoint = point("old-server", Stage::Pause, "supervisor: private start");
const CONVERTED: FaultPoint = point("converted", Stage::Pause, "the new pg_upgrade has ended");
const PACKED: FaultPoint = point("packed", Stage::Pause, "wrote matriarch/upgrade.json");
/// This one is a standby's step.
const LINKED: FaultPoint = FaultPoint { name: "linked", ..PACKED };
const BEFORE_COMMIT: [FaultPoint; 7] = [TRIAL, BEGIN, STOP, OLD_SERVER, CONVERTED, PACKED, LINKED];

const COMMIT: FaultPoint = point("commit", Stage::Committed, "api: update leases");
const SWITCH: FaultPoint = point("switch", Stage::Committed, "moved pgdata to");
const START: FaultPoint = point("start", Stage::Committed, "supervisor: start");
const ANALYSE: FaultPoint = point("analyse", Stage::Committed, "sql: analyse");
/// The steps that every member takes in the new image.
const IN_NEW_IMAGE: [FaultPoint; 4] = [
    SWITCH,
    point("switched", Stage::Committed, "moved pgdata.upgrade to"),
    point("unmarked", Stage::Committed, "removed matriarch/upgrade.json"),
    START,
];

pub(super) fn trials() -> Vec<Trial> {
    let mut trials = Vec::new();
    for (name, fault, members) in [
        ("kill-agent", Fault::Agent, 2),
        ("kill-container", Fault::Container, 2),
        ("lose-leader", Fault::Node, 3),
    ] {
        trials.push(on_cluster(&format!("{name}::before-commit"), members, async move |upgrading| {
            fail_attempts(upgrading, fault, &BEFORE_COMMIT).await?;
            succeed_despite(upgrading, fault, &[], &[]).await
        }));
    }
    for (name, fault) in [("kill-agent", Fault::Agent), ("kill-container", Fault::Container)] {
        trials.push(on_cluster(&format!("{name}::after-commit"), 2, async move |upgrading| {
            let and = |first| [&[first][..], &IN_NEW_IMAGE].concat();
            succeed_despite(upgrading, fault, &and(COMMIT), &and(LINKED)).await
        }));
    }
    for (point, fault) in
        [(COMMIT, Fault::Node), (SWITCH, Fault::Node), (START, Fault::AwaitedNode), (ANALYSE, Fault::Node)]
    {
        trials.push(on_cluster(&format!("lose-leader::at-{}", point.name), 3, async move |upgrading| {
            succeed_despite(upgrading, fault, &[point], &[]).await
        }));
    }
    trials.push(on_cluster("kill-next", 2, async |upgrading| {
        fail_attempts(upgrading, Fault::Next, &[TRIAL, STOP, OLD_SERVER]).await?;
        succeed_despite(upgrading, Fault::Next, &[PACKED, COMMIT], &[LINKED]).await
    }));
    trials
}

impl FaultPoint {
    pub(super) fn hold(self, upgrading: &UpgradingCluster, member: &LocalMember) -> Receiver<HeldAgent> {
        let api = upgrading.cluster.api.clone();
        let stage = move || match state::record(api.get("leases", &names::lease(CLUSTER))?)? {
            record if record.upgraded.is_some() => Some(Stage::Committed),
            record if record.upgrade.is_some() => Some(Stage::Pause),
            _ => Some(Stage::Check),
        };
        upgrading
            .cluster
            .steps
            .hold(&member.name, move |step| step.starts_with(self.step) && stage() == Some(self.stage))
    }
}

impl Fault {
    /// What this leaves stopped, [`UpgradingCluster::start_containers`] brings back.
    async fn strike(self, upgrading: &UpgradingCluster, member: &LocalMember, held: HeldAgent) -> Result<()> {
        match self {
            Self::Agent => member.kill_agent(),
            Self::Container => {
                member.kill();
                member.start();
            }
            Self::Next => upgrading.kill_next(member),
            Self::Node | Self::AwaitedNode => {
                member.kill();
                upgrading.kill_next(member);
            }
        }
        drop(held);
        if self == Self::AwaitedNode {
            let waits = |it: &&LocalMember| it.log(true).contains("awaitsVoters");
            let waiting = || upgrading.cluster.members.iter().find(waits);
            let waiting = upgrading.wait_for("a standby awaits the leader", waiting).await?;
            let promote = json!({"member": waiting.name, "epoch": upgrading.record().epoch});
            upgrading.cluster.change_settings(&json!({"promote": promote}));
        }
        if matches!(self, Self::Node | Self::AwaitedNode) {
            upgrading.wait_for_writes().await
        } else {
            Ok(())
        }
    }
}

/// Makes one attempt for each point, and strikes the leader there.
async fn fail_attempts(upgrading: &UpgradingCluster, fault: Fault, points: &[FaultPoint]) -> Result<()> {
    for point in points {
        fail_attempt(upgrading, fault, *point)
            .await
            .with_context(|| format!("the fault at `{}`", point.name))?;
    }
    Ok(())
}

async fn fail_attempt(upgrading: &UpgradingCluster, fault: Fault, point: FaultPoint) -> Result<()> {
    let leader = upgrading.leader()?;
    let reached = point.hold(upgrading, if point == LINKED { standby(upgrading)? } else { leader });
    upgrading.request(&json!({"mayBegin": point.stage == Stage::Pause}));
    let held =
        upgrading.wait_for(&format!("the fault at `{}`", point.name), || reached.try_recv().ok()).await?;
    fault.strike(upgrading, leader, held).await?;
    upgrading.wait_for_failure().await?;
    upgrading.start_containers();
    upgrading.verify_on_old_version().await
}

/// Strikes the leader and a standby at each of their points, all in one upgrade.
async fn succeed_despite(
    upgrading: &UpgradingCluster,
    fault: Fault,
    of_leader: &[FaultPoint],
    of_standby: &[FaultPoint],
) -> Result<()> {
    let (leader, standby, inodes) = (upgrading.leader()?, standby(upgrading)?, upgrading.inodes().await?);
    let points = of_leader.iter().map(|it| (leader, it)).chain(of_standby.iter().map(|it| (standby, it)));
    let mut pending: Vec<_> =
        points.map(|(member, it)| (member, it.name, it.hold(upgrading, member))).collect();
    upgrading.request(&json!({}));
    while !pending.is_empty() {
        let awaited: Vec<_> =
            pending.iter().map(|(member, name, _)| format!("{} {name}", member.name)).collect();
        let reached =
            || pending.iter().enumerate().find_map(|(index, it)| Some((index, it.2.try_recv().ok()?)));
        let (index, held) = upgrading.wait_for(&format!("a fault of {awaited:?}"), reached).await?;
        fault.strike(upgrading, pending.remove(index).0, held).await?;
        upgrading.start_containers();
    }
    upgrading.verify_on_new_version().await?;
    for ((member, before), now) in upgrading.cluster.members.iter().zip(inodes).zip(upgrading.inodes().await?)
    {
        ensure!(before == now, "{} was cloned", member.name);
    }
    upgrading.verify_as_leader(standby).await
}

fn standby(upgrading: &UpgradingCluster) -> Result<&LocalMember> {
    let leader = upgrading.leader()?;
    upgrading.cluster.members.iter().find(|it| it.name != leader.name).context("there is no standby")
}
