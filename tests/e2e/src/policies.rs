//! Enforces the NetworkPolicies of a scenario's namespaces, which the rig's network plugin ignores.
//!
//! Like a plugin, it watches policies, pods and namespaces, and filters on the node of the receiving pod. Each
//! scenario has an nftables table of its own, so that scenarios can overlap.
//!
//! The translation is our own reading of the API, so it proves nothing about a particular plugin. kind's
//! `kube-network-policies` would need a kernel with `CONFIG_NFT_QUEUE`.

mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fmt::Debug;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::future::try_join_all;
use k8s_openapi::api::core::v1::{Namespace, Pod};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::runtime::{reflector, reflector::Store, watcher};
use kube::{Api, Resource, ResourceExt as _};
use serde::de::DeserializeOwned;
use tokio::time::sleep;

use crate::world::E2eWorld;
pub(crate) use rules::Denial;
use rules::PolicyObjects;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Unchanged rules are written again this often, because a node loses them when it reboots.
const REWRITE_INTERVAL: Duration = Duration::from_secs(3);

/// Does nothing until [`E2eWorld::policy_denial`] is set. Returns only if a policy cannot be enforced.
pub(crate) async fn enforce(world: &E2eWorld) -> Result<Infallible> {
    while world.policy_denial.get().is_none() {
        sleep(POLL_INTERVAL).await;
    }
    let (policies, watch_policies) = watch::<NetworkPolicy>(world);
    let (pods, watch_pods) = watch::<Pod>(world);
    let (namespaces, watch_namespaces) = watch::<Namespace>(world);
    let objects = || {
        let (mut policies, ours) = (policies.state(), world.namespaces());
        policies.retain(|policy| policy.namespace().is_some_and(|it| ours.contains(&it)));
        PolicyObjects { policies, pods: pods.state(), namespaces: namespaces.state() }
    };
    let keep = async {
        tokio::try_join!(
            policies.wait_until_ready(),
            pods.wait_until_ready(),
            namespaces.wait_until_ready()
        )?;
        keep_rules_current(world, objects).await
    };
    tokio::select! {
        failure = keep => failure.context("enforce the NetworkPolicies"),
        _ = futures::future::join3(watch_policies, watch_pods, watch_namespaces) => anyhow::bail!("the watches ended"),
    }
}

pub(crate) async fn remove_rules(world: &E2eWorld) -> Result<()> {
    if world.policy_denial.take().is_some() {
        for node in world.nodes().await? {
            replace_table(world, &node, "").await?;
        }
    }
    Ok(())
}

/// The future keeps the store current. It has no growing backoff, because scenarios stop the API server.
fn watch<K>(world: &E2eWorld) -> (Store<K>, impl Future<Output = ()>)
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + 'static,
{
    let (store, writer) = reflector::store();
    let events = reflector(writer, watcher(Api::<K>::all(world.client.clone()), watcher::Config::default()));
    let follow = futures::StreamExt::for_each(events, async |event| {
        if event.is_err() {
            sleep(POLL_INTERVAL).await;
        }
    });
    (store, Box::pin(follow))
}

async fn keep_rules_current(world: &E2eWorld, read: impl Fn() -> PolicyObjects) -> Result<Infallible> {
    let nodes = world.nodes().await?;
    let mut written = BTreeMap::<&str, (String, Instant)>::new();
    let mut announced = BTreeSet::new();
    loop {
        let (objects, denial) = (read(), world.policy_denial.get().context("enforcement was switched off")?);
        let mut due = Vec::new();
        for node in nodes.iter().map(String::as_str) {
            let rules = objects.rules_of_node(node, denial)?;
            if written.get(node).is_none_or(|(old, at)| *old != rules || at.elapsed() > REWRITE_INTERVAL) {
                due.push((node, rules));
            }
        }
        try_join_all(due.iter().map(|(node, rules)| replace_table(world, node, rules))).await?;
        written.extend(due.into_iter().map(|(node, rules)| (node, (rules, Instant::now()))));
        for policy in objects.policies.iter().filter(|policy| announced.insert(policy.uid())) {
            world.say(format!("the NetworkPolicy {} is enforced", policy.name_any()));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Replaces the scenario's table in one transaction. Skips a node that has no power.
async fn replace_table(world: &E2eWorld, node: &str, rules: &str) -> Result<()> {
    let table = format!("table inet matriarch_policies_{}", std::process::id());
    let mut commands = vec![format!("add {table}"), format!("delete {table}")];
    if !rules.is_empty() {
        // This hook does not see the node's own packets, so the kubelet is always admitted.
        let chain = "type filter hook forward priority -10; ct state established,related accept";
        commands.push(format!("{table} {{ chain pods {{ {chain}; {rules}; }}; }}"));
    }
    let nft = ["shell", node, "nft", &commands.join("; ")];
    if world.rig(&nft).await.is_ok() || world.shell(node, "true").await.is_err() {
        return Ok(());
    }
    // The node may have booted after the first attempt.
    world.rig(&nft).await.map(drop)
}
