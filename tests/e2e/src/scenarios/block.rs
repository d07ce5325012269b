//! Tests the default of `durability.whenShort`: writes are acknowledged only while enough standbys are available.

use std::time::Duration;

use anyhow::{Result, ensure};
use api::health::{Kind, Reason};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use crate::client::{ClientOptions, ClientPod, Judgement, gaps, list};
use crate::cluster::{FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::faults;
use crate::judge;
use crate::scenarios::failover::leader_change;
use crate::wait;
use crate::world::{E2eWorld, now};

/// Writes count as blocked after this time without an acknowledgement.
const BLOCKED_AFTER_MICROS: u64 = 3_000_000;
/// How long writes must stay blocked. This is several times `failover.shrinkAfter`, the time after which
/// `whenShort: continue` would let writes resume.
const STALL_DURATION: Duration = Duration::from_secs(20);

/// Cordons all nodes and deletes the pods of both standbys, so that their replacement pods stay pending.
///
/// Fails if the primary removes its last standbys from the electorate, acknowledges a cancelled commit, or
/// refuses reads while writes are blocked. Also fails if an acknowledged write is lost, or the
/// condition `QuorumAvailable` stays true.
pub(crate) async fn without_standbys(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    // Point the reader at the write Service, to check that the primary still serves reads.
    let options =
        ClientOptions { read_host: Some(cluster.write_host()), cancels: true, ..ClientOptions::default() };
    let client = ClientPod::start(world, &cluster, &options).await?;

    faults::cordon_all(world).await?;
    for standby in before.standbys() {
        cluster.delete_pod(world, &standby.name, Some(0)).await?;
    }
    wait::until("the standbys' successors have no node, and writes wait", HEAL_TIMEOUT, async || {
        let seen = cluster.snapshot(world).await?;
        let waiting = before
            .standbys()
            .all(|old| seen.member(&old.name).is_some_and(|new| new.uid != old.uid && new.node.is_none()));
        let logs = client.summary(world, Some(now().saturating_sub(BLOCKED_AFTER_MICROS))).await?;
        let quiet = writers(&logs).all(|log| log.ok_begun == 0);
        wait::when(waiting && quiet, || format!("{}: {seen}", list(&logs)))
    })
    .await?;

    let since = now();
    tokio::time::sleep(STALL_DURATION).await;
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
    let during = cluster.snapshot(world).await?;
    during.ensure_same_leader(&before)?;
    let newest = during.record.as_ref().and_then(|record| record.current_electorate());
    ensure!(
        newest.is_some_and(|electorate| electorate.acks >= 1 && !electorate.members.is_empty()),
        "the primary gave up its last standby: {during}"
    );
    let no_quorum = |it: &Condition| it.status == "False" && it.reason == Reason::NoQuorum;
    cluster.wait_for_condition(world, Kind::QuorumAvailable, no_quorum).await?;
    world.say(format!("nothing acknowledged for {STALL_DURATION:?}, reads went on"));

    faults::end_all(world).await?;
    client.wait_until_resumed(world, now()).await?;
    let after = judge::wait_for_one_primary(world, &cluster, &client, 3, HEAL_TIMEOUT).await?;
    let logs = client.between(world, since, now()).await?;
    world.say(format!("gap from the stall on: {}; {}", gaps(&logs).0, leader_change(&before, &after)));
    client.finish(world, &cluster).await?;
    world.remove_namespace(&cluster.namespace).await
}

fn writers(logs: &[Judgement]) -> impl Iterator<Item = &Judgement> {
    logs.iter().filter(|log| log.mode != "read")
}
