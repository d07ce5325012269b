//! Scales the operator, or kills it.

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams, Patch, PatchParams};
use serde_json::json;

use super::OperatorDeployment;
use crate::cluster::HEAL_TIMEOUT;
use crate::scenarios::control::wait_for_rollout;
use crate::wait;
use crate::world::E2eWorld;

pub(super) async fn replicas(world: &E2eWorld, namespace: &str, name: &str) -> Result<i32> {
    let deployment = world.api::<Deployment>(namespace).get(name).await.context("look at the operator")?;
    Ok(deployment.spec.replicas.unwrap_or(1))
}

/// Scales the Deployment and waits for its rollout. After scaling to 0, also waits until its pods are gone.
pub(super) async fn scale(world: &E2eWorld, namespace: &str, name: &str, replicas: i32) -> Result<()> {
    let api: Api<Deployment> = world.api(namespace);
    let change = json!({"spec": {"replicas": replicas}});
    let changed = api.patch(name, &PatchParams::default(), &Patch::Merge(&change)).await;
    let changed = changed.with_context(|| format!("scale {name} to {replicas}"))?;
    wait_for_rollout(&api, name, changed.metadata.generation).await?;
    if replicas > 0 {
        return Ok(());
    }
    // A terminating operator pod may still reconcile, but the Deployment's status no longer counts it.
    let labels = changed.spec.selector.match_labels.unwrap_or_default();
    let labels: Vec<String> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let (pods, of_it) = (world.api::<Pod>(namespace), ListParams::default().labels(&labels.join(",")));
    wait::until("the operator's pods are gone", HEAL_TIMEOUT, async || {
        let left = pods.list(&of_it).await?.items;
        wait::when(left.is_empty(), || format!("{} pods", left.len()))
    })
    .await
}

pub(super) async fn kill(world: &E2eWorld, program: &str) -> Result<()> {
    // Match on the command line, because the kernel truncates process names to 15 characters.
    let script = format!(
        "for file in /proc/[0-9]*/cmdline; do \
         case \"$(tr '\\0' ' ' < $file 2>/dev/null)\" in {program}' '*|*/{program}' '*) \
         pid=${{file#/proc/}}; kill -9 ${{pid%/cmdline}} && echo killed;; esac; done; true"
    );
    let mut killed = 0;
    for node in world.nodes().await? {
        killed += world.shell(&node, &script).await?.lines().count();
    }
    ensure!(killed > 0, "no process of {program} on any node");
    Ok(())
}

/// Kills each replica of Matriarch's operator, and waits until all are ready again.
pub(crate) async fn crash_operator(world: &E2eWorld) -> Result<()> {
    let deployment = OperatorDeployment::find(world).await?;
    let pods = world.api::<Pod>(&deployment.namespace);
    let of_operator = ListParams::default().labels("app.kubernetes.io/name=matriarch-operator");
    let list_containers = async || {
        let statuses = pods.list(&of_operator).await?.into_iter().filter_map(|pod| pod.status);
        anyhow::Ok(statuses.filter_map(|it| it.container_statuses).flatten().collect::<Vec<_>>())
    };
    let killed: Vec<_> = list_containers().await?.into_iter().map(|it| it.container_id).collect();
    kill(world, &deployment.program).await?;
    // After several kills in a row, the kubelet backs off for up to five minutes.
    wait::until("the operator runs again", 2 * HEAL_TIMEOUT, async || {
        let containers = list_containers().await?;
        let are_new = containers.iter().all(|it| it.ready && !killed.contains(&it.container_id));
        wait::when(are_new, || format!("{containers:?}"))
    })
    .await
}
