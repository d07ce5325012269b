//! Drops or slows down the packets of a node, including those of its pods. A filter drops either all packets
//! in one direction, or the packets to and from certain addresses, or those for DNS or a store.

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::discovery::v1::EndpointSlice;

use crate::policies::Denial;
use crate::scenarios::backup::store;
use crate::world::E2eWorld;

const TABLE: &str = "matriarch_fault";

/// The direction in which packets are dropped, as seen from the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    In,
    Out,
}

/// Drops all packets in the direction `lost`, including packets of established connections.
pub(super) async fn drop_packets(world: &E2eWorld, node: &str, lost: Direction) -> Result<()> {
    // These hooks see the packets of the node itself and of its pods.
    let (hook, side) = match lost {
        Direction::In => ("prerouting", "iifname"),
        Direction::Out => ("postrouting", "oifname"),
    };
    let rules = format!(
        "add table inet {TABLE}; add chain inet {TABLE} lost {{ type filter hook {hook} priority -350; }}; \
         add rule inet {TABLE} lost {side} eth0 drop"
    );
    world.rig(&["shell", node, "nft", &rules]).await.map(drop)
}

/// The hosts from which a node and its pods are cut off, in both directions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unreachable {
    ApiServer,
    /// All hosts except for the API server.
    OtherNodes,
}

pub(super) async fn cut_from(world: &E2eWorld, node: &str, unreachable: Unreachable) -> Result<()> {
    let api = api_servers(world).await?;
    ensure!(!api.is_empty(), "the API server has no address");
    let (api, not) = (api.join(", "), if unreachable == Unreachable::ApiServer { "" } else { "!= " });
    let rules = format!(
        "add table inet {TABLE}; \
         add chain inet {TABLE} in {{ type filter hook prerouting priority -350; }}; \
         add rule inet {TABLE} in iifname eth0 ip saddr {not}{{ {api} }} drop; \
         add chain inet {TABLE} out {{ type filter hook postrouting priority -350; }}; \
         add rule inet {TABLE} out oifname eth0 ip daddr {not}{{ {api} }} drop"
    );
    world.rig(&["shell", node, "nft", &rules]).await.map(drop)
}

async fn api_servers(world: &E2eWorld) -> Result<Vec<String>> {
    let slice =
        world.api::<EndpointSlice>("default").get("kubernetes").await.context("look for the API server")?;
    Ok(slice.endpoints.into_iter().flatten().flat_map(|endpoint| endpoint.addresses).collect())
}

/// Limits the rate at which a node sends. The rate is enough for the test clients, but bursts are queued.
pub(super) async fn slow_down(world: &E2eWorld, node: &str) -> Result<()> {
    let command = ["shell", node, "tc", "qdisc", "replace", "dev", "eth0", "root", "tbf"];
    let limits = ["rate", "8mbit", "burst", "64kb", "latency", "400ms"];
    world.rig(&[&command[..], &limits].concat()).await.map(drop)
}

/// Removes the rate limit of [`slow_down`]. Also succeeds if the limit is already gone after a reboot.
pub(super) async fn restore_speed(world: &E2eWorld, node: &str) -> Result<()> {
    let script = "tc qdisc delete dev eth0 root 2>/dev/null; ! tc qdisc show dev eth0 | grep tbf";
    world.shell(node, script).await.map(drop)
}

/// Removes all rules that drop packets. Also succeeds if the rules are already gone after a reboot.
pub(super) async fn remove_filter(world: &E2eWorld, node: &str) -> Result<()> {
    // Add the table first, because nft fails when it deletes a table that does not exist.
    let rules = format!("add table inet {TABLE}; delete table inet {TABLE}");
    world.rig(&["shell", node, "nft", &rules]).await.map(drop)
}

/// Drops the queries of all pods to the name server.
pub(crate) async fn silence_dns(world: &E2eWorld) -> Result<()> {
    let rules = format!(
        "add table inet {TABLE}; \
         add chain inet {TABLE} names {{ type filter hook prerouting priority -350; }}; \
         add rule inet {TABLE} names udp dport 53 drop; add rule inet {TABLE} names tcp dport 53 drop"
    );
    for node in world.nodes().await? {
        world.active_faults.borrow_mut().filtered_nodes.insert(node.clone());
        world.rig(&["shell", &node, "nft", &rules]).await?;
    }
    Ok(())
}

/// Makes the S3 server of this namespace refuse or ignore its clients, also on open connections.
pub(crate) async fn block_store(world: &E2eWorld, namespace: &str, denial: Denial) -> Result<()> {
    let verdict = match denial {
        Denial::Drop => "drop",
        Denial::Reject => "reject with tcp reset",
    };
    let command = format!(
        "nft 'add table inet {TABLE}; add chain inet {TABLE} in {{ type filter hook input priority 0; }}; \
         add rule inet {TABLE} in tcp dport 7070 {verdict}'"
    );
    world.active_faults.borrow_mut().blocked_stores.insert(namespace.to_owned());
    store::run_beside(world, namespace, &command).await
}

pub(super) async fn unblock_store(world: &E2eWorld, namespace: &str) -> Result<()> {
    let command = format!("nft 'add table inet {TABLE}; delete table inet {TABLE}'");
    store::run_beside(world, namespace, &command).await
}
