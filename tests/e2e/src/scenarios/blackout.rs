//! All nodes lose their power at once and are booted one after another, in every order.
//!
//! Fails if an election does not wait for the member with the last acknowledged commits, or members cannot start
//! without the operator, a human or each other.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;

use crate::client::{Client, ClientOptions};
use crate::cluster::{Cluster, FORM, HEAL};
use crate::faults::{self, Fault};
use crate::judge;
use crate::scenarios::failover::leader_change;
use crate::snapshot::Member;
use crate::wait;
use crate::world::{World, now};

/// Timeout from the last node's start until the cluster is healthy. Three nodes start at once on one machine.
const RETURN: Duration = Duration::from_secs(360);

/// Every order of the primary, which is 0, and its two standbys.
const ORDERS: [[usize; 3]; 6] = [[0, 1, 2], [1, 0, 2], [1, 2, 0], [0, 2, 1], [2, 0, 1], [2, 1, 0]];

pub(crate) async fn in_every_order(world: &World) -> Result<()> {
    let cluster = world.shared().await?;
    let mut before = cluster.whole(world, 3, FORM).await?;
    let options = ClientOptions { only_kept: true, returns: true, ..ClientOptions::default() };
    let client = Client::start(world, &cluster, &options).await?;
    for order in ORDERS {
        let members: Vec<&Member> = std::iter::once(before.leader_pod()?).chain(before.standbys()).collect();
        let order: Vec<Member> = order.iter().filter_map(|at| members.get(*at).copied().cloned()).collect();
        try_join_all(order.iter().map(|member| Fault::NodePower.inject(world, &cluster, member))).await?;
        for member in &order {
            faults::boot(world, member.node.as_deref().context("a member has no node")?).await?;
            wait_for_restart(world, &cluster, member).await?;
        }
        let after = judge::wait_for_one_primary(world, &cluster, &client, order.len(), RETURN).await?;
        client.wait_until_resumed(world, now()).await?;
        let names: Vec<&str> = order.iter().map(|member| member.name.as_str()).collect();
        world.say(format!("booted {}: {}", names.join(", "), leader_change(&before, &after)));
        before = after;
    }
    let judged = client.finish(world, &cluster).await?;
    ensure!(judged.len() > before.members.len(), "only {} logs: those from before are missing", judged.len());
    Ok(())
}

/// Waits until the member has a new container, in whatever state.
async fn wait_for_restart(world: &World, cluster: &Cluster, old: &Member) -> Result<()> {
    wait::until(&format!("{} runs again", old.name), HEAL, async || {
        let seen = cluster.look(world).await?;
        let new = seen.member(&old.name).and_then(|member| member.container.as_ref());
        wait::when(new.is_some_and(|new| Some(new) != old.container.as_ref()), || seen.to_string())
    })
    .await
    .map(drop)
}
