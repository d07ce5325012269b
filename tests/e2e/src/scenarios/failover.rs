//! The primary fails in different ways; afterwards the cluster must recover by itself.
//!
//! Fails if a primary acknowledges with an empty `synchronous_standby_names`, a lagging standby is promoted, the old
//! primary stays in `pgwrite`, or a standby needs help to rejoin.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::client::{Client, ClientOptions, gaps, list};
use crate::cluster::{Cluster, FORM, HEAL, report_duration};
use crate::faults::{self, Fault, Victim};
use crate::judge;
use crate::snapshot::{Member, Snapshot};
use crate::wait;
use crate::world::{World, now};

/// A gap longer than this is a hang, not a slow machine.
pub(crate) const HANG: Duration = Duration::from_secs(60);

/// How long the scenario waits for a change that must not happen.
const NOTHING_HAPPENS: Duration = Duration::from_secs(6);

impl Fault {
    /// The target for the longest gap.
    fn target(self) -> Duration {
        match self {
            // The others wait for a member that is silent, and a stopped postmaster has the 3 s of `fence` to resume.
            Self::AgentFrozen | Self::PostmasterFrozen | Self::PodFrozen => Duration::from_secs(6),
            _ if self.takes_its_node() => Duration::from_secs(6),
            _ => Duration::from_secs(3),
        }
    }
}

/// Causes a fault of the primary of the shared cluster.
pub(crate) async fn run_fault(world: &World, fault: Fault) -> Result<()> {
    let cluster = world.shared().await?;
    run_fault_on(world, &cluster, fault, 3).await
}

/// Causes a fault of the primary while clients write, waits for the next one, ends the fault, and compares the logs of
/// the clients with the database.
pub(crate) async fn run_fault_on(
    world: &World,
    cluster: &Cluster,
    fault: Fault,
    instances: usize,
) -> Result<()> {
    let before = cluster.whole(world, instances, FORM).await?;
    let client = start_bystander(world, cluster, &before).await?;
    let since = now();
    fault.inject(world, cluster, before.leader_pod()?).await?;
    wait_for_next_epoch(world, cluster, &before).await?;
    client.wait_until_resumed(world, now()).await?;
    let logs = client.between(world, since, now()).await?;
    let (text, longest) = gaps(&logs);
    world.say(format!("gap: {text}"));
    report_duration(world, "longest gap", longest, fault.target(), HANG)?;
    faults::mend(world).await?;
    let after = judge::wait_for_one_primary(world, cluster, &client, instances, HEAL).await?;
    world.say(leader_change(&before, &after));
    client.finish(world, cluster).await?;
    Ok(())
}

/// Kills the container of the current primary three times in a row, before the member of the last round has recovered.
/// Then kills the last container a second and a third time as soon as it is ready (K8). The kubelet waits 10 s and 20 s
/// before it restarts that one; a container that also ended by itself would soon wait for minutes, so every restart
/// must be one that the scenario caused.
///
/// Fails if the supervisor exits with PostgreSQL, a liveness probe kills a member in recovery, or a member needs a new
/// pod to rejoin.
pub(crate) async fn kill_container_repeatedly(world: &World) -> Result<()> {
    let cluster = world.shared().await?;
    let before = cluster.whole(world, 3, FORM).await?;
    let client = Client::start(world, &cluster, &ClientOptions::default()).await?;
    let mut last = before.leader_pod()?.clone();
    for round in 1..=3 {
        let seen = cluster.agreed(world, HEAL).await?;
        let primary = seen.leader_pod()?;
        let since = now();
        Fault::Container.inject(world, &cluster, primary).await?;
        wait_for_next_epoch(world, &cluster, &seen).await?;
        client.wait_until_resumed(world, now()).await?;
        let logs = client.between(world, since, now()).await?;
        let (text, longest) = gaps(&logs);
        world.say(format!("round {round}, {}: gap {text}", primary.name));
        report_duration(world, "longest gap", longest, Fault::Container.target(), HANG)?;
        last = primary.clone();
    }
    for kills in 2..=3 {
        let member = wait_for_restarts(world, &cluster, &last, kills - 1).await?;
        Fault::Container.inject(world, &cluster, &member).await?;
        let start = Instant::now();
        wait_for_restarts(world, &cluster, &last, kills).await?;
        let seconds = start.elapsed().as_secs_f64();
        world.say(format!("{}, time {kills}: ready again after {seconds:.1} s", last.name));
    }
    let after = judge::wait_for_one_primary(world, &cluster, &client, 3, HEAL).await?;
    world.say(leader_change(&before, &after));
    client.finish(world, &cluster).await?;
    Ok(())
}

/// Waits until the member is ready and its container has restarted exactly this many times.
async fn wait_for_restarts(world: &World, cluster: &Cluster, before: &Member, times: i32) -> Result<Member> {
    let what = format!("{} ready after {times} restarts", before.name);
    let (member, _) = wait::until(&what, HEAL, async || {
        let seen = cluster.look(world).await?;
        let member = seen.member(&before.name).filter(|member| {
            member.ready && member.container.is_some() && member.restarts >= before.restarts + times
        });
        Ok(member.cloned().ok_or_else(|| seen.to_string()))
    })
    .await?;
    ensure!(member.uid == before.uid, "{} is another pod: {member:?}", before.name);
    ensure!(
        member.restarts == before.restarts + times,
        "{} was killed {times} times and restarted {} times: {member:?}",
        before.name,
        member.restarts - before.restarts
    );
    Ok(member)
}

/// Stops the postmaster of the primary for a second, which must change nothing, and then for good.
///
/// Fails if the agent relies on its open session, which still works while the postmaster is stopped, or if it treats a
/// short pause as a failure.
pub(crate) async fn postmaster_frozen(world: &World) -> Result<()> {
    let cluster = world.shared().await?;
    let before = cluster.whole(world, 3, FORM).await?;
    let primary = before.leader_pod()?;
    let postmaster = format!("\"$(head -n 1 {}/postmaster.pid)\"", api::names::paths::PGDATA);
    let script = format!("kill -STOP {postmaster} && sleep 1; kill -CONT {postmaster}");
    faults::exec(world, &cluster.namespace, &primary.name, &["sh", "-c", &script]).await?;
    // Longer than the agent would need to notice.
    tokio::time::sleep(NOTHING_HAPPENS).await;
    let after = cluster.whole(world, 3, HEAL).await?;
    let epoch = |seen: &Snapshot| seen.record.as_ref().map(|record| record.epoch);
    ensure!(
        epoch(&after) == epoch(&before) && after.leader() == before.leader(),
        "a stop of a second cost a failover: {}",
        leader_change(&before, &after)
    );
    run_fault_on(world, &cluster, Fault::PostmasterFrozen, 3).await
}

/// Cuts off the node of the primary in one of several ways.
pub(crate) async fn cut_off(world: &World, fault: Fault) -> Result<()> {
    let cluster = world.shared().await?;
    Box::pin(cut_off_with_session(world, &cluster, fault)).await
}

/// Cuts off the primary from the other nodes, but not from the API server. With a short `shrinkAfter` it could remove
/// the standbys from the electorate and rightly go on alone, without a failover.
pub(crate) async fn cut_from_peers(world: &World) -> Result<()> {
    let namespace = world.namespace("peers").await?;
    let change = json!({"spec": {"failover": {"shrinkAfter": "5m"}}});
    let cluster = Cluster::from_example(world, &namespace, "minimal.yaml", &change).await?;
    Box::pin(cut_off_with_session(world, &cluster, Fault::CutFromPeers)).await?;
    world.remove_namespace(&namespace).await
}

/// Cuts off the primary while a client on its node keeps a connection to it.
///
/// Fails if the primary keeps acknowledging alone or shrinks its electorate without the record, or if standbys consider
/// it healthy because they still hear it or because it still writes to the API server.
async fn cut_off_with_session(world: &World, cluster: &Cluster, fault: Fault) -> Result<()> {
    let before = cluster.whole(world, 3, FORM).await?;
    let primary = before.leader_pod()?.clone();
    let client = start_bystander(world, cluster, &before).await?;
    let inside = ClientOptions {
        node: primary.node.clone(),
        host: Some(cluster.member_host(&primary.name)),
        only_kept: true,
        ..ClientOptions::default()
    };
    let inside = Client::start(world, cluster, &inside).await?;

    let since = now();
    fault.inject(world, cluster, &primary).await?;
    let cut = now();
    wait_for_next_epoch(world, cluster, &before).await?;
    client.wait_until_resumed(world, now()).await?;
    let logs = client.between(world, since, now()).await?;
    let (text, longest) = gaps(&logs);
    world.say(format!("gap: {text}"));
    report_duration(world, "longest gap", longest, fault.target(), HANG)?;
    let during = cluster.agreed(world, HEAL).await?;
    ensure!(during.leader() != Some(&primary.name), "the cut-off member still leads: {during}");
    faults::mend(world).await?;

    let after = judge::wait_for_one_primary(world, cluster, &client, 3, HEAL).await?;
    world.say(leader_change(&before, &after));
    ensure!(after.leader() != Some(&primary.name), "the cut-off member leads again: {after}");
    // Count up to now, because a former primary must not acknowledge anything after its return either.
    let alone = inside.between(world, cut, now()).await?;
    // Without an attempt the test would show nothing.
    ensure!(
        !alone.is_empty() && alone.iter().all(|log| log.error + log.unknown > 0),
        "the session on the cut-off node attempted nothing: {}",
        list(&alone)
    );
    let acknowledged: u64 = alone.iter().map(|log| log.ok_begun).sum();
    ensure!(acknowledged == 0, "the isolated primary acknowledged {acknowledged} writes: {}", list(&alone));
    world.say("the session on the cut-off node got no acknowledgement");
    client.together_with(inside).finish(world, cluster).await?;
    Ok(())
}

/// Waits for a committed epoch after the fault, so that what is measured next does not include the last moments before
/// the fault took effect. Prints when it came: a gap that is longer is due to the route or to the clients.
pub(crate) async fn wait_for_next_epoch(
    world: &World,
    cluster: &Cluster,
    before: &Snapshot,
) -> Result<Duration> {
    let old = before.record.as_ref().map_or(0, |record| record.epoch.0);
    let ((), took) = wait::until("a committed epoch after the fault", HANG, async || {
        let seen = cluster.look(world).await?;
        let later =
            seen.record.as_ref().is_some_and(|record| record.epoch.0 > old && record.fence_xid.is_some());
        wait::when(later, || seen.to_string())
    })
    .await?;
    world.say(format!("the next epoch was seen {:.1} s after the fault was made", took.as_secs_f64()));
    Ok(took)
}

/// Starts a client on another node than the primary, so that the fault does not affect it.
pub(crate) async fn start_bystander(world: &World, cluster: &Cluster, seen: &Snapshot) -> Result<Client> {
    let node = seen.leader_pod()?.node.as_deref().context("the primary has no node")?;
    let node = world.node_besides(&[node]).await?;
    Client::start(world, cluster, &ClientOptions { node: Some(node), ..ClientOptions::default() }).await
}

pub(crate) fn leader_change(before: &Snapshot, after: &Snapshot) -> String {
    let epoch = |seen: &Snapshot| seen.record.as_ref().map_or(0, |record| record.epoch.0);
    let name = |seen: &Snapshot| seen.leader().unwrap_or("nobody").to_owned();
    format!("{} (epoch {}) → {} (epoch {})", name(before), epoch(before), name(after), epoch(after))
}

/// Makes `wanted` the primary by freezing the other standbys during a switchover.
pub(crate) async fn make_leader(
    world: &World,
    cluster: &Cluster,
    wanted: &str,
    instances: usize,
) -> Result<Snapshot> {
    let seen = cluster.whole(world, instances, HEAL).await?;
    let primary = seen.leader_pod()?;
    if primary.name == wanted {
        return Ok(seen);
    }
    for other in seen.standbys().filter(|member| member.name != wanted) {
        faults::freeze(world, &Victim::of(cluster, other)?).await?;
    }
    cluster.delete_pod(world, &primary.name, None).await?;
    wait::until("the wanted primary", HANG, async || {
        let seen = cluster.look(world).await?;
        wait::when(seen.leader() == Some(wanted), || seen.to_string())
    })
    .await?;
    faults::mend(world).await?;
    cluster.whole(world, instances, HEAL).await
}
