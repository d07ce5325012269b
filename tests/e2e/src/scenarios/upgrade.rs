//! Creates clusters with an earlier revision of Matriarch, and upgrades the operator. Members of the last release
//! are replaced one by one, and those of older releases by a stop and a start.

mod held;
mod rolling;

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, Result};
use api::names::labels;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams};
use serde_json::{Value, json};

use super::chart::HelmRelease;
use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::steps::{sql, sql_on};
use crate::wait;
use crate::world::E2eWorld;

/// How the names of the two versions' images end.
const EARLIER: &str = ":earlier";
const CURRENT: &str = ":dev";

pub(crate) async fn from_earlier_revision(world: &E2eWorld) -> Result<()> {
    let tree =
        std::env::var_os("MATRIARCH_EARLIER_TREE").context("run this by `cargo xtask test e2e upgrade`")?;
    let operator = Operator { release: HelmRelease::read(world).await?, earlier_tree: tree.into() };
    let namespace = world.namespace("upgrade").await?;
    let outcome = if std::env::var_os("MATRIARCH_EARLIER_IS_HELD").is_some() {
        Box::pin(held::stop_and_start(world, &operator, &namespace)).await
    } else {
        Box::pin(rolling::replace_members(world, &operator, &namespace)).await
    };
    operator.release.restore(world).await?;
    outcome?;
    world.remove_namespace(&namespace).await
}

/// Changes the operator's version. Afterwards the other version no longer runs, so it cannot act on the next edit.
struct Operator {
    release: HelmRelease,
    earlier_tree: PathBuf,
}

impl Operator {
    async fn install_earlier(&self, world: &E2eWorld) -> Result<()> {
        // The chart of the first release supports neither image digests nor PostgreSQL 19.
        let values = json!({"image": {"tag": "earlier", "digest": null}, "postgresImages": {"19": null}});
        self.release.install(world, &self.earlier_tree, &values).await?;
        Self::wait_until_gone(world, CURRENT).await
    }

    async fn install_current(&self, world: &E2eWorld, change: &Value) -> Result<()> {
        self.release.install(world, &world.tree, change).await?;
        Self::wait_until_gone(world, EARLIER).await
    }

    async fn wait_until_gone(world: &E2eWorld, tag: &str) -> Result<()> {
        let operators = ListParams::default().labels("app.kubernetes.io/name=matriarch-operator");
        wait::until(&format!("the operator {tag} is gone"), HEAL_TIMEOUT, async || {
            let pods = Api::<Pod>::all(world.client.clone()).list(&operators).await?;
            let images: Vec<_> =
                pods.into_iter().filter_map(|pod| pod.spec?.containers.into_iter().next()?.image).collect();
            wait::when(!images.iter().any(|image| image.ends_with(tag)), || format!("{images:?}"))
        })
        .await
    }
}

/// When PostgreSQL has started on each member, also in pools.
async fn start_times(world: &E2eWorld, cluster: &Cluster) -> Result<BTreeMap<String, String>> {
    let (seen, mut times) = (cluster.snapshot(world).await?, BTreeMap::new());
    for member in seen.pods() {
        let time = sql_on(world, cluster, &member.name, "SELECT pg_postmaster_start_time()").await?;
        times.insert(member.name.clone(), time);
    }
    Ok(times)
}

async fn wait_for_work_mem(world: &E2eWorld, cluster: &Cluster, value: &str) -> Result<()> {
    let is_set = async || {
        let shown = sql(world, cluster, "SHOW work_mem").await?;
        wait::when(shown == value, || shown.clone())
    };
    wait::until("the parameter is in effect", HEAL_TIMEOUT, is_set).await
}

/// Waits until the cluster is whole, and the members of all pools have the agent with this tag.
async fn wait_for_agents(world: &E2eWorld, cluster: &Cluster, instances: usize, tag: &str) -> Result<()> {
    let members =
        ListParams::default().labels(&format!("{}={},{}", labels::CLUSTER, cluster.name, labels::POOL));
    wait::until(&format!("all agents are {tag}"), FORM_TIMEOUT * 2, async || {
        let pods = world.api::<Pod>(&cluster.namespace).list(&members).await?;
        let images: Vec<_> =
            pods.into_iter().filter_map(|pod| pod.spec?.init_containers?.into_iter().next()?.image).collect();
        let are_tagged = images.len() >= instances && images.iter().all(|image| image.ends_with(tag));
        wait::when(are_tagged, || format!("{images:?}"))
    })
    .await?;
    cluster.wait_until_whole(world, instances, FORM_TIMEOUT).await?;
    world.say(format!("{} runs with the agent {tag}", cluster.name));
    Ok(())
}
