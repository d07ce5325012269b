//! Tests non-default clusters: all examples, two members, asynchronous mode, other major versions.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::client::{ClientOptions, ClientPod, gaps};
use crate::cluster::{Cluster, FORM_TIMEOUT, HANG_LIMIT, HEAL_TIMEOUT, report_duration};
use crate::faults::{self, Fault, exec};
use crate::judge;
use crate::scenarios::control::without_api;
use crate::scenarios::databases;
use crate::scenarios::failover::{self, leader_change, start_bystander, wait_for_next_epoch};
use crate::snapshot::{ClusterSnapshot, MemberPod};
use crate::wait;
use crate::world::{E2eWorld, now};

/// `maxLag` in `examples/asynchronous.yaml`, in bytes.
const MAX_LAG: i64 = 16 << 20;

/// Fails if the schema rejects an example, or a Service name in the spec is ignored.
pub(crate) async fn examples(world: &E2eWorld) -> Result<()> {
    let mut files: Vec<String> = std::fs::read_dir(world.tree.join("examples"))
        .context("list the examples")?
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect::<Result<_>>()?;
    files.sort();
    // Skip directories. Also skip the examples that need a cluster or a bucket, because other scenarios test them.
    files.retain(|file| Path::new(file).extension().is_some_and(|extension| extension == "yaml"));
    files.retain(|file| {
        ![databases::EXAMPLE, super::teams::rotation::EXAMPLE, "production.yaml"].contains(&file.as_str())
    });
    ensure!(files.len() >= 5, "only {files:?}");
    for file in files {
        let namespace = world.namespace("example").await?;
        let cluster = Cluster::from_example(world, &namespace, &file, &json!({})).await?;
        let instances = cluster.electable(world).await?;
        cluster.wait_until_whole(world, instances, FORM_TIMEOUT).await?;
        let ready = cluster.applied.elapsed();
        let options = ClientOptions {
            read_host: (instances > 1).then(|| cluster.read_host()),
            ..ClientOptions::default()
        };
        let client = ClientPod::start(world, &cluster, &options).await?;
        judge::wait_for_one_primary(world, &cluster, &client, instances, HEAL_TIMEOUT).await?;
        client.finish(world, &cluster).await?;
        world.say(format!("{file}: {instances} members after {:.1} s", ready.as_secs_f64()));
        world.remove_namespace(&namespace).await?;
    }
    Ok(())
}

/// Tests a cluster with a single standby. Fails if writes do not resume after the loss of either member, or
/// if the loss of the standby changes the leader.
pub(crate) async fn two_instances(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("two").await?;
    let cluster = Cluster::from_example(world, &namespace, "two-instances.yaml", &json!({})).await?;
    let before = cluster.wait_until_whole(world, 2, FORM_TIMEOUT).await?;
    let client = start_bystander(world, &cluster, &before).await?;
    let replica = before.standbys().next().context("there is no replica")?;
    let since = now();
    cluster.delete_pod(world, &replica.name, Some(0)).await?;
    client.wait_until_resumed(world, now()).await?;
    let after = judge::wait_for_one_primary(world, &cluster, &client, 2, HEAL_TIMEOUT).await?;
    after.ensure_same_leader(&before)?;

    // The expected pause in writes is the example's `shrinkAfter` plus the time to write the record.
    client.report_gap(world, "gap after the loss of the standby", since, Duration::from_secs(7)).await?;
    client.finish(world, &cluster).await?;

    world.say("the primary lost:");
    failover::run_fault_on(world, &cluster, Fault::DeleteByForce, 2).await?;
    world.remove_namespace(&namespace).await
}

/// Tests asynchronous mode, in which the leader holds a time-limited lease. Fails if:
/// - the primary stops when its lease expires, even though all peers confirm it as leader;
/// - the status denies that commits were lost;
/// - a switchover loses data;
/// - a switchover waits for the electorate, although the electorate is empty in this mode.
pub(crate) async fn asynchronous(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("async").await?;
    let cluster = Cluster::from_example(world, &namespace, "asynchronous.yaml", &json!({})).await?;
    world.say("the primary deleted gracefully: nothing may be lost");
    failover::run_fault_on(world, &cluster, Fault::Delete, 3).await?;
    world.say("another pod template: the primary switches over before its pod is replaced");
    Box::pin(change_pod_template(world, &cluster)).await?;

    world.say("the API server away for twice the lease: everybody confirms the primary, which leads on");
    without_api(world, &cluster, Duration::from_secs(30)).await?;

    world.say("the primary's node without power: the last commits may be lost");
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let client = start_bystander(world, &cluster, &before).await?;
    let since = now();
    Fault::NodePower.inject(world, &cluster, before.leader_pod()?).await?;
    wait_for_next_epoch(world, &cluster, &before).await?;
    client.wait_until_resumed(world, now()).await?;
    let (text, longest) = gaps(&client.between(world, since, now()).await?);
    world.say(format!("gap: {text}"));
    faults::end_all(world).await?;
    // The target is 25 s, because no failover begins until the old primary's lease (at least 15 s) expires.
    report_duration(world, "longest gap", longest, Duration::from_secs(25), HANG_LIMIT)?;
    let after = judge::wait_for_one_primary(world, &cluster, &client, 3, HEAL_TIMEOUT).await?;
    world.say(leader_change(&before, &after));
    let (found, lost) = client.finish_counting(world, &cluster).await?;
    let failover = wait::until("status.lastFailover names the new leader", HEAL_TIMEOUT, async || {
        let seen = cluster.snapshot(world).await?;
        Ok(match seen.status().and_then(|status| status.leader.last_failover.clone()) {
            Some(it) if Some(it.to.as_str()) == after.leader() => Ok(it),
            other => Err(format!("{other:?}")),
        })
    })
    .await?;
    // After a power cut, nothing may prove where the former primary's WAL ended. The field is then absent.
    let bytes = failover.lost_bytes;
    world.say(format!("{found} acknowledged rows found, {lost} lost; reported bytes: {bytes:?}"));
    ensure!(bytes.is_none_or(|bytes| bytes <= MAX_LAG), "{bytes:?} bytes are more than maxLag");
    ensure!(lost == 0 || bytes != Some(0), "{lost} rows were lost, and status says none: {failover:?}");
    world.remove_namespace(&namespace).await
}

/// Fails if the mode `async` begins while a pod has the liveness probe of `quorum`, or the way back replaces a pod.
pub(crate) async fn change_mode(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let client = start_bystander(world, &cluster, &before).await?;
    let change_to = async |mode: &str| {
        cluster.patch(world, &json!({"spec": {"durability": {"mode": mode}}})).await?;
        let has_mode = |seen: &ClusterSnapshot| {
            seen.record.as_ref().is_some_and(|it| it.has_lease() == (mode == "async"))
        };
        cluster.wait_until(world, "the record has the mode", HEAL_TIMEOUT, has_mode).await
    };
    let begun = change_to("async").await?;
    let is_new = |member: &MemberPod| before.members.iter().all(|old| old.uid != member.uid);
    ensure!(begun.members.iter().all(is_new), "async has begun with an old pod: {begun}");
    let settled = judge::wait_for_one_primary(world, &cluster, &client, 3, HEAL_TIMEOUT).await?;
    change_to("quorum").await?;
    judge::wait_for_one_primary(world, &cluster, &client, 3, HEAL_TIMEOUT)
        .await?
        .ensure_untouched_since(&settled)?;
    client.finish(world, &cluster).await
}

async fn change_pod_template(world: &E2eWorld, cluster: &Cluster) -> Result<()> {
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let client = start_bystander(world, cluster, &before).await?;
    let since = now();
    let template = json!({"metadata": {"annotations": {"example.org/rolled": "yes"}}});
    cluster.patch(world, &json!({"spec": {"podTemplate": template}})).await?;
    let is_new = |member: &MemberPod| before.members.iter().all(|old| old.uid != member.uid);
    let is_replaced =
        |seen: &ClusterSnapshot| seen.members.iter().filter(|it| is_new(it) && it.ready).count() == 3;
    cluster.wait_until(world, "every member has a new pod", HEAL_TIMEOUT, is_replaced).await?;
    let after = judge::wait_for_one_primary(world, cluster, &client, 3, HEAL_TIMEOUT).await?;
    client.report_gap(world, "gap", since, Duration::from_secs(3)).await?;
    world.say(leader_change(&before, &after));
    client.finish(world, cluster).await
}

/// Runs a cluster under a UID that has no entry in `/etc/passwd`, as some platforms do. Fails if a file on
/// the volume is readable only by one fixed UID. Also fails if initdb, psql or a clone runs without the
/// passwd file that Matriarch generates for such a UID (P26).
pub(crate) async fn arbitrary_user(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("user").await?;
    let user = 1_000_650_000;
    let change = json!({"spec": {
        "instances": 2, "durability": {"whenShort": "block"},
        "securityContext": {"runAsUser": user, "runAsGroup": user, "fsGroup": user},
    }});
    let cluster = Cluster::minimal(world, &namespace, &change).await?;
    let seen = cluster.wait_until_whole(world, 2, FORM_TIMEOUT).await?;
    for member in &seen.members {
        let id = exec(world, &namespace, &member.name, &["id", "-u"]).await?;
        ensure!(id.trim() == user.to_string(), "{} runs as {id}", member.name);
    }
    failover::run_fault_on(world, &cluster, Fault::Postmaster, 2).await?;
    world.remove_namespace(&namespace).await
}

/// Causes failovers on the oldest and the newest supported major version. Fails if the agent:
/// - uses a setting that only some major versions have;
/// - runs a PostgreSQL tool of the wrong major version;
/// - runs `pg_rewind` before the new primary's first checkpoint. Until that checkpoint, `pg_rewind` of
///   PostgreSQL 15 wrongly finds nothing to do (P22).
pub(crate) async fn majors(world: &E2eWorld) -> Result<()> {
    for major in [15, 19] {
        let namespace = world.namespace(&format!("pg{major}")).await?;
        let change = json!({"spec": {"version": major}});
        let cluster = Cluster::minimal(world, &namespace, &change).await?;
        let seen = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
        let formed = cluster.applied.elapsed();
        let client = start_bystander(world, &cluster, &seen).await?;
        let answer = client.ask(world, &cluster.write_host()).await?;
        ensure!(answer.version.starts_with(&major.to_string()), "asked for {major}, got {}", answer.version);
        client.finish(world, &cluster).await?;
        world.say(format!("PostgreSQL {major}: three members after {:.1} s", formed.as_secs_f64()));
        for fault in [Fault::Postmaster, Fault::DeleteByForce] {
            world.say(format!("PostgreSQL {major}: {fault:?}"));
            failover::run_fault_on(world, &cluster, fault, 3).await?;
        }
        world.remove_namespace(&namespace).await?;
    }
    Ok(())
}
