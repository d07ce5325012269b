//! Tests that databases keep working while the operator is down or replaced, or while the API server is down.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::apps::v1::Deployment;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use crate::client::{ClientPod, gaps, list};
use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::faults::{self, Fault};
use crate::judge;
use crate::scenarios::failover;
use crate::wait;
use crate::world::{E2eWorld, now};

/// This scenario fails if the operator is needed for a failover, or to update a label or an EndpointSlice.
pub(crate) async fn operator_down(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let operator = find_operator(world).await?;
    let replicas = operator.spec.replicas.unwrap_or(2);
    scale(world, &operator, 0).await?;
    let outcome = async {
        // Before the fault, no member contradicts the status.
        let is_stale = async || judge::status::ensure_called_stale(world, &cluster).await.map(Ok);
        wait::until("the plugin misses the operator", HEAL_TIMEOUT, is_stale).await?;
        failover::run_fault_on(world, &cluster, Fault::Postmaster, 3).await
    }
    .await;
    scale(world, &operator, replicas).await?;
    outcome?;
    cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    Ok(())
}

/// This scenario fails if the primary steps down when it cannot renew the Lease, or an agent blocks on an API
/// call without a timeout.
pub(crate) async fn api_stopped(world: &E2eWorld, seconds: u64) -> Result<()> {
    let cluster = world.new_cluster().await?;
    without_api(world, &cluster, Duration::from_secs(seconds)).await
}

/// This scenario fails if the status reports a failover once Kubernetes gives up the node of a working leader.
pub(crate) async fn kubelet_frozen(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let client = failover::start_bystander(world, &cluster, &before).await?;
    Fault::KubeletFrozen.inject(world, &cluster, before.leader_pod()?).await?;
    let message = wait::until("Ready is Unknown", HEAL_TIMEOUT, async || {
        let seen = cluster.snapshot(world).await?;
        let mut conditions = seen.status().into_iter().flat_map(|it| &it.operator.conditions);
        let ready = conditions.find(|it| it.type_ == "Ready" && it.status == "Unknown");
        Ok(ready.map(|it| it.message.clone()).ok_or_else(|| seen.to_string()))
    })
    .await?;
    world.say(message);
    client.wait_until_resumed(world, now()).await?;
    faults::end_all(world).await?;
    let after = judge::wait_for_one_primary(world, &cluster, &client, 3, HEAL_TIMEOUT).await?;
    after.ensure_no_failover_since(&before)?;
    client.finish(world, &cluster).await
}

/// Stops the API server for a while. Fails if writes stop or a failover happens.
pub(super) async fn without_api(world: &E2eWorld, cluster: &Cluster, away: Duration) -> Result<()> {
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let client = failover::start_bystander(world, cluster, &before).await?;
    let since = now();
    faults::stop_api(world).await?;
    tokio::time::sleep(away).await;
    let until = now();
    faults::end_all(world).await?;
    let logs = wait::until("the API server answers again", HEAL_TIMEOUT, async || {
        Ok(Ok(client.between(world, since, until).await?))
    })
    .await?;
    let (text, longest) = gaps(&logs);
    world.say(format!("longest gap within {away:?} without the API server: {text}"));
    ensure!(longest < Duration::from_secs(5), "writes stopped for {longest:?}: {}", list(&logs));
    let after = judge::wait_for_one_primary(world, cluster, &client, 3, HEAL_TIMEOUT).await?;
    after.ensure_no_failover_since(&before)?;
    client.finish(world, cluster).await
}

/// Upgrades the operator, and fails if that restarts any member. Existing members must keep the agent image
/// that is pinned for their cluster, instead of switching to the operator's new image (K12).
pub(crate) async fn operator_upgraded(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let client = failover::start_bystander(world, &cluster, &before).await?;
    let started = start_times(world, &cluster, &client).await?;

    let operator = find_operator(world).await?;
    let container = operator.spec.template.spec.as_ref().and_then(|pod| pod.containers.first());
    let container = container.context("the operator has no container")?;
    let (name, old) = (container.name.clone(), container.image.clone().context("the operator has no image")?);
    let new = format!("rig.test/matriarch:e2e-{}", world.next_number());
    for node in world.nodes().await? {
        world.rig(&["shell", &node, "ctr", "images", "tag", "--force", &old, &new]).await?;
    }
    // Imitate a chart upgrade, which changes both the operator's image and the agent image for new clusters.
    let image = |image: &str| {
        let arguments: Vec<String> =
            container.args.iter().flatten().map(|word| word.replace(&old, image)).collect();
        json!({"spec": {"template": {"spec": {"containers": [{"name": name, "image": image, "args": arguments}]}}}})
    };
    upgrade(world, &operator, &image(&new)).await?;
    // Make a change that only a working operator can apply.
    cluster.set_parameter(world, "work_mem", "5MB").await?;
    let reconciled = wait::until("the new operator has reconciled", HEAL_TIMEOUT, async || {
        let answer = client.ask(world, &cluster.write_host()).await?;
        wait::when(answer.work_mem == "5MB", || format!("{answer:?}"))
    })
    .await;
    let outcome = Box::pin(async {
        reconciled?;
        let after = judge::wait_for_one_primary(world, &cluster, &client, 3, HEAL_TIMEOUT).await?;
        for member in &before.members {
            let same = after.member(&member.name).map(|now| (&now.uid, now.restarts));
            ensure!(same == Some((&member.uid, member.restarts)), "{} was replaced: {after}", member.name);
        }
        let now = start_times(world, &cluster, &client).await?;
        ensure!(now == started, "PostgreSQL was restarted: {started:?} became {now:?}");
        Ok(())
    })
    .await;
    upgrade(world, &operator, &image(&old)).await?;
    cluster.set_parameter(world, "work_mem", Value::Null).await?;
    outcome?;
    client.finish(world, &cluster).await
}

pub(crate) async fn start_times(
    world: &E2eWorld,
    cluster: &Cluster,
    client: &ClientPod,
) -> Result<BTreeMap<String, String>> {
    let mut start_times = BTreeMap::new();
    for member in cluster.snapshot(world).await?.members {
        let answer =
            client.ask_member(world, &cluster.member_host(&member.name), member.ip.as_deref()).await?;
        start_times.insert(member.name, answer.started);
    }
    Ok(start_times)
}

pub(crate) async fn find_operator(world: &E2eWorld) -> Result<Deployment> {
    let all: Api<Deployment> = Api::all(world.client.clone());
    let selector = ListParams::default().labels("app.kubernetes.io/name=matriarch-operator");
    all.list(&selector).await?.items.into_iter().next().context("no Deployment is labelled as the operator")
}

async fn upgrade(world: &E2eWorld, operator: &Deployment, change: &Value) -> Result<()> {
    roll_out(world, operator, Patch::Strategic(change)).await
}

/// Scales the operator and waits until its Deployment has that many available replicas.
pub(crate) async fn scale(world: &E2eWorld, operator: &Deployment, replicas: i32) -> Result<()> {
    roll_out(world, operator, Patch::Merge(&json!({"spec": {"replicas": replicas}}))).await
}

async fn roll_out(world: &E2eWorld, operator: &Deployment, patch: Patch<&Value>) -> Result<()> {
    let api: Api<Deployment> = world.api(&operator.namespace().unwrap_or_default());
    let name = operator.name_any();
    let changed = api.patch(&name, &PatchParams::default(), &patch).await?;
    wait_for_rollout(&api, &name, changed.metadata.generation).await
}

pub(crate) async fn wait_for_rollout(
    api: &Api<Deployment>,
    name: &str,
    generation: Option<i64>,
) -> Result<()> {
    wait::until("the operator is rolled out", HEAL_TIMEOUT, async || {
        let deployment = api.get(name).await?;
        let wanted = deployment.spec.replicas.unwrap_or(1);
        let status = deployment.status.clone().unwrap_or_default();
        let done = status.observed_generation >= generation
            && status.replicas.unwrap_or(0) == wanted
            && status.updated_replicas.unwrap_or(0) == wanted
            && status.available_replicas.unwrap_or(0) == wanted;
        wait::when(done, || format!("{status:?}"))
    })
    .await
}
