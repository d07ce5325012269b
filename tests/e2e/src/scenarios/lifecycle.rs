//! Members are added and removed, a cluster stops and starts, and a single member restarts.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use api::names;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use crate::client::{Client, ClientOptions, gaps};
use crate::cluster::{Cluster, FORM, HEAL, clusters, report_duration};
use crate::judge;
use crate::object_history::{Endpoint, ObjectHistory, Stale};
use crate::scenarios::failover::{HANG, leader_change, make_leader};
use crate::snapshot::Snapshot;
use crate::steps::expect_condition;
use crate::wait;
use crate::world::{World, now};

/// Turned red by: removing the primary without a switchover, deleting a removed member's claim, an electorate that names a
/// member which does not stream.
pub(crate) async fn scaling(world: &World) -> Result<()> {
    let cluster = world.shared().await?;
    cluster.whole(world, 3, FORM).await?;
    let client = Client::start(world, &cluster, &ClientOptions::default()).await?;
    scale(world, &cluster, &client, 4).await?;
    wait_until_all_stream(world, &cluster, 3).await?;

    // The preference makes one switchover enough. Below it is checked that the fourth member leads.
    let fourth = names::pod(&cluster.name, 3);
    cluster.patch(world, &priority(&fourth, &json!(10))).await?;
    wait::until("the operator has taken the preference in", HEAL, async || {
        let seen = cluster.look(world).await?;
        let taken = seen.cluster.as_ref().is_some_and(|cluster| {
            let observed = cluster.status.as_ref().and_then(|status| status.observed_generation);
            observed == cluster.metadata.generation
        });
        wait::when(taken, || seen.to_string())
    })
    .await?;
    let before = make_leader(world, &cluster, &fourth, 4).await?;
    let history = ObjectHistory::watch(world, &cluster).await?;
    scale(world, &cluster, &client, 2).await?;
    let after = ensure_switched_over(world, &cluster, &history, &before, &fourth).await?;
    drop(history);
    world.say(format!(
        "the primary was to be removed and switched over first: {}",
        leader_change(&before, &after)
    ));
    cluster.patch(world, &priority(&fourth, &Value::Null)).await?;

    scale(world, &cluster, &client, 3).await?;
    wait_until_all_stream(world, &cluster, 2).await?;
    let claims = world.api::<PersistentVolumeClaim>(&cluster.namespace);
    for ordinal in 0..4 {
        let claim = names::data_claim(&names::pod(&cluster.name, ordinal));
        ensure!(
            claims.get_opt(&claim).await?.is_some(),
            "{claim} is gone; claims of removed members are kept"
        );
    }
    client.finish(world, &cluster).await?;
    Ok(())
}

/// Stops a cluster under load while its third member leads, and starts it with one member and then with three.
pub(crate) async fn stop_and_start(world: &World, when_short: &str) -> Result<()> {
    let namespace = world.namespace("stop").await?;
    let change =
        json!({"spec": {"durability": {"whenShort": when_short}, "failover": {"priorities": {"pg-2": 10}}}});
    let cluster = Cluster::from_example(world, &namespace, "minimal.yaml", &change).await?;
    make_leader(world, &cluster, "pg-2", 3).await?;
    let client = Client::start(world, &cluster, &ClientOptions::default()).await?;
    request_instances(world, &cluster, 0).await?;
    expect_condition(world, &cluster, "Ready", "False", "spec.instances is 0").await?;
    let seen = cluster.look(world).await?;
    let master = seen.cluster.as_ref().and_then(|cluster| cluster.status.as_ref()?.master.as_ref());
    ensure!(master.is_none(), "the status of a stopped cluster names a primary: {seen}");
    let leader = seen.record.as_ref().and_then(|record| record.leader.as_ref());
    ensure!(leader.is_some_and(|it| it.name.0 == "pg-0" && it.stopped), "pg-0 did not stop last: {seen}");
    for instances in [1, 3] {
        request_instances(world, &cluster, instances).await?;
        cluster.whole(world, instances, HEAL).await?;
        client.wait_until_resumed(world, now()).await?;
    }
    client.finish(world, &cluster).await?;
    world.remove_namespace(&namespace).await
}

async fn request_instances(world: &World, cluster: &Cluster, instances: usize) -> Result<()> {
    let (api, scale) =
        (clusters(world, &cluster.namespace), Patch::Merge(json!({"spec": {"replicas": instances}})));
    api.patch_scale(&cluster.name, &PatchParams::default(), &scale)
        .await
        .map(drop)
        .context("scale the cluster")
}

/// Scales the cluster like `kubectl scale`, and waits until everything names the same primary.
async fn scale(world: &World, cluster: &Cluster, client: &Client, instances: usize) -> Result<()> {
    let since = now();
    let start = Instant::now();
    request_instances(world, cluster, instances).await?;
    let seen = judge::wait_for_one_primary(world, cluster, client, instances, HEAL).await?;
    let (text, longest) = gaps(&client.summary(world, Some(since)).await?);
    world.say(format!("{instances} members after {:.1} s; gap {text}", start.elapsed().as_secs_f64()));
    report_duration(world, "longest gap", longest, Duration::from_secs(3), HANG)?;
    ensure!(
        seen.members.iter().all(|member| names::ordinal(&cluster.name, &member.name).is_some()),
        "foreign members: {seen}"
    );
    Ok(())
}

/// Waits until all members of `status.electorates` stream by `status.members`. The operator writes the first field and
/// the leading agent the second, so they change at different times.
async fn wait_until_all_stream(world: &World, cluster: &Cluster, standbys: usize) -> Result<()> {
    wait::until("everybody in status.electorates streams", HEAL, async || {
        let seen = cluster.look(world).await?;
        let status = seen.cluster.as_ref().and_then(|cluster| cluster.status.clone()).unwrap_or_default();
        let electors: BTreeSet<&String> =
            status.electorates.iter().flat_map(|electorate| &electorate.members).collect();
        let streams = |name: &&String| {
            status.members.iter().any(|member| member.name == **name && member.streaming == Some(true))
        };
        let silent: Vec<&&String> = electors.iter().filter(|name| !streams(name)).collect();
        wait::when(electors.len() == standbys && silent.is_empty(), || {
            format!("electors {electors:?}, of which {silent:?} do not stream")
        })
    })
    .await
    .map(drop)
}

/// Checks that the removed primary switched over before its pod began to leave.
async fn ensure_switched_over(
    world: &World,
    cluster: &Cluster,
    history: &ObjectHistory,
    before: &Snapshot,
    removed: &str,
) -> Result<Snapshot> {
    let (leader, _) = wait::until("the removed pod's end is heard", HEAL, async || {
        Ok(history.leader_when_leaving(removed)?.ok_or_else(|| format!("{removed} stays")))
    })
    .await?;
    ensure!(leader != removed, "{removed} was removed while it led");
    let after = cluster.whole(world, 2, HEAL).await?;
    let epoch = |seen: &Snapshot| seen.record.as_ref().map(|record| record.epoch);
    ensure!(epoch(&after) > epoch(before), "the epoch did not grow: {before} became {after}");
    ensure!(after.member(removed).is_none(), "{removed} is still there: {after}");
    Ok(after)
}

fn priority(pod: &str, value: &Value) -> Value {
    json!({"spec": {"failover": {"priorities": {pod: value}}}})
}

/// Checks at every change that `pgwrite` leads only to an address of a running pod with the same UID (K3).
///
/// A pod that was deleted by force is an exception: its object is gone at once, but its processes may run on for
/// seconds. `pgwrite` leads to it until its agent, its successor or the operator removes the address.
///
/// Turned red by: a leader that leaves its address in the slice. The tests of the operator check that it empties the
/// slice when no leader can, since here the member returns earlier.
pub(crate) async fn single(world: &World) -> Result<()> {
    let namespace = world.namespace("single").await?;
    let change = json!({"spec": {"instances": 1}});
    let cluster = Cluster::from_example(world, &namespace, "minimal.yaml", &change).await?;
    let before = cluster.whole(world, 1, FORM).await?;
    let client = Client::start(world, &cluster, &ClientOptions::default()).await?;
    for (how, grace) in [("gracefully", None), ("with force", Some(0))] {
        let old = cluster.whole(world, 1, HEAL).await?;
        let old = old.leader_pod()?;
        let history = ObjectHistory::watch(world, &cluster).await?;
        let since = now();
        cluster.delete_pod(world, &old.name, grace).await?;
        let ((logs, route), _) = wait::until("the single member writes again", HEAL, async || {
            let seen = cluster.look(world).await?;
            let logs = client.summary(world, Some(since)).await?;
            let back = seen.disagreement().is_none()
                && seen.members.iter().all(|member| member.uid != old.uid && member.ready)
                && logs.iter().all(|log| log.ok_begun > 0);
            let route: BTreeSet<Endpoint> = seen.write.endpoints.iter().cloned().collect();
            Ok(if back { Ok((logs, route)) } else { Err(seen.to_string()) })
        })
        .await?;
        world.say(format!("deleted {how}: gap {}", gaps(&logs).0));
        wait::until("the route's last change is heard", HEAL, async || {
            let heard = history.write_endpoints()?;
            wait::when(heard == route, || format!("heard {heard:?}, seen {route:?}"))
        })
        .await?;
        let stale = history.stale_endpoints()?;
        let tolerated = |stale: &Stale| grace == Some(0) && stale.endpoint.1.as_ref() == Some(&old.uid);
        ensure!(
            stale.iter().all(tolerated),
            "deleted {how}: pgwrite led to {stale:?}, where no living pod of that UID was"
        );
    }
    let after = judge::wait_for_one_primary(world, &cluster, &client, 1, HEAL).await?;
    ensure!(
        before.record.map(|r| r.system_identifier) == after.record.map(|r| r.system_identifier),
        "other data"
    );
    client.finish(world, &cluster).await?;
    world.remove_namespace(&namespace).await
}

/// `kubectl diff` finds no drift, as GitOps tools need it, and `kubectl rollout restart` replaces every member.
pub(crate) async fn use_kubectl(world: &World) -> Result<()> {
    let namespace = world.namespace("kubectl").await?;
    let kubectl = async |words: &[&str]| world.rig(&[&["kubectl", "-n", &namespace], words].concat()).await;
    let manifest = format!("--filename={}", world.tree.join("examples/minimal.yaml").display());
    kubectl(&["apply", &manifest]).await?;
    let cluster = Cluster::from_example(world, &namespace, "minimal.yaml", &json!({})).await?;
    let before = cluster.whole(world, 3, FORM).await?;
    kubectl(&["diff", &manifest]).await?;
    kubectl(&["apply", "--server-side", &manifest]).await?;
    kubectl(&["diff", "--server-side", &manifest]).await?;
    kubectl(&["rollout", "restart", "statefulset/pg"]).await?;
    wait::until("every pod is replaced", HEAL, async || {
        let seen = cluster.look(world).await?;
        let is_new = seen.members.iter().all(|now| before.members.iter().all(|old| old.uid != now.uid));
        wait::when(is_new && seen.deficiency(3).is_none(), || seen.to_string())
    })
    .await?;
    world.remove_namespace(&namespace).await
}
