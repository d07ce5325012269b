//! Upgrades clusters to the next major version while a client writes.

mod commits;
mod consumers;
mod definitions;
mod faults;
mod fixture;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use api::major_upgrade::ObstacleCode;
use libtest_mimic::Trial;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use crate::suite::trial;
pub(crate) use fixture::REMOVE_NEWER_OPTIONS;
use fixture::UpgradingCluster;

pub(crate) fn trials() -> Vec<Trial> {
    let mut trials = faults::trials();
    trials.extend([
        on_cluster("three-members", 3, three_members),
        on_cluster("max-pause", 2, max_pause),
        on_cluster("check-only", 1, check_only),
        on_cluster("single-member", 1, single_member),
        on_cluster("unicode-and-statistics", 1, definitions::unicode_and_statistics),
        on_cluster("late-untrusted-code", 1, definitions::late_untrusted_code),
        on_cluster("new-parameters", 1, definitions::new_parameters),
        on_cluster("pool-parameters", 1, definitions::pool_parameters),
        commits::in_flight(),
        consumers::leaving(),
    ]);
    trials
}

fn on_cluster(
    name: &str,
    members: u8,
    test: impl AsyncFnOnce(&UpgradingCluster) -> Result<()> + Send + 'static,
) -> Trial {
    let trial = trial(&format!("major-upgrade::{name}"), async move |binaries| {
        let upgrading = UpgradingCluster::new(binaries, members).await;
        let whole = async {
            upgrading.start().await?;
            test(&upgrading).await
        };
        Box::pin(whole).await.inspect_err(|_| upgrading.print_logs())
    });
    trial.with_kind("long upgrades")
}

/// Neither a check that passes nor one that finds an obstacle stops the server.
async fn check_only(upgrading: &UpgradingCluster) -> Result<()> {
    let leader = upgrading.leader()?;
    let postmaster = postgres::server::postmaster_pid(&leader.layout);

    upgrading.execute("CREATE TABLE public.obstacle (f regproc)").await?;
    let obstacles = upgrading.check().await?.obstacles;
    let is_named = obstacles
        .iter()
        .any(|it| it.code == ObstacleCode::TrialFailed && it.message.contains("public.obstacle"));
    ensure!(is_named, "the column is not named: {obstacles:?}");

    upgrading.execute("DROP TABLE public.obstacle").await?;
    let report = upgrading.check().await?;
    ensure!(report.obstacles.is_empty() && report.request.is_none(), "{report:?}");
    ensure!(report.estimated_pause_ms > Some(5000), "{report:?}");

    upgrading.cancel().await?;
    ensure!(postgres::server::postmaster_pid(&leader.layout) == postmaster, "the server has restarted");
    upgrading.verify_on_old_version().await?;

    let processes = upgrading.processes_of_next(leader);
    ensure!(processes.len() == 1, "programs are left: {processes:?}");
    signal(processes[0].0, Signal::TERM)?;
    upgrading.until("`next` ends on SIGTERM", || upgrading.processes_of_next(leader).is_empty()).await
}

async fn single_member(upgrading: &UpgradingCluster) -> Result<()> {
    upgrading.request(&json!({}));
    upgrading.verify_on_new_version().await?;
    upgrading.verify_as_leader(upgrading.leader()?).await
}

async fn three_members(upgrading: &UpgradingCluster) -> Result<()> {
    let (leader, inodes) = (upgrading.leader()?, upgrading.inodes().await?);
    upgrading.request(&json!({}));
    upgrading.verify_on_new_version().await?;
    ensure!(upgrading.leader()?.name == leader.name, "the leader has changed");
    ensure!(upgrading.inodes().await? == inodes, "a member has not kept its files");
    for member in &upgrading.cluster.members {
        upgrading.verify_as_leader(member).await?;
        member.replay().with_context(|| format!("{} does not replay", member.name))?;
    }
    Ok(())
}

/// `pg_upgrade` hangs while its old server runs. The leader gives up in time, and another attempt succeeds.
async fn max_pause(upgrading: &UpgradingCluster) -> Result<()> {
    let leader = upgrading.leader()?;
    let report = upgrading.check().await?;
    let max_pause_ms = 2 * report.estimated_pause_ms.with_context(|| format!("{report:?}"))?;
    let old_server = faults::OLD_SERVER.hold(upgrading, leader);
    upgrading.request(&json!({"maxPauseMs": max_pause_ms}));
    let held = upgrading.wait_for("the old server starts", || old_server.try_recv().ok()).await?;
    let program = upgrading.processes_of_next(leader).into_iter().find(|(_, name)| name == "pg_upgrade");
    signal(program.context("pg_upgrade does not run")?.0, Signal::STOP)?;
    drop(held);

    upgrading.verify_on_old_version().await?;
    let (pause, limit) = (upgrading.cluster.writer.take_longest_pause(), max_pause_ms.unsigned_abs());
    println!("with a maxPause of {limit} ms, writes paused for {pause:.1?}");
    ensure!(pause < Duration::from_millis(limit + 20_000), "the pause is too long");
    ensure!(upgrading.leader()?.name == leader.name, "the leader has changed");
    let failure = upgrading.wait_for("the failure is reported", || upgrading.report()?.failure).await?;
    ensure!(failure.contains("maxPause"), "{failure}");
    upgrading.until("the programs end", || upgrading.processes_of_next(leader).len() == 1).await?;

    upgrading.request(&json!({}));
    upgrading.verify_on_new_version().await
}

fn signal(pid: i32, signal: Signal) -> Result<()> {
    Ok(kill_process(Pid::from_raw(pid).context("no PID")?, signal)?)
}
