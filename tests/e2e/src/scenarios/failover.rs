//! The primary fails in different ways; afterwards the cluster must recover by itself.
//!
//! A scenario fails if:
//! - a primary acknowledges commits while `synchronous_standby_names` is empty;
//! - a lagging standby is promoted;
//! - the old primary stays in the Service `pgwrite`;
//! - a standby needs manual help to rejoin.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use api::requests::{Request as _, Switchover};

use crate::client::{ClientOptions, ClientPod, list};
use crate::cluster::{Cluster, FORM_TIMEOUT, HANG_LIMIT, HEAL_TIMEOUT};
use crate::faults::{self, Fault, Victim};
use crate::judge;
use crate::snapshot::{ClusterSnapshot, MemberPod};
use crate::wait;
use crate::world::{E2eWorld, now};

/// How long the scenario watches for a failover that must not happen.
const OBSERVATION_TIME: Duration = Duration::from_secs(6);

impl Fault {
    /// The longest gap in acknowledged writes that this fault should cause.
    pub(crate) fn target(self) -> Duration {
        match self {
            // A freeze causes a longer gap than a crash. The standbys wait for a silent primary before they
            // start an election, and a frozen postmaster is given 3 s (`failover.fence`) to resume.
            Self::AgentFrozen | Self::PostmasterFrozen | Self::PodFrozen => Duration::from_secs(6),
            _ if self.affects_whole_node() => Duration::from_secs(6),
            _ => Duration::from_secs(3),
        }
    }
}

pub(crate) async fn run_fault(world: &E2eWorld, fault: Fault) -> Result<()> {
    let cluster = world.new_cluster().await?;
    run_fault_on(world, &cluster, fault, 3).await
}

/// Causes a fault of the primary while clients write, and waits for the next epoch. Then ends the fault, and
/// compares the clients' logs with the database.
pub(crate) async fn run_fault_on(
    world: &E2eWorld,
    cluster: &Cluster,
    fault: Fault,
    instances: usize,
) -> Result<()> {
    let before = cluster.wait_until_whole(world, instances, FORM_TIMEOUT).await?;
    let client = start_bystander(world, cluster, &before).await?;
    let since = now();
    fault.inject(world, cluster, before.leader_pod()?).await?;
    wait_for_next_epoch(world, cluster, &before).await?;
    client.wait_until_resumed(world, now()).await?;
    client.report_gap(world, "gap", since, fault.target()).await?;
    faults::end_all(world).await?;
    let after = judge::wait_for_one_primary(world, cluster, &client, instances, HEAL_TIMEOUT).await?;
    world.say(leader_change(&before, &after));
    client.finish(world, cluster).await
}

/// Kills the current primary's container three times, without waiting for a killed member to recover. Then
/// kills the third victim's container twice more, each time as soon as it is ready.
///
/// The kubelet waits longer before each restart of a container: 10 s, then 20 s, and soon minutes. So the
/// kills must be the only cause of restarts (K8). The scenario fails if:
/// - the supervisor exits when PostgreSQL exits;
/// - a liveness probe kills a member in recovery;
/// - a member needs a new pod to rejoin.
pub(crate) async fn kill_container_repeatedly(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let client = ClientPod::start(world, &cluster, &ClientOptions::default()).await?;
    let mut last = before.leader_pod()?.clone();
    for round in 1..=3 {
        let seen = cluster.wait_until_agreed(world).await?;
        let primary = seen.leader_pod()?;
        let since = now();
        Fault::Container.inject(world, &cluster, primary).await?;
        wait_for_next_epoch(world, &cluster, &seen).await?;
        client.wait_until_resumed(world, now()).await?;
        let label = format!("gap in round {round}, {}", primary.name);
        client.report_gap(world, &label, since, Fault::Container.target()).await?;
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
    let after = judge::wait_for_one_primary(world, &cluster, &client, 3, HEAL_TIMEOUT).await?;
    world.say(leader_change(&before, &after));
    client.finish(world, &cluster).await
}

/// Waits until the member is ready and its container has restarted exactly `times` times since `before`.
async fn wait_for_restarts(
    world: &E2eWorld,
    cluster: &Cluster,
    before: &MemberPod,
    times: i32,
) -> Result<MemberPod> {
    let what = format!("{} ready after {times} restarts", before.name);
    let member = wait::until(&what, HEAL_TIMEOUT, async || {
        let seen = cluster.snapshot(world).await?;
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

/// Freezes the primary's postmaster (SIGSTOP) twice. The first freeze lasts one second and must not cause a
/// failover. The second freeze lasts until a failover has happened.
///
/// An open SQL session still works while the postmaster is frozen. So this scenario fails if the agent checks
/// PostgreSQL's health only through its open session.
pub(crate) async fn postmaster_frozen(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let primary = before.leader_pod()?;
    let postmaster = format!("\"$(head -n 1 {}/postmaster.pid)\"", api::names::paths::PGDATA);
    let script = format!("kill -STOP {postmaster} && sleep 1; kill -CONT {postmaster}");
    faults::exec(world, &cluster.namespace, &primary.name, &["sh", "-c", &script]).await?;
    // Wait longer than the agent would need to start a failover.
    tokio::time::sleep(OBSERVATION_TIME).await;
    let after = cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    after.ensure_no_failover_since(&before).context("a stop of one second caused a failover")?;
    run_fault_on(world, &cluster, Fault::PostmasterFrozen, 3).await
}

pub(crate) async fn cut_off(world: &E2eWorld, fault: Fault) -> Result<()> {
    let cluster = world.new_cluster().await?;
    Box::pin(cut_off_with_session(world, &cluster, fault)).await
}

/// Cuts off the primary's node while a client on that node stays connected to the primary.
///
/// Fails if the isolated primary still acknowledges commits, or shrinks its electorate without writing the
/// record. Also fails if the standbys consider the primary healthy just because its packets still reach them
/// or the API server.
async fn cut_off_with_session(world: &E2eWorld, cluster: &Cluster, fault: Fault) -> Result<()> {
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let primary = before.leader_pod()?.clone();
    let client = start_bystander(world, cluster, &before).await?;
    let inside = ClientOptions::beside(cluster, &primary.name, primary.node.clone());
    let inside = ClientOptions { cancels: true, ..inside };
    let inside = ClientPod::start(world, cluster, &inside).await?;

    let since = now();
    fault.inject(world, cluster, &primary).await?;
    let cut = now();
    wait_for_next_epoch(world, cluster, &before).await?;
    client.wait_until_resumed(world, now()).await?;
    client.report_gap(world, "gap", since, fault.target()).await?;
    let during = cluster.wait_until_agreed(world).await?;
    ensure!(during.leader() != Some(&primary.name), "the cut-off member still leads: {during}");
    faults::end_all(world).await?;

    let after = judge::wait_for_one_primary(world, cluster, &client, 3, HEAL_TIMEOUT).await?;
    world.say(leader_change(&before, &after));
    ensure!(after.leader() != Some(&primary.name), "the cut-off member leads again: {after}");
    // Include the time after the cut has ended: even then, the former primary must acknowledge no write.
    let alone = inside.between(world, cut, now()).await?;
    // The client `inside` must have attempted writes, or the next check would prove nothing.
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

/// Waits until a later epoch than in `before` is open for writes, and prints how long that took. Without this
/// wait, the caller could mistake the old primary's last writes for a recovery.
///
/// If writes still fail after this wait, the cause is the Service's routing or the clients.
pub(crate) async fn wait_for_next_epoch(
    world: &E2eWorld,
    cluster: &Cluster,
    before: &ClusterSnapshot,
) -> Result<()> {
    let (old, start) = (before.epoch().unwrap_or(0), Instant::now());
    let is_later = |seen: &ClusterSnapshot| {
        seen.record.as_ref().is_some_and(|record| record.epoch.0 > old && record.fence_xid.is_some())
    };
    cluster.wait_until(world, "a committed epoch after the fault", HANG_LIMIT, is_later).await?;
    world.say(format!("the next epoch was seen {:.1} s after the fault", start.elapsed().as_secs_f64()));
    Ok(())
}

/// Starts a client on a node other than the primary's, so that faults of the primary do not hit the client.
pub(crate) async fn start_bystander(
    world: &E2eWorld,
    cluster: &Cluster,
    seen: &ClusterSnapshot,
) -> Result<ClientPod> {
    let node = seen.leader_pod()?.node.as_deref().context("the primary has no node")?;
    let node = world.node_besides(&[node]).await?;
    ClientPod::start(world, cluster, &ClientOptions { node: Some(node), ..ClientOptions::default() }).await
}

pub(crate) fn leader_change(before: &ClusterSnapshot, after: &ClusterSnapshot) -> String {
    let epoch = |seen: &ClusterSnapshot| seen.epoch().unwrap_or(0);
    let name = |seen: &ClusterSnapshot| seen.leader().unwrap_or("nobody").to_owned();
    format!("{} (epoch {}) → {} (epoch {})", name(before), epoch(before), name(after), epoch(after))
}

/// Requests a switchover in a whole cluster, and waits until it is whole again.
pub(crate) async fn switch_over(
    world: &E2eWorld,
    cluster: &Cluster,
    to: Option<String>,
) -> Result<ClusterSnapshot> {
    let instances = cluster.electable(world).await?;
    let before = cluster.wait_until_whole(world, instances, HEAL_TIMEOUT).await?;
    cluster
        .patch(world, &Switchover { epoch: before.epoch().context("there is no record")?, to }.patch())
        .await?;
    cluster.wait_until(world, "another leader", HANG_LIMIT, |seen| seen.leader() != before.leader()).await?;
    let after = cluster.wait_until_whole(world, instances, HEAL_TIMEOUT).await?;
    cluster.patch(world, &Switchover::withdrawal()).await?;
    world.say(leader_change(&before, &after));
    Ok(after)
}

/// Makes `wanted` the primary: freezes the other standbys, then deletes the current primary's pod.
pub(crate) async fn make_leader(
    world: &E2eWorld,
    cluster: &Cluster,
    wanted: &str,
    instances: usize,
) -> Result<ClusterSnapshot> {
    let seen = cluster.wait_until_whole(world, instances, HEAL_TIMEOUT).await?;
    let primary = seen.leader_pod()?;
    if primary.name == wanted {
        return Ok(seen);
    }
    for other in seen.standbys().filter(|member| member.name != wanted) {
        faults::freeze(world, &Victim::of(cluster, other)?).await?;
    }
    cluster.delete_pod(world, &primary.name, None).await?;
    cluster.wait_until(world, "the wanted primary", HANG_LIMIT, |seen| seen.leader() == Some(wanted)).await?;
    faults::end_all(world).await?;
    cluster.wait_until_whole(world, instances, HEAL_TIMEOUT).await
}
