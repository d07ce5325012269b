//! A user forces a promotion with `allowDataLoss` after more nodes were lost than an election allows.
//!
//! Fails if an election counts unreachable members, the request does not reach the members or is granted twice, the
//! status forgets the loss, or the former primary needs manual help to rejoin.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::LastDataLoss;
use api::names::labels;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::ListParams;
use serde_json::json;

use crate::client::{Client, ClientOptions, list};
use crate::cluster::{Cluster, FORM, HEAL};
use crate::faults::{self, Fault};
use crate::judge;
use crate::scenarios::failover::{leader_change, wait_for_next_epoch};
use crate::snapshot::{Member, Snapshot};
use crate::wait;
use crate::world::{World, now};

/// How long the scenario checks that nobody is elected: enough for several elections.
const LEADERLESS: Duration = Duration::from_secs(15);
/// Timeout from the request to the promotion. The lease of the operator may have to expire first, when its holder was
/// on a lost node.
const TOLD: Duration = Duration::from_secs(120);
/// Timeout for the two nodes to start again.
const RETURN: Duration = Duration::from_secs(360);

/// Cuts the power of the nodes of the primary and of one standby, and promotes the last member by force.
pub(crate) async fn promotion(world: &World) -> Result<()> {
    // The members of the shared cluster would lose the same nodes.
    world.discard_shared().await?;
    let namespace = world.namespace("forced").await?;
    // The primary must not remove the first lost standby from the electorate: the last member could then elect itself.
    let change = json!({"spec": {"durability": {"acks": 1}, "failover": {"shrinkAfter": "5m"}}});
    let cluster = Cluster::from_example(world, &namespace, "minimal.yaml", &change).await?;
    let before = cluster.whole(world, 3, FORM).await?;
    let (kept, given_up) = choose_survivor(world, &before).await?;
    let client = start_client_beside(world, &cluster, &kept).await?;

    for member in [&given_up, before.leader_pod()?] {
        Fault::NodePower.inject(world, &cluster, member).await?;
    }
    let since = now();
    // The fault lasts this long.
    tokio::time::sleep(LEADERLESS).await;
    let during = cluster.look(world).await?;
    ensure!(
        epoch(&during) == epoch(&before),
        "somebody was elected by one of two copies: {}",
        leader_change(&before, &during)
    );
    let logs = client.between(world, since, now()).await?;
    ensure!(
        logs.iter().all(|log| log.ok_begun == 0) && logs.iter().any(|log| log.error + log.unknown > 0),
        "writes were acknowledged without a primary, or none was attempted: {}",
        list(&logs)
    );
    ensure!(data_loss(&during).is_none(), "a loss is told before there was one: {during}");

    let asked = epoch(&during).context("there is no record")?;
    let request = json!({"member": kept.name, "epoch": asked, "allowDataLoss": true}).to_string();
    cluster.patch(world, &json!({"metadata": {"annotations": {labels::PROMOTE: request}}})).await?;
    let (forced, took) = wait::until("the last member leads, and the loss is told", TOLD, async || {
        let seen = cluster.look(world).await?;
        Ok(match (seen.disagreement(), data_loss(&seen)) {
            (None, Some(_)) if seen.leader() == Some(&kept.name) => Ok(seen),
            (why, told) => Err(format!("{why:?}, {told:?}: {seen}")),
        })
    })
    .await?;
    world.say(format!("{} leads {:.1} s after it was asked for", kept.name, took.as_secs_f64()));
    let told = data_loss(&forced).context("no loss is told")?;
    ensure!(
        told.member == kept.name
            && told.former.as_deref() == before.leader()
            && u64::try_from(told.epoch).is_ok_and(|told| told > asked && Some(told) <= epoch(&forced)),
        "the loss is told as {told:?}, epoch {asked} was given up: {forced}"
    );
    client.wait_until_resumed(world, now()).await?;
    let later = start_client_beside(world, &cluster, &kept).await?;

    faults::mend(world).await?;
    let after = judge::wait_for_one_primary(world, &cluster, &later, 3, RETURN).await?;
    world.say(format!("with the others back: {}", leader_change(&forced, &after)));
    // A request that is granted twice would report another epoch.
    ensure!(
        is_same_loss(&after, &told),
        "the loss is told otherwise: {:?} instead of {told:?}",
        data_loss(&after)
    );

    // The loss stays in record and status, whoever leads later.
    cluster.delete_pod(world, &after.leader_pod()?.name, None).await?;
    wait_for_next_epoch(world, &cluster, &after).await?;
    let last = judge::wait_for_one_primary(world, &cluster, &later, 3, HEAL).await?;
    ensure!(is_same_loss(&last, &told), "the loss was forgotten: {:?} instead of {told:?}", data_loss(&last));
    world.say(format!("{}; {told:?}", leader_change(&before, &last)));

    // Rows that were acknowledged after the promotion must not be lost. Of those before it, only those that were given
    // up are missing.
    later.wait_until_resumed(world, now()).await?;
    later.finish(world, &cluster).await?;
    let (found, gone) = client.finish_counting(world, &cluster).await?;
    world.say(format!("of the client from before {found} acknowledged rows are there, {gone} were given up"));
    world.remove_namespace(&namespace).await
}

/// Chooses the standby that keeps its node, and the one that is lost with the primary. The node that stays must have an
/// operator, which passes the request to the members. There are two operators on two nodes, so one of them is on the
/// node of a standby.
async fn choose_survivor(world: &World, seen: &Snapshot) -> Result<(Member, Member)> {
    let operators = ListParams::default().labels("app.kubernetes.io/name=matriarch-operator");
    let pods = Api::<Pod>::all(world.client.clone()).list(&operators).await?.items;
    let nodes: Vec<String> = pods.into_iter().filter_map(|pod| pod.spec?.node_name).collect();
    let mut standbys: Vec<Member> = seen.standbys().cloned().collect();
    standbys.sort_by_key(|member| !member.node.as_ref().is_some_and(|node| nodes.contains(node)));
    let [kept, lost] = <[Member; 2]>::try_from(standbys)
        .map_err(|standbys| anyhow::anyhow!("{} standbys: {seen}", standbys.len()))?;
    let node = kept.node.as_ref().context("the standby has no node")?;
    ensure!(nodes.contains(node), "no operator is on {node}, they are on {nodes:?}");
    let others = [&lost.node, &seen.leader_pod()?.node];
    ensure!(!others.contains(&&kept.node), "the last member is not alone on its node: {seen}");
    Ok((kept, lost))
}

/// Starts a client on the node of that member, which is not lost.
async fn start_client_beside(world: &World, cluster: &Cluster, member: &Member) -> Result<Client> {
    Client::start(world, cluster, &ClientOptions { node: member.node.clone(), ..ClientOptions::default() })
        .await
}

fn epoch(seen: &Snapshot) -> Option<u64> {
    seen.record.as_ref().map(|record| record.epoch.0)
}

/// The loss after a forced promotion, if status and record both have it.
fn data_loss(seen: &Snapshot) -> Option<LastDataLoss> {
    let recorded = seen.record.as_ref()?.data_loss.as_ref()?;
    let told = seen.cluster.as_ref()?.status.as_ref()?.last_data_loss.clone()?;
    (u64::try_from(told.epoch).ok() == Some(recorded.epoch.0)).then_some(told)
}

/// Whether this is the same loss. `knownBytes` may change when the former primary returns.
fn is_same_loss(seen: &Snapshot, told: &LastDataLoss) -> bool {
    data_loss(seen).is_some_and(|now| LastDataLoss { known_bytes: told.known_bytes, ..now } == *told)
}
