//! Where members and proxies run, and what the status says about it.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use api::health::Kind;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::Api;
use kube::api::PostParams;
use serde_json::json;

use crate::cluster::{Cluster, FORM_TIMEOUT};
use crate::faults::Fault;
use crate::scenarios::failover::{run_fault_on, switch_over};
use crate::steps::{expect_condition, restricted_pod_spec};
use crate::walkthrough::ManualWalkthrough;
use crate::world::{E2eWorld, merge_patch};

/// Fails if the emptiest node attracts several members, or if a cluster on one node does not work or say so.
pub(crate) async fn on_uneven_nodes(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("apart").await?;
    let nodes = world.nodes().await?;
    let (emptiest, others) = nodes.split_last().context("there is no node")?;
    for node in others {
        reserve_half_of_cpu(world, &namespace, node).await?;
    }
    // Small requests leave the emptiest node the emptiest.
    let resources = json!({"requests": {"cpu": "10m"}});
    let spec = json!({"spec": {"resources": resources, "proxy": {"resources": resources}}});
    let cluster = Cluster::minimal(world, &namespace, &spec).await?;
    expect_condition(world, &cluster, Kind::ProxyReady, "True", "").await?;
    let seen = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let used: BTreeSet<_> = seen.members.iter().map(|member| &member.node).collect();
    let shared = seen.condition(Kind::NodeShared);
    ensure!(used.len() == 3 && shared.is_none(), "members are on {used:?}: {shared:?}");

    let scheduling = json!({"nodeSelector": {"kubernetes.io/hostname": emptiest}});
    let spec = json!({"spec": {"resources": resources, "scheduling": scheduling, "proxy": {"scheduling": scheduling}}});
    let cluster = Cluster::minimal(world, &world.namespace("together").await?, &spec).await?;
    cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    expect_condition(world, &cluster, Kind::ProxyReady, "True", "").await?;
    expect_condition(world, &cluster, Kind::NodeShared, "True", "pg-0, pg-1, pg-2 share").await?;
    expect_condition(world, &cluster, Kind::NodeShared, "True", "all proxies").await
}

async fn reserve_half_of_cpu(world: &E2eWorld, namespace: &str, node: &str) -> Result<()> {
    let status = Api::<Node>::all(world.client.clone()).get(node).await?.status;
    let cores: u32 = status.and_then(|it| it.capacity?.remove("cpu")).context("no CPU")?.0.parse()?;
    let spec = restricted_pod_spec(&json!({
        "nodeName": node,
        "terminationGracePeriodSeconds": 0,
        "containers": [{
            "name": "idle", "image": "absent", "imagePullPolicy": "Never",
            "resources": {"requests": {"cpu": format!("{}m", cores * 500)}},
            "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
        }],
    }));
    // The scheduler counts this pod although it never starts.
    let pod = serde_json::from_value(json!({"metadata": {"name": format!("idle-{node}")}, "spec": spec}))?;
    world.api::<Pod>(namespace).create(&PostParams::default(), &pod).await?;
    Ok(())
}

/// Makes each node a zone. Fails if no leader is elected without the zone that has the leader and a standby,
/// or if `acrossZones` has no effect on a zone of two nodes.
pub(crate) async fn zone_lost(world: &E2eWorld) -> Result<()> {
    let outcome = Box::pin(lose_leaders_zone(world)).await;
    outcome.and(label_zones(world, false).await)
}

async fn lose_leaders_zone(world: &E2eWorld) -> Result<()> {
    label_zones(world, true).await?;
    let namespace = world.namespace("zones").await?;
    let cluster = Cluster::minimal(world, &namespace, &json!({"spec": {"instances": 4}})).await?;
    let seen = cluster.wait_until_whole(world, 4, FORM_TIMEOUT).await?;
    let has_two =
        |node: Option<&String>| seen.members.iter().filter(|it| it.node.as_ref() == node).count() == 2;
    if !has_two(seen.leader_pod()?.node.as_ref()) {
        let paired =
            seen.standbys().find(|it| has_two(it.node.as_ref())).context("no zone has two members")?;
        switch_over(world, &cluster, Some(paired.name.clone())).await?;
    }
    // Commits leave the leader's node by default, and here that is its zone.
    expect_condition(world, &cluster, Kind::SurvivesZoneLoss, "True", "").await?;
    run_fault_on(world, &cluster, Fault::NodePower, 4).await?;
    world.remove_namespace(&namespace).await?;
    Box::pin(leave_zone_of_two_nodes(world)).await
}

async fn leave_zone_of_two_nodes(world: &E2eWorld) -> Result<()> {
    put_two_nodes_in_one_zone(world).await?;
    let cluster = world.new_cluster().await?;
    let seen = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    if seen.leader_pod()?.node.as_deref() == Some("node2") {
        switch_over(world, &cluster, None).await?;
    }
    expect_condition(world, &cluster, Kind::SurvivesZoneLoss, "False", "acrossZones: true").await?;
    cluster.patch(world, &json!({"spec": {"durability": {"acrossZones": true}}})).await?;
    expect_condition(world, &cluster, Kind::SurvivesZoneLoss, "True", "").await
}

/// Only `node2` has a zone of its own.
async fn put_two_nodes_in_one_zone(world: &E2eWorld) -> Result<()> {
    label_zones(world, true).await?;
    let in_first_zone = json!({"metadata": {"labels": {"topology.kubernetes.io/zone": "zone-node1"}}});
    merge_patch(&Api::<Node>::all(world.client.clone()), "node3", &in_first_zone).await?;
    Ok(())
}

/// Fails if the manual's required spread lets two members share a zone, or does not go on when a third zone appears.
pub(crate) async fn required_spread(world: &E2eWorld) -> Result<()> {
    let outcome = Box::pin(wait_for_third_zone(world)).await;
    outcome.and(label_zones(world, false).await)
}

async fn wait_for_third_zone(world: &E2eWorld) -> Result<()> {
    put_two_nodes_in_one_zone(world).await?;
    let page = include_str!("../../../../docs/reference/placement.md");
    let spread = ManualWalkthrough::new(world, &[page]).await?.yaml("minDomains")?;
    let cluster = Cluster::minimal(world, &world.namespace("spread").await?, &spread).await?;
    expect_condition(world, &cluster, Kind::Ready, "True", "").await?;
    expect_condition(world, &cluster, Kind::Degraded, "True", "topology spread constraints").await?;

    label_zones(world, true).await?;
    let seen = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let zones: BTreeSet<_> = seen.members.iter().map(|member| &member.node).collect();
    ensure!(zones.len() == 3, "members share a zone: {seen}");
    Ok(())
}

async fn label_zones(world: &E2eWorld, has_zones: bool) -> Result<()> {
    for node in world.nodes().await? {
        let labels = json!({"topology.kubernetes.io/zone": has_zones.then(|| format!("zone-{node}"))});
        merge_patch(&Api::<Node>::all(world.client.clone()), &node, &json!({"metadata": {"labels": labels}}))
            .await?;
    }
    Ok(())
}
