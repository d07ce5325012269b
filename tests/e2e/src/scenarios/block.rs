//! `durability.whenShort: block`: without enough standbys no write is acknowledged.

use std::time::Duration;

use anyhow::{Result, ensure};
use api::conditions::{reasons, types};
use serde_json::json;

use crate::client::{Client, ClientOptions, Judgement, gaps, list};
use crate::cluster::{Cluster, FORM, HEAL};
use crate::faults;
use crate::judge;
use crate::scenarios::failover::leader_change;
use crate::wait;
use crate::world::{World, now};

/// After this time without an acknowledgement, in microseconds, writes count as blocked.
const QUIET: u64 = 3_000_000;
/// How long no write may be acknowledged: several times `failover.shrinkAfter`, after which `continue` would resume
/// writes.
const STALL: Duration = Duration::from_secs(20);

/// Deletes the pods of both standbys while no node accepts pods, so that the new ones have to wait.
///
/// Fails if the primary drops its last standbys under `block` or refuses readers while it waits, an acknowledged write
/// is lost, or the condition does not report the missing quorum.
pub(crate) async fn without_standbys(world: &World) -> Result<()> {
    let namespace = world.namespace("block").await?;
    let change = json!({"spec": {"durability": {"acks": 1, "whenShort": "block"}}});
    let cluster = Cluster::from_example(world, &namespace, "minimal.yaml", &change).await?;
    let before = cluster.whole(world, 3, FORM).await?;
    // Reads through pgwrite are reads on the primary.
    let options = ClientOptions { read_host: Some(cluster.write_host()), ..ClientOptions::default() };
    let client = Client::start(world, &cluster, &options).await?;

    faults::cordon_all(world).await?;
    for standby in before.standbys() {
        cluster.delete_pod(world, &standby.name, Some(0)).await?;
    }
    wait::until("the standbys' successors have no node, and writes wait", HEAL, async || {
        let seen = cluster.look(world).await?;
        let waiting = before
            .standbys()
            .all(|old| seen.member(&old.name).is_some_and(|new| new.uid != old.uid && new.node.is_none()));
        let logs = client.summary(world, Some(now().saturating_sub(QUIET))).await?;
        let quiet = writers(&logs).all(|log| log.ok_begun == 0);
        wait::when(waiting && quiet, || format!("{}: {seen}", list(&logs)))
    })
    .await?;

    let since = now();
    // The fault lasts this long.
    tokio::time::sleep(STALL).await;
    let logs = client.between(world, since, now()).await?;
    ensure!(
        writers(&logs).count() == 2 && writers(&logs).all(|log| log.ok == 0 && log.error + log.unknown > 0),
        "writes were acknowledged without a standby, or none was attempted: {}",
        list(&logs)
    );
    ensure!(
        logs.iter().any(|log| log.mode == "read" && log.from_primary > 0 && log.ok_begun > 0),
        "nobody could read on the primary: {}",
        list(&logs)
    );
    let during = cluster.look(world).await?;
    ensure!(during.leader() == before.leader(), "the primary changed: {before} became {during}");
    let newest = during.record.as_ref().and_then(|record| record.current_electorate());
    ensure!(
        newest.is_some_and(|electorate| electorate.acks >= 1 && !electorate.members.is_empty()),
        "the primary gave up its last standby: {during}"
    );
    wait::until("the user is told", HEAL, async || {
        let told = cluster.look(world).await?.condition(types::QUORUM_AVAILABLE);
        let ok = told
            .as_ref()
            .is_some_and(|(status, reason, _)| status == "False" && reason == reasons::NO_QUORUM);
        wait::when(ok, || format!("{told:?}"))
    })
    .await?;
    world.say(format!("nothing acknowledged for {STALL:?}, reads went on"));

    faults::mend(world).await?;
    client.wait_until_resumed(world, now()).await?;
    let after = judge::wait_for_one_primary(world, &cluster, &client, 3, HEAL).await?;
    let logs = client.between(world, since, now()).await?;
    world.say(format!("gap from the stall on: {}; {}", gaps(&logs).0, leader_change(&before, &after)));
    client.finish(world, &cluster).await?;
    world.remove_namespace(&namespace).await
}

fn writers(logs: &[Judgement]) -> impl Iterator<Item = &Judgement> {
    logs.iter().filter(|log| log.mode != "read")
}
