//! Restores a cluster after several failovers: to a point in time under load, and to the end of the archive.
//!
//! Fails if a restore does not follow the timeline switches, or if a standby removes WAL segments too early.
//! Also fails if a former primary archives writes that a failover has discarded.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::{archive_all, restore, restored_rows, sql, start_cluster, store};
use crate::client::{ClientOptions, ClientPod};
use crate::cluster::{Cluster, HEAL_TIMEOUT};
use crate::faults::{self, Fault};
use crate::scenarios::failover::make_leader;
use crate::world::{E2eWorld, now};

const SELECT_ROWS: &str = "SELECT writer, n FROM t ORDER BY writer, n";
/// How long clients write before and after the restore target.
const WRITE_DURATION: Duration = Duration::from_secs(3);

pub(crate) async fn failovers(world: &E2eWorld) -> Result<()> {
    let original = start_cluster(world, "backup-history", 3).await?;
    let namespace = original.namespace.clone();
    // A later step cuts off the leader's node, so the leader must not be on the backup store's node then.
    let spared = store::node(world, &namespace).await?;
    let options = ClientOptions { node: Some(spared.clone()), ..ClientOptions::default() };
    let client = ClientPod::start(world, &original, &options).await?;

    for fault in [Fault::Postmaster, Fault::Delete, Fault::DeleteByForce] {
        let seen = original.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
        let leader = seen.leader_pod()?;
        let since = now();
        fault.inject(world, &original, leader).await?;
        client.wait_until_resumed(world, since).await?;
    }
    let seen = original.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    let elsewhere = seen.members.iter().find(|member| member.node.as_ref() != Some(&spared));
    make_leader(world, &original, &elsewhere.context("all members share a node")?.name, 3).await?;
    tokio::time::sleep(WRITE_DURATION).await;
    let moment = now();
    tokio::time::sleep(WRITE_DURATION).await;

    let isolated = Box::pin(cut_off_the_leader(world, &original, &client)).await?;
    client.stop(world).await?;
    isolated.stop(world).await?;
    archive_all(world, &original).await?;
    let logs = client.log(world).await? + &isolated.log(world).await?;

    let time = Timestamp::from_microsecond(i64::try_from(moment)?)?;
    let copy = restore(world, &original, "moment", json!({"time": time.to_string()})).await?;
    let rows = restored_rows::parse(&sql(world, &copy, SELECT_ROWS).await?)?;
    let (acknowledged, wrong) = restored_rows::compare(&logs, &rows, moment)?;
    let examples = wrong.iter().take(10).cloned().collect::<Vec<_>>().join("; ");
    ensure!(wrong.is_empty(), "{} of {acknowledged} rows are wrong at {time}: {examples}", wrong.len());
    world
        .say(format!("all {acknowledged} rows that were acknowledged before {time}, and none from after it"));
    copy.delete(world).await?;

    let copy = restore(world, &original, "latest", Value::Null).await?;
    let restored = restored_rows::parse(&sql(world, &copy, SELECT_ROWS).await?)?;
    let kept = restored_rows::parse(&sql(world, &original, SELECT_ROWS).await?)?;
    let different: Vec<_> = restored.symmetric_difference(&kept).take(10).collect();
    ensure!(different.is_empty(), "the restored database differs from the original: {different:?}");
    world.say(format!("all {} rows of the original, and no other", kept.len()));
    client.together_with(isolated).finish(world, &original).await?;
    world.remove_namespace(&namespace).await
}

/// Starts a second client on the leader's node, and cuts that node off from the network. Returns the second
/// client once the node is reconnected and the cluster is whole.
async fn cut_off_the_leader(world: &E2eWorld, cluster: &Cluster, client: &ClientPod) -> Result<ClientPod> {
    let seen = cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    let leader = seen.leader_pod()?.clone();
    let options = ClientOptions::beside(cluster, &leader.name, leader.node.clone());
    let isolated = ClientPod::start(world, cluster, &options).await?;
    let since = now();
    Fault::NodeNetwork.inject(world, cluster, &leader).await?;
    client.wait_until_resumed(world, since).await?;
    faults::end_all(world).await?;
    cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    Ok(isolated)
}
