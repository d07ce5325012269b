//! Tests the elector, a sidecar that elects one of an application's pods as the leader. In each pod, the test
//! application asks the sidecar every 100 ms for the leader's name.
//!
//! Fails if:
//! - a leader cannot renew the Lease but still leads after `DEADLINE`, which could result in two leaders;
//! - a leader does not release the Lease when its pod is deleted;
//! - the electors ignore watch events for the Lease.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::{Api, DynamicObject, Patch, PatchParams};
use kube::core::GroupVersionKind;
use kube::discovery::ApiResource;
use serde_json::{Value, json};

use crate::cluster::report_duration;
use crate::elector_log::ElectorLog;
use crate::faults;
use crate::wait;
use crate::world::{E2eWorld, kib_to_mib, now};

/// The TTL of the Lease in `examples/elector/web.yaml`.
const TTL: Duration = Duration::from_secs(10);
/// A leader must stop claiming to lead after this time without a renewal.
const DEADLINE: Duration = Duration::from_secs(8);
/// Target time to elect a new leader after the old leader releases the Lease, as in a rolling update.
const RELEASE_TARGET: Duration = Duration::from_secs(1);
/// Target time until there is a new leader after the TTL has expired.
const EXPIRY_TARGET: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(120);
const API_OUTAGE: Duration = Duration::from_secs(60);

pub(crate) async fn sidecar(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("elector").await?;
    apply_example(world, &namespace).await?;
    let log = ElectorLog::start(world.api::<Pod>(&namespace), "app=web");
    let first = wait_for_leader(&log, None).await?;
    let second = delete_leader(world, &namespace, &log, &first).await?;
    let third = kill_elector(world, &namespace, &log, &second).await?;
    check_memory(world, &log).await?;
    let fourth = cut_leader_off(world, &log, &third).await?;
    let fifth = stop_api_server(world, &log, &fourth).await?;
    restart_pods(world, &namespace, &log, &fifth).await?;
    log.ensure_one_leader()?;
    world.remove_namespace(&namespace).await
}

async fn delete_leader(world: &E2eWorld, namespace: &str, log: &ElectorLog, leader: &str) -> Result<String> {
    let since = now();
    world.delete_pod(namespace, leader, None).await?;
    let next = wait_for_leader(log, Some(leader)).await?;
    let (named, between) =
        (log.time_until_named(&next, since)?, log.time_between_claims(leader, &next, since)?);
    world.say(format!("leader deleted: {:.2} s without a leader", between.as_secs_f64()));
    report_duration(world, "until the next is named", named, RELEASE_TARGET, TIMEOUT)?;
    log.ensure_one_leader()?;
    Ok(next)
}

async fn kill_elector(world: &E2eWorld, namespace: &str, log: &ElectorLog, leader: &str) -> Result<String> {
    let pod = world.api::<Pod>(namespace).get(leader).await?;
    let node = node_of(&pod)?;
    let id = container_id(&pod, "elector").context("the elector's container is not known")?;
    let since = now();
    faults::kill_container(world, &node, &id, 1).await?;
    let next = wait_for_leader(log, Some(leader)).await?;
    let named = log.time_until_named(&next, since)?;
    world.say("leader killed");
    report_duration(world, "until the next is named", named, TTL + EXPIRY_TARGET, TIMEOUT)?;
    log.ensure_one_leader()?;
    Ok(next)
}

async fn cut_leader_off(world: &E2eWorld, log: &ElectorLog, leader: &str) -> Result<String> {
    let living = log.running_pods().await?;
    let pod = living.iter().find(|pod| pod.name_any() == leader).context("the leader does not run")?;
    let since = now();
    faults::cut(world, &node_of(pod)?).await?;
    let others: Vec<String> =
        living.iter().map(kube::ResourceExt::name_any).filter(|name| name != leader).collect();
    let next = wait::until("the others name one of them", TIMEOUT, async || {
        let next = common_leader(log, &others).filter(|name| name != leader);
        Ok(next.ok_or_else(|| last_answers(log, &others)))
    })
    .await?;
    let named = log.time_until_named(&next, since)?;
    faults::end_all(world).await?;
    wait_for_leader(log, None).await?;
    let between = log.time_between_claims(leader, &next, since)?;
    let before = between.as_secs_f64();
    world.say(format!("leader cut off: it stopped claiming {before:.2} s before the next began"));
    report_duration(world, "until the next is named", named, TTL + EXPIRY_TARGET, TIMEOUT)?;
    log.ensure_one_leader()?;
    Ok(next)
}

async fn stop_api_server(world: &E2eWorld, log: &ElectorLog, leader: &str) -> Result<String> {
    faults::stop_api(world).await?;
    let stopped = now();
    tokio::time::sleep(API_OUTAGE).await;
    let back = now();
    faults::end_all(world).await?;
    let next = wait_for_leader(log, None).await?;
    let last = log.last_claim(stopped..back);
    let claimed =
        last.as_ref().map_or(Duration::ZERO, |(_, answer)| Duration::from_micros(answer.asked - stopped));
    world.say(format!(
        "60 s without the API server: the last claim after {:.2} s; {} leads {:.2} s after its return",
        claimed.as_secs_f64(),
        if next == leader { "the same" } else { "another" },
        log.time_until_named(&next, back)?.as_secs_f64()
    ));
    ensure!(claimed <= DEADLINE, "without the API server {last:?} claimed for {claimed:?}");
    log.ensure_one_leader()?;
    Ok(next)
}

async fn restart_pods(world: &E2eWorld, namespace: &str, log: &ElectorLog, leader: &str) -> Result<()> {
    let since = now();
    let restart = json!({"spec": {"template": {"metadata": {"annotations": {"rolled": since.to_string()}}}}});
    let kind = ApiResource::from_gvk(&GroupVersionKind::gvk("apps", "v1", "Deployment"));
    let deployments = Api::<DynamicObject>::namespaced_with(world.client.clone(), namespace, &kind);
    let old = log.running_pod_names().await?;
    deployments.patch("web", &PatchParams::default(), &Patch::Merge(&restart)).await?;
    wait::until("all pods are new", TIMEOUT, async || {
        let there = log.running_pod_names().await?;
        wait::when(there.len() == 3 && !there.iter().any(|pod| old.contains(pod)), || there.join(", "))
    })
    .await?;
    let next = wait_for_leader(log, Some(leader)).await?;
    let longest = log.longest_without_leader(since..now());
    world.say(format!("rolled: {next} leads"));
    report_duration(world, "longest without a leader", longest, RELEASE_TARGET, TIMEOUT)
}

async fn check_memory(world: &E2eWorld, log: &ElectorLog) -> Result<()> {
    let mut most = 0;
    for pod in log.running_pods().await? {
        let id = container_id(&pod, "elector").context("the elector's container is not known")?;
        let id = id.rsplit('/').next().unwrap_or_default().to_owned();
        let script = format!(
            "for p in $(grep -l {id} /proc/[0-9]*/cgroup | cut -d/ -f3); do grep VmRSS /proc/$p/status; done"
        );
        let printed = world.shell(&node_of(&pod)?, &script).await?;
        let kib = printed.split_whitespace().find_map(|word| word.parse::<u64>().ok());
        most = most.max(kib.with_context(|| format!("no size of {}: {printed}", pod.name_any()))?);
    }
    world.say(format!("resident: at most {:.1} MiB", kib_to_mib(most)));
    ensure!(most < 10 * 1024, "an elector holds {most} KiB");
    Ok(())
}

fn node_of(pod: &Pod) -> Result<String> {
    pod.spec.as_ref().and_then(|spec| spec.node_name.clone()).context("the pod has no node")
}

fn container_id(pod: &Pod, name: &str) -> Option<String> {
    let statuses = pod.status.as_ref()?.container_statuses.as_ref()?;
    statuses.iter().find(|it| it.name == name)?.container_id.clone()
}

async fn apply_example(world: &E2eWorld, namespace: &str) -> Result<()> {
    let file = world.tree.join("examples/elector/web.yaml");
    let text = std::fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))?;
    let text =
        text.replace("matriarch:0.2.0", "rig.test/matriarch:dev").replace("debian:13", "rig.test/pg:17");
    for document in text.split("\n---\n") {
        let mut object: Value = serde_yaml::from_str(document).context("parse the example")?;
        if object["kind"] == "RoleBinding" {
            object["subjects"][0]["namespace"] = namespace.into();
        }
        let (group, version) =
            object["apiVersion"].as_str().context("an apiVersion")?.rsplit_once('/').unwrap_or(("", "v1"));
        let version = if group.is_empty() { "v1" } else { version };
        let kind = GroupVersionKind::gvk(group, version, object["kind"].as_str().context("a kind")?);
        let resource = ApiResource::from_gvk(&kind);
        let api = Api::<DynamicObject>::namespaced_with(world.client.clone(), namespace, &resource);
        let name = object["metadata"]["name"].as_str().context("a name")?.to_owned();
        api.patch(&name, &PatchParams::apply("matriarch-e2e").force(), &Patch::Apply(&object))
            .await
            .with_context(|| format!("apply {} {name}", kind.kind))?;
    }
    Ok(())
}

/// Waits until three pods agree on a leader. The leader must be one of these pods, and must not be `gone`.
async fn wait_for_leader(log: &ElectorLog, gone: Option<&str>) -> Result<String> {
    wait::until("three pods name one leader", TIMEOUT, async || {
        let pods = log.running_pod_names().await?;
        let name = common_leader(log, &pods)
            .filter(|name| pods.len() == 3 && pods.contains(name) && gone != Some(name.as_str()));
        Ok(name.ok_or_else(|| last_answers(log, &pods)))
    })
    .await
}

/// Returns the leader that all `pods` named in their latest answers, or `None` if they do not agree.
fn common_leader(log: &ElectorLog, pods: &[String]) -> Option<String> {
    let mut names = pods.iter().map(|pod| log.last_answer(pod).map(|answer| answer.name));
    let first = names.next()??;
    (!first.is_empty() && names.all(|name| name.as_deref() == Some(first.as_str()))).then_some(first)
}

fn last_answers(log: &ElectorLog, pods: &[String]) -> String {
    let last: BTreeMap<&String, Option<String>> =
        pods.iter().map(|pod| (pod, log.last_answer(pod).map(|answer| answer.name))).collect();
    format!("{last:?}")
}
