//! Kills the operator, containers and the leader's node in an upgrade. `tests/agent` crashes each single step.

use anyhow::{Context, Result, ensure};
use api::major_upgrade::UpgradeStep;
use api::names::{self, paths};
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;

use super::writers::{Workload, Writers, measure_pause};
use super::{
    MAX_PAUSE_SECONDS, RELATIONS, create, ensure_same_files, identify_files, request, verify_leader,
    wait_for_step, wait_until_settled,
};
use crate::cluster::{Cluster, HANG_LIMIT, HEAL_TIMEOUT};
use crate::faults::{self, Fault, exec};
use crate::plugin::PluginUser;
use crate::scenarios::proxy::{PROXIED, proxies, wait_for_proxies};
use crate::snapshot::{ClusterSnapshot, MemberPod};
use crate::steps::sql;
use crate::wait;
use crate::workbench::Workbench;
use crate::world::E2eWorld;

const FROM: i32 = 17;
const TO: i32 = 18;

/// What the leader loses while `pg_upgrade` runs.
#[derive(Clone, Copy, Debug)]
enum LeaderLoss {
    NextContainer,
    PostgresContainer,
    Node,
}

/// Fails unless each fault before the commit leads back and those after it lead on, with all sessions and rows.
pub(crate) async fn before_and_after_commit(world: &E2eWorld) -> Result<()> {
    let cluster = create(world, &json!({"version": FROM})).await?;
    sql(world, &cluster, RELATIONS).await?;
    request(world, &cluster, TO, &json!({"withoutBackup": true, "checkOnly": true})).await?;
    wait_for_step(world, &cluster, UpgradeStep::Preparing).await?;
    Fault::OperatorKilled.inject(world, &cluster, cluster.snapshot(world).await?.leader_pod()?).await?;
    wait_for_step(world, &cluster, UpgradeStep::Checked).await?;
    for loss in [LeaderLoss::NextContainer, LeaderLoss::PostgresContainer, LeaderLoss::Node] {
        let attempt = Box::pin(fail_before_commit(world, &cluster, loss));
        while_writing(world, &cluster, attempt).await.with_context(|| format!("{loss:?}"))?;
    }
    let files = identify_files(world, &cluster).await?;
    while_writing(world, &cluster, Box::pin(fail_after_commit(world, &cluster))).await?;
    wait_until_settled(world, &cluster).await?;
    ensure_same_files(world, &cluster, &files).await?;
    verify_leader(world, &cluster).await
}

/// The clients and their proxy are on another node than the leader.
async fn while_writing(
    world: &E2eWorld,
    cluster: &Cluster,
    attempt: impl Future<Output = Result<()>>,
) -> Result<()> {
    wait_for_proxies(world, cluster).await?;
    let node = cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?.leader_pod()?.node.clone();
    let proxy = proxies(world, cluster).await?.into_iter().find(|proxy| proxy.node != node);
    let proxy = proxy.context("the proxies share the leader's node")?;
    let bench = Workbench::start(world, cluster, proxy.node.as_deref()).await?;
    let uri =
        format!("{}&hostaddr={}", bench.uri(PROXIED).await?, proxy.ip.context("the proxy has no address")?);
    let writers = Writers::start(&bench, &uri, Workload::Inserts).await?;
    attempt.await?;
    writers.finish(world, cluster).await?;
    bench.delete().await
}

async fn fail_before_commit(world: &E2eWorld, cluster: &Cluster, loss: LeaderLoss) -> Result<()> {
    let before = begin_attempt(world, cluster).await?;
    let leader = before.leader_pod()?;
    let output = format!("{}.upgrade/pg_upgrade_output.d", paths::PGDATA);
    let exists =
        async || exec(world, &cluster.namespace, &leader.name, &["test", "-d", &output]).await.map(Ok);
    wait::until("pg_upgrade runs", HANG_LIMIT, exists).await?;
    world.say(format!("{} loses its {loss:?}", leader.name));
    match loss {
        LeaderLoss::NextContainer => kill(world, cluster, leader, names::NEXT_CONTAINER).await?,
        LeaderLoss::PostgresContainer => kill(world, cluster, leader, names::CONTAINER).await?,
        LeaderLoss::Node => Fault::NodePower.inject(world, cluster, leader).await?,
    }
    wait_until_serving(world, cluster, &before, FROM).await?;
    faults::end_all(world).await?;
    wait_for_step(world, cluster, UpgradeStep::Failed).await?;
    cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await.map(drop)
}

/// Without the operator and the leader, the command that `explain` names must end the pause.
async fn fail_after_commit(world: &E2eWorld, cluster: &Cluster) -> Result<()> {
    let user = PluginUser::new(world, &cluster.namespace, "edit").await?;
    let before = begin_attempt(world, cluster).await?;
    Fault::OperatorDown.inject(world, cluster, before.leader_pod()?).await?;
    let is_committed = |seen: &ClusterSnapshot| seen.record.as_ref().is_some_and(|it| it.upgraded.is_some());
    let committed = cluster.wait_until(world, "the commit", HEAL_TIMEOUT, is_committed).await?;
    let explain = async || user.expect_words(3, "explain", "If it is down, run").await.map(Ok);
    let explained = wait::until("explain names the command", HANG_LIMIT, explain).await?;
    world.say(&explained);

    Fault::NodePower.inject(world, cluster, committed.leader_pod()?).await?;
    for (standby, container) in committed.standbys().zip([names::CONTAINER, names::NEXT_CONTAINER]) {
        kill(world, cluster, standby, container).await?;
    }
    let command = explained.split('`').nth(1).context("explain names no command")?;
    let output = user.command("sh").args(["-c", command]).output().await?;
    ensure!(output.status.success(), "{command}: {output:?}");
    wait_until_serving(world, cluster, &committed, TO).await?;
    measure_pause(world, cluster, TO).await?;
    faults::end_all(world).await?;
    wait_for_step(world, cluster, UpgradeStep::Done).await.map(drop)
}

/// Another `maxPause` allows another attempt.
async fn begin_attempt(world: &E2eWorld, cluster: &Cluster) -> Result<ClusterSnapshot> {
    let max_pause = format!("{}s", MAX_PAUSE_SECONDS + u64::from(world.next_number()));
    request(world, cluster, TO, &json!({"maxPause": max_pause})).await?;
    let has_begun = |seen: &ClusterSnapshot| seen.record.as_ref().is_some_and(|it| it.upgrade.is_some());
    cluster.wait_until(world, "the attempt begins", HEAL_TIMEOUT, has_begun).await
}

async fn wait_until_serving(
    world: &E2eWorld,
    cluster: &Cluster,
    before: &ClusterSnapshot,
    major: i32,
) -> Result<()> {
    let serves = |seen: &ClusterSnapshot| {
        seen.epoch() > before.epoch() && seen.record.as_ref().is_some_and(|it| it.fence_xid.is_some())
    };
    let after = cluster.wait_until(world, "a leader serves again", HEAL_TIMEOUT, serves).await?;
    let ask = async || sql(world, cluster, "SHOW server_version").await.map(Ok);
    let version = wait::until("the leader answers", HANG_LIMIT, ask).await?;
    ensure!(version.starts_with(&major.to_string()), "PostgreSQL {version} serves instead of {major}");
    world.say(format!("{:.1?} {} serves {version}", cluster.applied.elapsed(), after.leader_pod()?.name));
    Ok(())
}

async fn kill(world: &E2eWorld, cluster: &Cluster, member: &MemberPod, container: &str) -> Result<()> {
    let pod = world.api::<Pod>(&cluster.namespace).get(&member.name).await?;
    let mut containers = pod.status.and_then(|it| it.container_statuses).into_iter().flatten();
    let id = containers.find(|it| it.name == container).and_then(|it| it.container_id);
    let id = id.with_context(|| format!("{} has no container {container}", member.name))?;
    faults::kill_container(world, member.node.as_deref().context("the pod has no node")?, &id, 1).await
}
