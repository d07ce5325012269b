//! Creates clusters with an earlier revision of Matriarch, then upgrades and downgrades the operator and the
//! members. The clusters must keep accepting writes.

mod proxies;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use api::conditions::types;
use api::names::labels;
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use serde_json::{Value, json};

use super::backup::generated_key;
use super::chart::HelmRelease;
use super::control::start_times;
use super::failover::run_fault_on;
use super::teams::Teams;
use crate::client::{ClientOptions, ClientPod};
use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::faults::Fault;
use crate::steps::{expect_condition, sql};
use crate::wait;
use crate::world::E2eWorld;
use proxies::EarlierProxies;

/// A second tag for the PostgreSQL image in use. The tag simulates a newer minor version.
const NEWER_POSTGRES: &str = "rig.test/postgres:17-newer";

pub(crate) async fn upgrade_and_downgrade(world: &E2eWorld) -> Result<()> {
    let tree =
        std::env::var_os("MATRIARCH_EARLIER_TREE").context("run this by `cargo xtask test e2e upgrade`")?;
    let (release, namespace) = (HelmRelease::read(world).await?, world.namespace("upgrade").await?);
    let outcome = Box::pin(change_versions(world, &release, &PathBuf::from(tree), &namespace)).await;
    release.restore(world).await?;
    outcome?;
    world.remove_namespace(&namespace).await
}

async fn change_versions(
    world: &E2eWorld,
    release: &HelmRelease,
    tree: &Path,
    namespace: &str,
) -> Result<()> {
    // The chart of the first release supports neither image digests nor PostgreSQL 19.
    let mut earlier = json!({"image": {"tag": "earlier", "digest": null}, "postgresImages": {"19": null}});
    release.install(world, tree, &earlier).await?;
    let definition = std::fs::read_to_string(tree.join("crds/postgresclusters.yaml"))?;
    let backup = provide_backup(world, namespace, &definition).await?;
    let backup_of = |name: &str| backup.as_ref().filter(|_| name == "pg");
    let mut running = Vec::new();
    for (name, instances) in [("pg", 3), ("pair", 2), ("single", 1)] {
        let cluster = apply_manifest(world, namespace, name, instances, backup_of(name)).await?;
        wait_for_agents(world, &cluster, instances, ":earlier").await?;
        if backup_of(name).is_some() {
            generated_key::back_up(world, &cluster).await?;
        }
        let options = ClientOptions { only_kept: true, secret_key: Some("uri"), ..ClientOptions::default() };
        let client = ClientPod::start(world, &cluster, &options).await?;
        running.push((start_times(world, &cluster, &client).await?, cluster, instances, client));
    }
    // The first release has no PostgresRoles.
    let mut shared = None;
    let knows_namespaces = definition.contains("databaseAssignments");
    if tree.join("crds/postgresroles.yaml").exists() {
        let teams = Teams::install(world, &running[0].1).await?;
        let objects = if knows_namespaces {
            teams.grant_by_namespace(world, &running[0].1).await?
        } else {
            teams.grant_across(world, &running[0].1).await?
        };
        shared = Some((objects, teams));
    }
    let first = running[0].1.clone();
    let proxies = EarlierProxies::start(world, &first, tree).await?;
    let proxies_of = |cluster: &Cluster| proxies.as_ref().filter(|_| cluster.name == first.name);
    let image =
        running[0].1.snapshot(world).await?.leader_pod()?.image.clone().context("a pod has no image")?;
    for node in world.nodes().await? {
        world.rig(&["shell", &node, "ctr", "images", "tag", "--force", &image, NEWER_POSTGRES]).await?;
    }

    release.restore(world).await?;
    for (_, cluster, instances, _) in &running {
        // The manifest of two members lacks `whenShort`, and applies only because the old default is stored.
        apply_manifest(world, namespace, &cluster.name, *instances, backup_of(&cluster.name)).await?;
        cluster.patch(world, &json!({"spec": {"update": {"strategy": "manual"}}})).await?;
    }
    release.install(world, &world.tree, &json!({"postgresImages": {"17": NEWER_POSTGRES}})).await?;
    for (started, cluster, instances, client) in &mut running {
        expect_condition(world, cluster, types::UPDATE_WAITING, "True", NEWER_POSTGRES).await?;
        set_work_mem(world, cluster, "5MB").await?;
        let now = start_times(world, cluster, client).await?;
        ensure!(now == *started, "the upgrade has restarted PostgreSQL");
        let teams = shared.as_ref().filter(|_| cluster.name == "pg");
        if let Some((objects, teams)) = teams {
            if !knows_namespaces {
                teams.expect_grants_reviewed(world).await?;
            }
            teams.expect_kept(world, cluster, objects).await?;
        }
        if let Some(proxies) = proxies_of(cluster) {
            proxies.expect_reported().await?;
        }
        if *instances > 2 {
            // The user takes the new default while the earlier agents still run.
            cluster.patch(world, &json!({"spec": {"durability": {"whenShort": null}}})).await?;
        }
        if *instances > 1 {
            run_fault_on(world, cluster, Fault::Delete, *instances).await?;
        }
        cluster.patch(world, &json!({"spec": {"update": {"strategy": "automatic"}}})).await?;
        wait_for_agents(world, cluster, *instances, ":dev").await?;
        if let Some(proxies) = proxies_of(cluster) {
            proxies.expect_replaced().await?;
        }
        if let Some((objects, teams)) = teams {
            teams.expect_reinstall(world, cluster).await?;
            if !knows_namespaces {
                teams.expect_warning(world).await?;
            }
            teams.expect_kept(world, cluster, objects).await?;
        }
        if backup_of(&cluster.name).is_some() {
            generated_key::restore_old_and_new(world, cluster).await?;
        }
        *started = start_times(world, cluster, client).await?;
    }

    // Keep the default image of PostgreSQL, because the second release rolls out any other.
    earlier["postgresImages"]["17"] = json!(NEWER_POSTGRES);
    release.install(world, tree, &earlier).await?;
    for (started, cluster, instances, client) in running {
        set_work_mem(world, &cluster, "6MB").await?;
        let now = start_times(world, &cluster, &client).await?;
        ensure!(now == started, "the downgrade has restarted PostgreSQL");
        if let Some(proxies) = proxies_of(&cluster) {
            proxies.expect_status_after_downgrade().await?;
        }
        let restart = json!({"metadata": {"annotations": {labels::RESTARTED_AT: "downgrade"}}});
        cluster.patch(world, &restart).await?;
        wait_for_agents(world, &cluster, instances, ":earlier").await?;
        if let Some((objects, teams)) = shared.take_if(|_| cluster.name == "pg") {
            teams.expect_kept(world, &cluster, &objects).await?;
            teams.remove(world).await?;
        }
        client.finish(world, &cluster).await?;
    }
    Ok(())
}

/// Returns a `spec.backup` if `definition` is the CRD of 0.2.0 or later. Earlier releases run without backups.
async fn provide_backup(world: &E2eWorld, namespace: &str, definition: &str) -> Result<Option<Value>> {
    if !definition.contains("repositoryAsOf") {
        return Ok(None);
    }
    generated_key::start_store(world, namespace).await.map(Some)
}

async fn apply_manifest(
    world: &E2eWorld,
    namespace: &str,
    name: &str,
    instances: usize,
    backup: Option<&Value>,
) -> Result<Cluster> {
    let change = json!({"metadata": {"name": name}, "spec": {"instances": instances, "backup": backup}});
    Cluster::minimal(world, namespace, &change).await
}

/// Sets `work_mem` and waits until it takes effect. This shows that the operator and the agents work
/// together, even if their versions differ.
async fn set_work_mem(world: &E2eWorld, cluster: &Cluster, value: &str) -> Result<()> {
    cluster.set_parameter(world, "work_mem", value).await?;
    let is_set = async || {
        let shown = sql(world, cluster, "SHOW work_mem").await?;
        wait::when(shown == value, || shown.clone())
    };
    wait::until("the parameter is in effect", HEAL_TIMEOUT, is_set).await
}

async fn wait_for_agents(world: &E2eWorld, cluster: &Cluster, instances: usize, tag: &str) -> Result<()> {
    let members = ListParams::default().labels(&format!("{}={}", labels::CLUSTER, cluster.name));
    wait::until(&format!("all agents are {tag}"), FORM_TIMEOUT * 2, async || {
        let pods = world.api::<Pod>(&cluster.namespace).list(&members).await?;
        let images: Vec<_> =
            pods.into_iter().filter_map(|pod| pod.spec?.init_containers?.into_iter().next()?.image).collect();
        let tagged = images.iter().filter(|image| image.ends_with(tag)).count();
        wait::when(tagged == instances, || format!("{images:?}"))
    })
    .await?;
    cluster.wait_until_whole(world, instances, FORM_TIMEOUT).await?;
    world.say(format!("{} runs with the agent {tag}", cluster.name));
    Ok(())
}
