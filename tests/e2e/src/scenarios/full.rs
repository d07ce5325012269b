//! The primary's volume fills up, while the standbys still have space.
//!
//! The primary gets a small file system that holds both data and WAL. If a table cannot grow, the client only
//! gets an error. If the WAL cannot grow, PostgreSQL stops.

use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::json;

use crate::cluster::{Cluster, FORM_TIMEOUT, HANG_LIMIT, HEAL_TIMEOUT};
use crate::faults::{SmallDisk, exec};
use crate::judge;
use crate::scenarios::failover::{leader_change, make_leader, start_bystander};
use crate::wait;
use crate::world::{E2eWorld, now};

/// Free space on the disk before it is filled.
const FREE_MIB: u32 = 64;
/// Switches to the next WAL segment, because small writes would take long to fill the current one (16 MiB).
const NEXT_SEGMENT: [&str; 5] =
    ["psql", "--username=postgres", "--no-psqlrc", "--command", "select pg_switch_wal()"];

/// Gives a standby a small disk, makes that standby the primary, and fills the disk.
pub(crate) async fn volume_full(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("full").await?;
    let cluster = Cluster::minimal(world, &namespace, &json!({})).await?;
    let formed = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let small = formed.standbys().next().context("there is no standby")?;
    let disk = SmallDisk::replace(world, &cluster, small, FREE_MIB).await?;
    cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    let before = make_leader(world, &cluster, &small.name, 3).await?;

    let client = start_bystander(world, &cluster, &before).await?;
    let since = now();
    disk.fill(world).await?;
    wait::until("another primary", HANG_LIMIT, async || {
        // Switch repeatedly, because PostgreSQL needs new space only after it has used up its recycled
        // segments. The command fails once the server stops.
        let _ = exec(world, &namespace, &small.name, &NEXT_SEGMENT).await;
        let seen = cluster.snapshot(world).await?;
        wait::when(seen.leader().is_some_and(|leader| leader != small.name), || seen.to_string())
    })
    .await?;
    client.wait_until_resumed(world, now()).await?;
    client.report_gap(world, "gap", since, Duration::from_secs(3)).await?;

    disk.free(world).await?;
    let after = judge::wait_for_one_primary(world, &cluster, &client, 3, HEAL_TIMEOUT).await?;
    world.say(leader_change(&before, &after));
    client.finish(world, &cluster).await?;
    world.remove_namespace(&namespace).await?;
    disk.remove(world).await
}
