//! Upgrades from the last release while clients write: first the operator, which goes back once, and then the members.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use api::health::Kind;
use serde_json::{Value, json};

use super::{CURRENT, EARLIER, Operator, start_times, wait_for_agents, wait_for_work_mem};
use crate::client::{ClientOptions, ClientPod};
use crate::cluster::{Cluster, merge};
use crate::faults::Fault;
use crate::scenarios::backup::generated_key;
use crate::scenarios::failover::run_fault_on;
use crate::scenarios::pools::wait_for_answer;
use crate::scenarios::proxy::sidecar;
use crate::scenarios::teams::Teams;
use crate::steps::expect_condition;
use crate::world::E2eWorld;

/// A second tag for the PostgreSQL image in use. The tag simulates a newer minor version.
const NEWER_POSTGRES: &str = "rig.test/postgres:17-newer";

/// A cluster that the earlier release has made, and a client that writes to it.
struct Running {
    cluster: Cluster,
    instances: usize,
    manifest: Value,
    client: ClientPod,
    started: BTreeMap<String, String>,
}

/// Fails if a change of the operator restarts PostgreSQL, if an operator cannot work with the earlier agents, or if
/// rows, roles, backups, the pool or the earlier side-car do not survive the replacement of the members.
pub(super) async fn replace_members(world: &E2eWorld, operator: &Operator, namespace: &str) -> Result<()> {
    operator.install_earlier(world).await?;
    let backup = generated_key::start_store(world, namespace).await?;
    let features = json!({"backup": backup, "pools": [{"name": "reporting", "role": "reporting"}]});
    let mut clusters = Vec::new();
    for (name, instances, spec) in [("pg", 3, features), ("pair", 2, json!({})), ("single", 1, json!({}))] {
        clusters.push(Box::pin(Running::start(world, namespace, name, instances, &spec)).await?);
    }
    let pg = clusters[0].cluster.clone();
    generated_key::back_up(world, &pg).await?;
    let teams = Teams::install(world, &pg).await?;
    let objects = teams.grant_by_namespace(world, &pg).await?;
    pg.patch(world, &json!({"spec": {"proxy": {}}})).await?;
    expect_condition(world, &pg, Kind::ProxyReady, "True", "2 of 2").await?;
    let with_sidecar = sidecar::start(world, &pg).await?;
    let image = pg.snapshot(world).await?.leader_pod()?.image.clone().context("a pod has no image")?;
    for node in world.nodes().await? {
        world.rig(&["shell", &node, "ctr", "images", "tag", "--force", &image, NEWER_POSTGRES]).await?;
    }

    operator.install_current(world, &json!({})).await?;
    expect_edits_without_restart(world, &clusters, "5MB").await?;
    // A downgrade is supported only now, while all members have the earlier agent.
    operator.install_earlier(world).await?;
    expect_edits_without_restart(world, &clusters, "6MB").await?;
    teams.expect_kept(world, &pg, &objects).await?;

    operator.install_current(world, &json!({})).await?;
    for Running { cluster, manifest, .. } in &clusters {
        // The manifest of two members lacks `whenShort`, and applies only because the old default is stored.
        Cluster::minimal(world, namespace, manifest).await?;
        cluster.patch(world, &json!({"spec": {"update": {"strategy": "manual"}}})).await?;
    }
    operator.install_current(world, &json!({"postgresImages": {"17": NEWER_POSTGRES}})).await?;
    for Running { cluster, .. } in &clusters {
        expect_condition(world, cluster, Kind::UpdateWaiting, "True", NEWER_POSTGRES).await?;
    }
    expect_edits_without_restart(world, &clusters, "7MB").await?;
    teams.expect_kept(world, &pg, &objects).await?;
    expect_condition(world, &pg, Kind::ProxyReady, "True", "2 of 2").await?;

    for running in clusters {
        Box::pin(running.fail_over_and_replace(world)).await?;
    }
    with_sidecar.open_session(sidecar::FOR_WRITES).await?.close().await?;
    teams.expect_reinstall(world, &pg).await?;
    teams.expect_kept(world, &pg, &objects).await?;
    Box::pin(generated_key::restore_old_and_new(world, &pg)).await?;
    wait_for_answer(world, &pg, "pg--reporting-0", "SELECT count(*) FROM kept", "3").await?;
    teams.remove(world).await
}

impl Running {
    async fn start(
        world: &E2eWorld,
        namespace: &str,
        name: &str,
        instances: usize,
        spec: &Value,
    ) -> Result<Self> {
        let mut manifest = json!({"metadata": {"name": name}, "spec": spec});
        merge(&mut manifest, &json!({"spec": {"instances": instances}}));
        let cluster = Cluster::minimal(world, namespace, &manifest).await?;
        wait_for_agents(world, &cluster, instances, EARLIER).await?;
        let options = ClientOptions { only_kept: true, ..ClientOptions::default() };
        let client = ClientPod::start(world, &cluster, &options).await?;
        let started = start_times(world, &cluster).await?;
        Ok(Self { cluster, instances, manifest, client, started })
    }

    async fn fail_over_and_replace(self, world: &E2eWorld) -> Result<()> {
        let Self { cluster, instances, client, .. } = self;
        if instances > 2 {
            // The user takes the new default while the earlier agents still run.
            cluster.patch(world, &json!({"spec": {"durability": {"whenShort": null}}})).await?;
        }
        if instances > 1 {
            run_fault_on(world, &cluster, Fault::Delete, instances).await?;
        }
        cluster.patch(world, &json!({"spec": {"update": {"strategy": "automatic"}}})).await?;
        wait_for_agents(world, &cluster, instances, CURRENT).await?;
        client.finish(world, &cluster).await
    }
}

/// Sets `work_mem` and waits until it takes effect. This shows that the operator and the agents work
/// together, even if their versions differ.
async fn expect_edits_without_restart(world: &E2eWorld, clusters: &[Running], value: &str) -> Result<()> {
    for Running { cluster, started, .. } in clusters {
        cluster.set_parameter(world, "work_mem", value).await?;
        wait_for_work_mem(world, cluster, value).await?;
        let now = start_times(world, cluster).await?;
        ensure!(now == *started, "PostgreSQL has restarted: {started:?} became {now:?}");
    }
    Ok(())
}
