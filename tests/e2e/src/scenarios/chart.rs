//! The chart of the operator is removed and installed again, while the clusters stay.
//!
//! Turned red by: definitions or databases that go with the release, an operator that looks beyond its namespaces, one
//! that needs cluster-wide rights for its own namespaces.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::rbac::v1::ClusterRoleBinding;
use kube::Api;
use kube::ResourceExt;
use kube::api::ListParams;
use serde_json::{Value, json};

use crate::client::gaps;
use crate::cluster::{Cluster, FORM, HEAL, merge, report_duration};
use crate::judge;
use crate::scenarios::control::{find_operator, start_times};
use crate::scenarios::failover::{HANG, start_bystander};
use crate::wait;
use crate::world::{World, now};

const RELEASE: &str = "matriarch";

/// Uninstalls the chart, installs it for one namespace, and then for all namespaces again.
pub(crate) async fn comes_and_goes(world: &World) -> Result<()> {
    let cluster = world.shared().await?;
    let before = cluster.whole(world, 3, FORM).await?;
    let client = start_bystander(world, &cluster, &before).await?;
    let began = start_times(world, &cluster, &client).await?;
    let release = Release::read(world).await?;

    let since = now();
    world
        .rig(&["helm", "uninstall", RELEASE, "--namespace", &release.namespace, "--wait", "--timeout", "60s"])
        .await?;
    let outcome = check_without_operator(world, &cluster, &release).await;
    // Even after a failure the other scenarios need the operator as it was.
    release.restore(world).await?;
    let other = outcome?;
    other.whole(world, 3, FORM).await?;
    world.say("installed for all namespaces again: the other cluster forms");
    world.remove_namespace(&other.namespace).await?;

    let after = judge::wait_for_one_primary(world, &cluster, &client, 3, HEAL).await?;
    ensure!(after.leader() == before.leader(), "the primary changed: {before} became {after}");
    ensure!(start_times(world, &cluster, &client).await? == began, "PostgreSQL was restarted");
    let (text, longest) = gaps(&client.between(world, since, now()).await?);
    world.say(format!("gap all the while: {text}"));
    report_duration(world, "longest gap", longest, std::time::Duration::from_secs(3), HANG)?;
    cluster.patch(world, &json!({"spec": {"postgres": {"parameters": {"work_mem": null}}}})).await?;
    client.finish(world, &cluster).await?;
    Ok(())
}

/// Checks a cluster without an operator, then with one for its namespace only. Returns a cluster in another namespace,
/// which that operator must ignore.
async fn check_without_operator(world: &World, cluster: &Cluster, release: &Release) -> Result<Cluster> {
    let seen = cluster.look(world).await?;
    ensure!(
        seen.cluster.is_some() && seen.members.len() == 3,
        "the databases went with the operator: {seen}"
    );
    world.say("uninstalled: definitions and databases stay");

    release.install(world, &world.tree, &json!({"watchNamespaces": [cluster.namespace]})).await?;
    let bindings: Api<ClusterRoleBinding> = Api::all(world.client.clone());
    let bindings =
        bindings.list(&ListParams::default().labels("app.kubernetes.io/name=matriarch-operator")).await?;
    ensure!(bindings.items.is_empty(), "bound cluster-wide: {:?}", bindings.items);

    let elsewhere = world.namespace("elsewhere").await?;
    let other = Cluster::from_example(world, &elsewhere, "minimal.yaml", &json!({})).await?;
    cluster.patch(world, &json!({"spec": {"postgres": {"parameters": {"work_mem": "6MB"}}}})).await?;
    let observer = start_bystander(world, cluster, &seen).await?;
    wait::until("the operator of this namespace acts", HEAL, async || {
        let answer = observer.ask(world, &cluster.write_host()).await?;
        wait::when(answer.work_mem == "6MB", || format!("{answer:?}"))
    })
    .await?;
    observer.finish(world, cluster).await?;
    let left_alone = other.look(world).await?;
    ensure!(
        left_alone.members.is_empty() && left_alone.record.is_none(),
        "an operator for {} acts in {elsewhere}: {left_alone}",
        cluster.namespace
    );
    world.say(
        "installed for one namespace: it acts there, not elsewhere, and is bound to no cluster-wide role",
    );
    Ok(other)
}

/// The operator's Helm release, as it was when a scenario began.
pub(super) struct Release {
    namespace: String,
    values: Value,
}

impl Release {
    pub(super) async fn read(world: &World) -> Result<Self> {
        let namespace = find_operator(world).await?.namespace().context("the operator has no namespace")?;
        let text = world
            .rig(&["helm", "get", "values", RELEASE, "--namespace", &namespace, "--output=json"])
            .await?;
        Ok(Self { namespace, values: serde_json::from_str(&text).context("read the release's values")? })
    }

    pub(super) async fn restore(&self, world: &World) -> Result<()> {
        self.install(world, &world.tree, &json!({})).await
    }

    /// Installs or upgrades the chart of this tree, with a merge patch over the values.
    pub(super) async fn install(&self, world: &World, tree: &Path, change: &Value) -> Result<()> {
        let mut values = self.values.clone();
        merge(&mut values, change);
        let file = tempfile::NamedTempFile::new().context("make a file for the values")?;
        std::fs::write(file.path(), values.to_string()).context("write the values")?;
        let chart = tree.join("charts/matriarch-operator").display().to_string();
        let values = format!("--values={}", file.path().display());
        let upgrade =
            ["helm", "upgrade", "--install", RELEASE, &chart, "-n", &self.namespace, "--wait", &values];
        world.rig(&upgrade).await.map(drop)
    }
}
