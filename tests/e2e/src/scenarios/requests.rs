//! Users ask for a switchover and for a reclone with an annotation, and read the outcome in the status.

use anyhow::{Context, Result, ensure};
use api::names;
use api::requests::{Reclone, Request, RequestReason, Switchover};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::faults::Fault;
use crate::judge;
use crate::scenarios::failover::{leader_change, start_bystander};
use crate::snapshot::ClusterSnapshot;
use crate::steps::sql_on;
use crate::wait;
use crate::world::{E2eWorld, now};

/// Fails if another standby than the requested one takes over, or if an acknowledged row is lost.
pub(crate) async fn switchover(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let client = start_bystander(world, &cluster, &before).await?;
    let (request, since) = (to_last_standby(&before)?, now());
    cluster.patch(world, &request.patch()).await?;
    wait_for_reason::<Switchover>(world, &cluster, RequestReason::Completed).await?;
    client.wait_until_resumed(world, now()).await?;
    client.report_gap(world, "gap", since, Fault::Switchover.target()).await?;
    let after = judge::wait_for_one_primary(world, &cluster, &client, 3, HEAL_TIMEOUT).await?;
    world.say(leader_change(&before, &after));
    ensure!(after.leader() == request.to.as_deref(), "{request:?} led to: {after}");
    cluster.patch(world, &Switchover::withdrawal()).await?;
    client.finish(world, &cluster).await
}

/// Pauses the replay of the requested standby. Fails if the leader changes before that replay goes on.
pub(crate) async fn switchover_waits(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let (leader, request) = (&before.leader_pod()?.name, to_last_standby(&before)?);
    let target = request.to.as_deref().context("there is no target")?;
    sql_on(world, &cluster, target, "SELECT pg_wal_replay_pause()").await?;
    sql_on(world, &cluster, leader, "SELECT pg_logical_emit_message(true, 'lag', repeat('x', 24 << 20))")
        .await?;
    cluster.patch(world, &request.patch()).await?;
    wait_for_reason::<Switchover>(world, &cluster, RequestReason::MemberLags).await?;

    cluster.patch(world, &Switchover::withdrawal()).await?;
    // The leader reports the lag only for as long as it has the request.
    let is_forgotten = |seen: &ClusterSnapshot| {
        seen.status()
            .is_some_and(|status| !status.leader.members.iter().any(|member| member.lags_for_switchover))
    };
    let seen =
        cluster.wait_until(world, "the leader forgets the request", HEAL_TIMEOUT, is_forgotten).await?;
    seen.ensure_no_failover_since(&before)?;

    cluster.patch(world, &request.patch()).await?;
    wait_for_reason::<Switchover>(world, &cluster, RequestReason::MemberLags).await?;
    sql_on(world, &cluster, target, "SELECT pg_wal_replay_resume()").await?;
    wait_for_reason::<Switchover>(world, &cluster, RequestReason::Completed).await?;
    let after = cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    ensure!(after.leader() == Some(target), "{request:?} led to: {after}");
    cluster.patch(world, &Switchover::withdrawal()).await
}

/// Fails if the leader loses its claim, if the standby keeps its own, or if the request runs twice.
pub(crate) async fn reclone(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let client = start_bystander(world, &cluster, &before).await?;
    let claims = world.api::<PersistentVolumeClaim>(&cluster.namespace);
    let request_for = async |member: &str| {
        let claim_uid =
            claims.get(&names::data_claim(member)).await?.uid().context("the claim has no UID")?;
        anyhow::Ok(Reclone { member: member.to_owned(), claim_uid })
    };
    let of_leader = request_for(&before.leader_pod()?.name).await?;
    cluster.patch(world, &of_leader.patch()).await?;
    wait_for_reason::<Reclone>(world, &cluster, RequestReason::IsLeader).await?;

    let request = request_for(&before.standbys().next().context("there is no standby")?.name).await?;
    let since = now();
    cluster.patch(world, &request.patch()).await?;
    wait_for_reason::<Reclone>(world, &cluster, RequestReason::Completed).await?;
    client.report_gap(world, "gap", since, Fault::Switchover.target()).await?;
    let next = request_for(&request.member).await?;
    ensure!(next != request, "{} still has its old claim", request.member);

    // A GitOps tool may bring the annotation back after it was removed.
    cluster.patch(world, &Reclone::withdrawal()).await?;
    let is_gone = |seen: &ClusterSnapshot| {
        seen.status().is_some_and(|it| !it.operator.requests.contains_key(Reclone::NAME))
    };
    cluster.wait_until(world, "the entry is gone", HEAL_TIMEOUT, is_gone).await?;
    cluster.patch(world, &request.patch()).await?;
    wait_for_reason::<Reclone>(world, &cluster, RequestReason::OtherClaim).await?;
    cluster.patch(world, &Reclone::withdrawal()).await?;

    let after = judge::wait_for_one_primary(world, &cluster, &client, 3, HEAL_TIMEOUT).await?;
    after.ensure_same_leader(&before)?;
    for kept in [next, of_leader] {
        ensure!(request_for(&kept.member).await? == kept, "{} has lost its claim", kept.member);
    }
    client.finish(world, &cluster).await
}

/// A request for the standby that the leader would not choose by itself.
fn to_last_standby(seen: &ClusterSnapshot) -> Result<Switchover> {
    let to = seen.standbys().map(|member| member.name.clone()).max().context("there is no standby")?;
    Ok(Switchover { epoch: seen.epoch().context("there is no record")?, to: Some(to) })
}

pub(super) async fn wait_for_reason<R: Request>(
    world: &E2eWorld,
    cluster: &Cluster,
    reason: RequestReason,
) -> Result<()> {
    let status = wait::until(&format!("the {} is {reason:?}", R::NAME), HEAL_TIMEOUT, async || {
        let seen = cluster.snapshot(world).await?;
        let status = seen.cluster.as_ref().and_then(R::status);
        Ok(status
            .filter(|status| status.reason == reason)
            .cloned()
            .ok_or_else(|| format!("{status:?}: {seen}")))
    })
    .await?;
    world.say(format!("{} {:?}: {}", R::NAME, status.state, status.message));
    Ok(())
}
