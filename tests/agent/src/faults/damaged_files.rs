//! Tests that a member whose control file is damaged or missing ends on SIGTERM. Otherwise its pod stays for
//! the whole grace period, and the member can neither be stopped nor cloned anew. A member without WAL says why
//! it is down.

use std::fs;

use anyhow::{Context as _, Result};
use libtest_mimic::Trial;
use rustix::process::{Pid, Signal, kill_process};

use crate::member::LocalMember;
use crate::suite::on_new_cluster;
use crate::test_cluster::{TestCluster, until};

pub(crate) fn trials() -> Vec<Trial> {
    vec![
        on_new_cluster("damaged-standby-ends", standby_ends),
        on_new_cluster("damaged-leader-ends", leader_ends).with_kind("long"),
        on_new_cluster("damaged-wal-is-named", missing_wal_is_named).with_kind("long"),
        on_new_cluster("damaged-wal-is-named-after-a-stop", missing_wal_is_named_after_a_stop)
            .with_kind("long"),
    ]
}

async fn standby_ends(cluster: &TestCluster) -> Result<()> {
    cluster.start_both().await?;
    let standby = cluster.member("pg-1");
    crash_without_control_file(standby).await?;
    fs::write(standby.layout.data().join("global/pg_control"), "broken")?;
    expect_end_on_sigterm(standby).await
}

async fn leader_ends(cluster: &TestCluster) -> Result<()> {
    cluster.start_both().await?;
    let leader = cluster.member("pg-0");
    crash_without_control_file(leader).await?;
    expect_end_on_sigterm(leader).await
}

/// The server resets the agent's connection as it exits. The status must have the server's reason instead.
async fn missing_wal_is_named(cluster: &TestCluster) -> Result<()> {
    cluster.start_first().await?;
    expect_problem_without_wal(
        cluster,
        "PostgreSQL does not start: could not locate a valid checkpoint record",
    )
    .await
}

/// After a clean stop, the agent reads the WAL itself and never starts the server, so there is nothing to quote.
async fn missing_wal_is_named_after_a_stop(cluster: &TestCluster) -> Result<()> {
    cluster.start_first().await?;
    expect_end_on_sigterm(cluster.member("pg-0")).await?;
    expect_problem_without_wal(cluster, "files in pg_wal are missing or damaged").await
}

async fn expect_problem_without_wal(cluster: &TestCluster, expected: &str) -> Result<()> {
    let member = cluster.member("pg-0");
    member.kill();
    for entry in fs::read_dir(member.layout.data().join("pg_wal"))? {
        let path = entry?.path();
        if path.is_file() {
            fs::remove_file(path)?;
        }
    }
    member.start();
    until("the cause in the member's problem", || {
        let status = cluster.status();
        let mut problems =
            status["members"].as_array().into_iter().flatten().filter_map(|it| it["problem"].as_str());
        problems.any(|it| it.contains(expected)).then_some(()).ok_or_else(|| status.to_string())
    })
    .await
}

/// A running server could overwrite a damaged control file, but does not create a missing one.
async fn crash_without_control_file(member: &LocalMember) -> Result<()> {
    let data = member.layout.data();
    let lock = fs::read_to_string(data.join("postmaster.pid"))?;
    let postmaster = lock.lines().next().and_then(|pid| Pid::from_raw(pid.parse().ok()?));
    fs::remove_file(data.join("global/pg_control"))?;
    // The server may have crashed by itself already.
    let _ = kill_process(postmaster.context("no postmaster runs")?, Signal::KILL);
    until("the end of PostgreSQL", || member.process("").map_or(Ok(()), |pid| Err(format!("{pid} runs"))))
        .await
}

async fn expect_end_on_sigterm(member: &LocalMember) -> Result<()> {
    member.terminate();
    until("the end of the container", || {
        if member.has_processes() { Err(format!("{} runs", member.name)) } else { Ok(()) }
    })
    .await
}
