//! The operator's NetworkPolicy and the manual's rules, while they are enforced.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::names::{self, labels, ports};
use k8s_openapi::api::{core::v1::Pod, networking::v1::NetworkPolicy};
use kube::api::{LogParams, Patch, PatchParams};
use serde_json::{Value, json};

use super::failover::run_fault_on;
use crate::cluster::{Cluster, FORM_TIMEOUT, HANG_LIMIT, HEAL_TIMEOUT};
use crate::faults::{Fault, exec};
use crate::policies::Denial;
use crate::snapshot::ClusterSnapshot;
use crate::wait;
use crate::walkthrough::ManualWalkthrough;
use crate::workbench::Workbench;
use crate::world::E2eWorld;

const PAGE: &str = include_str!("../../../../docs/access.md");
/// A member logs this when it takes a peer for dead without waiting for its silence.
const DEATH_NOTICED: &str = "a peer refuses connections";
/// Longer than the standbys need to react to a killed agent.
const OBSERVATION_TIME: Duration = Duration::from_secs(3);

/// Fails if an application reaches an internal port, or if a policy keeps the standbys from telling a dead
/// container from a restarting agent.
pub(crate) async fn enforced(world: &E2eWorld) -> Result<()> {
    world.policy_denial.set(Some(Denial::Reject));
    let cluster = world.new_cluster().await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let application = Workbench::start(world, &cluster, None).await?;
    expect_closed_ports(world, &cluster, &application, Denial::Reject).await?;
    let noticed = deaths_noticed(world, &cluster, &before).await?;
    for _ in 0..2 {
        Fault::AgentKilled.inject(world, &cluster, before.leader_pod()?).await?;
        tokio::time::sleep(OBSERVATION_TIME).await;
        cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?.ensure_untouched_since(&before)?;
    }
    ensure!(
        deaths_noticed(world, &cluster, &before).await? == noticed,
        "a restarting agent was taken for dead"
    );

    world.policy_denial.set(Some(Denial::Drop));
    expect_closed_ports(world, &cluster, &application, Denial::Drop).await?;
    ensure!(
        is_kill_noticed(world, &cluster).await?,
        "the standbys had to wait for the dead leader's silence"
    );

    let mut rules: Vec<Value> =
        serde_json::from_value(ManualWalkthrough::new(world, &[PAGE]).await?.yaml("port: 8007")?)?;
    rules.push(json!({"ports": [{"port": ports::POSTGRES}, {"port": ports::HTTP}]}));
    replace_policy(world, &cluster, &rules).await?;
    expect_closed_ports(world, &cluster, &application, Denial::Drop).await?;
    expect_liveness_port(world, &cluster, None).await?;

    world.say("for comparison, with the liveness port closed to members:");
    rules.retain(|rule| rule["ports"][0]["port"] != ports::LIVE);
    replace_policy(world, &cluster, &rules).await?;
    expect_liveness_port(world, &cluster, Some(Denial::Drop)).await?;
    ensure!(!is_kill_noticed(world, &cluster).await?, "the closed port made no difference");
    Ok(())
}

/// Applies a user's policy, and waits until the operator has removed its own.
pub(super) async fn replace_policy(world: &E2eWorld, cluster: &Cluster, ingress: &[Value]) -> Result<()> {
    let policy = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "mine"},
        "spec": {"podSelector": {"matchLabels": {labels::CLUSTER: cluster.name}}, "ingress": ingress},
    });
    let policies = world.api::<NetworkPolicy>(&cluster.namespace);
    policies.patch("mine", &PatchParams::apply("matriarch-e2e"), &Patch::Apply(policy)).await?;
    wait::until("the operator removes its policy", HANG_LIMIT, async || {
        wait::when(policies.get_opt(&names::network_policy(&cluster.name)).await?.is_none(), || {
            "it exists".into()
        })
    })
    .await
}

/// Tries every member, so that both a route between nodes and a node's bridge are covered.
async fn expect_closed_ports(
    world: &E2eWorld,
    cluster: &Cluster,
    application: &Workbench<'_>,
    denial: Denial,
) -> Result<()> {
    let expected = [
        (ports::LIVE, Some(denial)),
        (ports::PEER, Some(denial)),
        (ports::POSTGRES, None),
        (ports::HTTP, None),
    ];
    let seen = cluster.snapshot(world).await?;
    let members = seen.members.iter().map(async |member| {
        let address = member.ip.as_deref().context("a member has no address")?;
        for (port, denial) in expected {
            expect_answer(address, port, denial, async |command| application.run(command).await).await?;
        }
        anyhow::Ok(())
    });
    futures::future::try_join_all(members).await.map(drop)
}

async fn expect_liveness_port(world: &E2eWorld, cluster: &Cluster, denial: Option<Denial>) -> Result<()> {
    let seen = cluster.snapshot(world).await?;
    let standby = seen.standbys().next().context("there is no standby")?;
    let leader = seen.leader_pod()?.ip.as_deref().context("the leader has no address")?;
    expect_answer(leader, ports::LIVE, denial, async |command| {
        exec(world, &cluster.namespace, &standby.name, command).await
    })
    .await
}

/// Waits until a connection is denied in this way, or with `None` accepted. `run` runs a command in the client's pod.
pub(super) async fn expect_answer(
    address: &str,
    port: u16,
    denial: Option<Denial>,
    run: impl AsyncFn(&[&str]) -> Result<String>,
) -> Result<()> {
    let script = format!("timeout 1 bash -c ': < /dev/tcp/{address}/{port}'; echo $?");
    let expected = match denial {
        None => "0",
        Some(Denial::Reject) => "1",
        Some(Denial::Drop) => "124",
    };
    wait::until(&format!("port {port} of {address} has the denial {denial:?}"), HANG_LIMIT, async || {
        let status = run(&["sh", "-c", &script]).await?;
        wait::when(status.trim() == expected, || format!("exit status {status}"))
    })
    .await
}

/// Kills the leader's container under load. Returns whether a standby saw that from refused connections.
async fn is_kill_noticed(world: &E2eWorld, cluster: &Cluster) -> Result<bool> {
    let before = cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    let noticed = deaths_noticed(world, cluster, &before).await?;
    Box::pin(run_fault_on(world, cluster, Fault::Container, 3)).await?;
    Ok(deaths_noticed(world, cluster, &before).await? > noticed)
}

async fn deaths_noticed(world: &E2eWorld, cluster: &Cluster, seen: &ClusterSnapshot) -> Result<usize> {
    let mut count = 0;
    for standby in seen.standbys() {
        let log = world.api::<Pod>(&cluster.namespace).logs(&standby.name, &LogParams::default()).await?;
        count += log.matches(DEATH_NOTICED).count();
    }
    Ok(count)
}
