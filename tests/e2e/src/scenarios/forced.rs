//! Too many nodes are lost for an election, and a user forces a promotion with `allowDataLoss`.
//!
//! Fails if:
//! - an election counts unreachable members towards its quorum;
//! - the user's request does not reach the members, or causes two promotions;
//! - the status stops reporting the data loss;
//! - the former primary needs manual help to rejoin.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::LastDataLoss;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::ListParams;
use serde_json::json;

use crate::client::{ClientOptions, ClientPod, list};
use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::faults::{self, Fault};
use crate::judge;
use crate::plugin::PluginUser;
use crate::scenarios::failover::{leader_change, wait_for_next_epoch};
use crate::snapshot::{ClusterSnapshot, MemberPod};
use crate::wait;
use crate::world::{E2eWorld, now};

/// How long the scenario checks that no leader is elected. This is enough time for several elections.
const LEADERLESS_DURATION: Duration = Duration::from_secs(15);
/// Timeout from the user's request to the promotion. The request passes through the operator, which has two
/// pods. The active one may have been on a lost node, so the timeout allows for the other one to take over.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(120);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(360);

/// Powers off the primary's node and one standby's node, then promotes the surviving member by force.
pub(crate) async fn promotion(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("forced").await?;
    // `shrinkAfter` is long, so that the primary cannot remove the lost standby from the electorate.
    // Otherwise the surviving member would be a quorum on its own, and could win a normal election.
    let change = json!({"spec": {"durability": {"acks": 1}, "failover": {"shrinkAfter": "5m"}}});
    let cluster = Cluster::minimal(world, &namespace, &change).await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let (kept, given_up) = choose_survivor(world, &before).await?;
    let client = start_client_beside(world, &cluster, &kept).await?;

    for member in [&given_up, before.leader_pod()?] {
        Fault::NodePower.inject(world, &cluster, member).await?;
    }
    let since = now();
    tokio::time::sleep(LEADERLESS_DURATION).await;
    let during = cluster.snapshot(world).await?;
    ensure!(
        during.epoch() == before.epoch(),
        "a leader was elected without a quorum: {}",
        leader_change(&before, &during)
    );
    let logs = client.between(world, since, now()).await?;
    ensure!(
        logs.iter().all(|log| log.ok_begun == 0) && logs.iter().any(|log| log.error + log.unknown > 0),
        "writes were acknowledged without a primary, or none was attempted: {}",
        list(&logs)
    );
    ensure!(data_loss(&during).is_none(), "a loss is reported before there was one: {during}");

    let asked = during.epoch().context("there is no record")?;
    let user = PluginUser::new(world, &namespace, "edit").await?;
    let lacking = format!("Bring back {}, or {},", before.leader_pod()?.name, given_up.name);
    world.say(user.expect_words(3, "explain", &lacking).await?);
    world.say(user.expect_words(3, "status", "no answer").await?);
    let promote = format!("promote {} --allow-data-loss --yes", kept.name);
    world.say(user.expect_words(0, &promote, "is the leader and accepts writes").await?);
    let forced =
        wait::until("the last member leads, and the loss is reported", PROMOTION_TIMEOUT, async || {
            let seen = cluster.snapshot(world).await?;
            Ok(match (seen.disagreement(), data_loss(&seen)) {
                (None, Some(_)) if seen.leader() == Some(&kept.name) => Ok(seen),
                (why, reported) => Err(format!("{why:?}, {reported:?}: {seen}")),
            })
        })
        .await?;
    let reported = data_loss(&forced).context("no loss is reported")?;
    ensure!(
        reported.member == kept.name
            && reported.former.as_deref() == before.leader()
            && u64::try_from(reported.epoch)
                .is_ok_and(|epoch| epoch > asked && Some(epoch) <= forced.epoch()),
        "the loss is reported as {reported:?}, epoch {asked} was given up: {forced}"
    );
    client.wait_until_resumed(world, now()).await?;
    let later = start_client_beside(world, &cluster, &kept).await?;

    faults::end_all(world).await?;
    let after = judge::wait_for_one_primary(world, &cluster, &later, 3, RECOVERY_TIMEOUT).await?;
    world.say(format!("with the others back: {}", leader_change(&forced, &after)));
    // If the request had caused a second promotion, the reported data loss would name a later epoch.
    ensure!(
        is_same_loss(&after, &reported),
        "the reported loss changed: {:?} instead of {reported:?}",
        data_loss(&after)
    );

    // The record and the status must still report the data loss after another change of leader.
    cluster.delete_pod(world, &after.leader_pod()?.name, None).await?;
    wait_for_next_epoch(world, &cluster, &after).await?;
    let last = judge::wait_for_one_primary(world, &cluster, &later, 3, HEAL_TIMEOUT).await?;
    ensure!(
        is_same_loss(&last, &reported),
        "the loss was forgotten: {:?} instead of {reported:?}",
        data_loss(&last)
    );
    world.say(format!("{}; {reported:?}", leader_change(&before, &last)));

    // Rows that were acknowledged after the promotion must not be lost. Earlier rows may be missing, because
    // the user accepted that loss.
    later.wait_until_resumed(world, now()).await?;
    later.finish(world, &cluster).await?;
    let (found, gone) = client.finish_counting(world, &cluster).await?;
    world.say(format!("of the client from before {found} acknowledged rows are there, {gone} were given up"));
    world.remove_namespace(&namespace).await
}

/// Returns the standby that will survive, and the standby that will be lost together with the primary.
///
/// The survivor's node must run an operator pod, which passes the promotion request to the members. Such a
/// standby always exists: each of the three nodes has one member, and two nodes have an operator pod.
async fn choose_survivor(world: &E2eWorld, seen: &ClusterSnapshot) -> Result<(MemberPod, MemberPod)> {
    let operators = ListParams::default().labels("app.kubernetes.io/name=matriarch-operator");
    let pods = Api::<Pod>::all(world.client.clone()).list(&operators).await?.items;
    let nodes: Vec<String> = pods.into_iter().filter_map(|pod| pod.spec?.node_name).collect();
    let mut standbys: Vec<MemberPod> = seen.standbys().cloned().collect();
    standbys.sort_by_key(|member| !member.node.as_ref().is_some_and(|node| nodes.contains(node)));
    let [kept, lost] = <[MemberPod; 2]>::try_from(standbys)
        .map_err(|standbys| anyhow::anyhow!("{} standbys: {seen}", standbys.len()))?;
    let node = kept.node.as_ref().context("the standby has no node")?;
    ensure!(nodes.contains(node), "no operator is on {node}, they are on {nodes:?}");
    let others = [&lost.node, &seen.leader_pod()?.node];
    ensure!(!others.contains(&&kept.node), "the last member is not alone on its node: {seen}");
    Ok((kept, lost))
}

async fn start_client_beside(world: &E2eWorld, cluster: &Cluster, member: &MemberPod) -> Result<ClientPod> {
    ClientPod::start(world, cluster, &ClientOptions { node: member.node.clone(), ..ClientOptions::default() })
        .await
}

/// Returns the data loss caused by a forced promotion, if both the status and the record report it.
fn data_loss(seen: &ClusterSnapshot) -> Option<LastDataLoss> {
    let recorded = seen.record.as_ref()?.data_loss.as_ref()?;
    let reported = seen.status()?.operator.last_data_loss.clone()?;
    (u64::try_from(reported.epoch).ok() == Some(recorded.epoch.0)).then_some(reported)
}

/// Whether `seen` still reports this loss. Ignores `knownBytes`, which a returning former primary may change.
fn is_same_loss(seen: &ClusterSnapshot, reported: &LastDataLoss) -> bool {
    data_loss(seen).is_some_and(|now| LastDataLoss { known_bytes: reported.known_bytes, ..now } == *reported)
}
