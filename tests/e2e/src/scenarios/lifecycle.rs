//! Members are added and removed, a cluster stops and starts, and a one-member cluster restarts.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use api::health::Kind;
use api::names;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use crate::client::{ClientOptions, ClientPod, gaps};
use crate::cluster::{Cluster, FORM_TIMEOUT, HANG_LIMIT, HEAL_TIMEOUT, clusters, report_duration};
use crate::judge;
use crate::object_history::{Endpoint, ObjectHistory, StaleEndpoint};
use crate::scenarios::failover::{leader_change, make_leader};
use crate::snapshot::ClusterSnapshot;
use crate::steps::expect_condition;
use crate::wait;
use crate::world::{E2eWorld, now};

/// Scales a cluster up and down. Fails if the primary is removed without a switchover, or if a removed
/// member's volume claim is deleted. After each scale-up, every standby must stream and be in an electorate.
pub(crate) async fn scaling(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let client = ClientPod::start(world, &cluster, &ClientOptions::default()).await?;
    scale(world, &cluster, &client, 4).await?;
    wait_until_all_stream(world, &cluster, 3).await?;

    // Give the fourth member a priority, so that a single switchover makes it the leader.
    let fourth = names::pod(&cluster.name, 3);
    cluster.patch(world, &priority(&fourth, &json!(10))).await?;
    let is_observed = |seen: &ClusterSnapshot| {
        let observed = seen.status().and_then(|status| status.operator.observed_generation);
        seen.cluster.as_ref().is_some_and(|cluster| cluster.metadata.generation == observed)
    };
    cluster.wait_until(world, "the operator has observed the priority", HEAL_TIMEOUT, is_observed).await?;
    let before = make_leader(world, &cluster, &fourth, 4).await?;
    let refusal =
        request_instances(world, &cluster, 2).await.err().context("two members need no whenShort")?;
    ensure!(format!("{refusal:#}").contains("whenShort"), "the refusal does not name the field: {refusal:#}");
    cluster.patch(world, &json!({"spec": {"durability": {"whenShort": "block"}}})).await?;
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
    client.finish(world, &cluster).await
}

pub(crate) async fn stop_and_start(world: &E2eWorld, when_short: Option<&str>) -> Result<()> {
    let namespace = world.namespace("stop").await?;
    let change =
        json!({"spec": {"durability": {"whenShort": when_short}, "failover": {"priorities": {"pg-2": 10}}}});
    let cluster = Cluster::minimal(world, &namespace, &change).await?;
    make_leader(world, &cluster, "pg-2", 3).await?;
    let client = ClientPod::start(world, &cluster, &ClientOptions::default()).await?;
    request_instances(world, &cluster, 0).await?;
    expect_condition(world, &cluster, Kind::Ready, "False", "spec.instances is 0").await?;
    let seen = cluster.snapshot(world).await?;
    let master = seen.status().and_then(|status| status.leader.master.as_ref());
    ensure!(master.is_none(), "the status of a stopped cluster names a primary: {seen}");
    let leader = seen.record.as_ref().and_then(|record| record.leader.as_ref());
    ensure!(
        leader.is_some_and(|it| it.name.0 == "pg-0" && it.stopped),
        "pg-0 did not stop as leader: {seen}"
    );
    for instances in [1, 3] {
        request_instances(world, &cluster, instances).await?;
        cluster.wait_until_whole(world, instances, HEAL_TIMEOUT).await?;
        client.wait_until_resumed(world, now()).await?;
    }
    client.finish(world, &cluster).await?;
    world.remove_namespace(&namespace).await
}

pub(super) async fn request_instances(world: &E2eWorld, cluster: &Cluster, instances: usize) -> Result<()> {
    let api = clusters(world, &cluster.namespace);
    let scale = Patch::Merge(json!({"spec": {"replicas": instances}}));
    let scaled = api.patch_scale(&cluster.name, &PatchParams::default(), &scale).await;
    scaled.map(drop).context("scale the cluster")
}

/// Scales the cluster like `kubectl scale`, and waits until all members are ready and agree on one primary.
async fn scale(world: &E2eWorld, cluster: &Cluster, client: &ClientPod, instances: usize) -> Result<()> {
    let since = now();
    let start = Instant::now();
    request_instances(world, cluster, instances).await?;
    let seen = judge::wait_for_one_primary(world, cluster, client, instances, HEAL_TIMEOUT).await?;
    let (text, longest) = gaps(&client.summary(world, Some(since)).await?);
    world.say(format!("{instances} members after {:.1} s; gap {text}", start.elapsed().as_secs_f64()));
    report_duration(world, "longest gap", longest, Duration::from_secs(3), HANG_LIMIT)?;
    ensure!(
        seen.members.iter().all(|member| names::ordinal(&cluster.name, &member.name).is_some()),
        "foreign members: {seen}"
    );
    Ok(())
}

/// Waits until `status.members` reports every member of `status.electorates` as streaming. The two fields
/// change at different times: the leader's agent writes `members`, and the operator writes `electorates`.
async fn wait_until_all_stream(world: &E2eWorld, cluster: &Cluster, standbys: usize) -> Result<()> {
    wait::until("everybody in status.electorates streams", HEAL_TIMEOUT, async || {
        let seen = cluster.snapshot(world).await?;
        let status = seen.status().cloned().unwrap_or_default();
        let electors: BTreeSet<&String> =
            status.operator.electorates.iter().flat_map(|electorate| &electorate.members).collect();
        let streams = |name: &&String| {
            status.leader.members.iter().any(|member| member.name == **name && member.streaming == Some(true))
        };
        let silent: Vec<&&String> = electors.iter().filter(|name| !streams(name)).collect();
        wait::when(electors.len() == standbys && silent.is_empty(), || {
            format!("electors {electors:?}, of which {silent:?} do not stream")
        })
    })
    .await
}

/// Checks that the removed primary switched over before its pod began to terminate.
async fn ensure_switched_over(
    world: &E2eWorld,
    cluster: &Cluster,
    history: &ObjectHistory,
    before: &ClusterSnapshot,
    removed: &str,
) -> Result<ClusterSnapshot> {
    let leader = wait::until("the watch shows that the removed pod terminates", HEAL_TIMEOUT, async || {
        Ok(history.leader_when_leaving(removed)?.ok_or_else(|| format!("{removed} stays")))
    })
    .await?;
    ensure!(leader != removed, "{removed} was removed while it led");
    let after = cluster.wait_until_whole(world, 2, HEAL_TIMEOUT).await?;

    ensure!(after.epoch() > before.epoch(), "the epoch did not grow: {before} became {after}");
    ensure!(after.member(removed).is_none(), "{removed} is still there: {after}");
    Ok(after)
}

fn priority(pod: &str, value: &Value) -> Value {
    json!({"spec": {"failover": {"priorities": {pod: value}}}})
}

/// Deletes the pod of a one-member cluster, first gracefully and then by force. Fails if the Service
/// `pgwrite` ever has a stale address, one whose pod no longer runs. Another pod may get that address next,
/// so a leader must remove its own address when it stops (K3).
///
/// The deletion by force is an exception. Kubernetes drops the pod's object at once, before anybody can
/// remove the address. So the test tolerates that one stale address.
///
/// The operator also removes stale addresses, but this scenario does not test that: the member is back before
/// the operator acts. The tests in `tests/operator` cover the operator's part.
pub(crate) async fn single(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("single").await?;
    let change = json!({"spec": {"instances": 1}});
    let cluster = Cluster::minimal(world, &namespace, &change).await?;
    let before = cluster.wait_until_whole(world, 1, FORM_TIMEOUT).await?;
    let client = ClientPod::start(world, &cluster, &ClientOptions::default()).await?;
    for (how, grace) in [("gracefully", None), ("with force", Some(0))] {
        let old = cluster.wait_until_whole(world, 1, HEAL_TIMEOUT).await?;
        let old = old.leader_pod()?;
        let history = ObjectHistory::watch(world, &cluster).await?;
        let since = now();
        cluster.delete_pod(world, &old.name, grace).await?;
        let (logs, route) = wait::until("the single member writes again", HEAL_TIMEOUT, async || {
            let seen = cluster.snapshot(world).await?;
            let logs = client.summary(world, Some(since)).await?;
            let back = seen.disagreement().is_none()
                && seen.members.iter().all(|member| member.uid != old.uid && member.ready)
                && logs.iter().all(|log| log.ok_begun > 0);
            let route: BTreeSet<Endpoint> = seen.write.endpoints.iter().cloned().collect();
            Ok(if back { Ok((logs, route)) } else { Err(seen.to_string()) })
        })
        .await?;
        world.say(format!("deleted {how}: gap {}", gaps(&logs).0));
        wait::until("the watch shows the last change of the route", HEAL_TIMEOUT, async || {
            let heard = history.write_endpoints()?;
            wait::when(heard == route, || format!("heard {heard:?}, seen {route:?}"))
        })
        .await?;
        let stale = history.stale_endpoints()?;
        let tolerated =
            |stale: &StaleEndpoint| grace == Some(0) && stale.endpoint.1.as_ref() == Some(&old.uid);
        ensure!(
            stale.iter().all(tolerated),
            "deleted {how}: pgwrite led to {stale:?}, where no living pod of that UID was"
        );
    }
    let after = judge::wait_for_one_primary(world, &cluster, &client, 1, HEAL_TIMEOUT).await?;
    ensure!(
        before.record.map(|r| r.system_identifier) == after.record.map(|r| r.system_identifier),
        "other data"
    );
    client.finish(world, &cluster).await?;
    world.remove_namespace(&namespace).await
}

/// Checks that `kubectl diff` finds no drift after an apply, because GitOps tools rely on that. Also checks
/// that `kubectl rollout restart` replaces every member's pod.
pub(crate) async fn use_kubectl(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("kubectl").await?;
    let kubectl = async |words: &[&str]| world.rig(&[&["kubectl", "-n", &namespace], words].concat()).await;
    let manifest = format!("--filename={}", world.tree.join("examples/minimal.yaml").display());
    kubectl(&["apply", &manifest]).await?;
    let cluster = Cluster::from_example(world, &namespace, "minimal.yaml", &json!({})).await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    kubectl(&["diff", &manifest]).await?;
    kubectl(&["apply", "--server-side", &manifest]).await?;
    kubectl(&["diff", "--server-side", &manifest]).await?;
    kubectl(&["rollout", "restart", "statefulset/pg"]).await?;
    let is_replaced = |seen: &ClusterSnapshot| {
        let is_new = seen.members.iter().all(|now| before.members.iter().all(|old| old.uid != now.uid));
        is_new && seen.deficiency(3).is_none()
    };
    cluster.wait_until(world, "every pod is replaced", HEAL_TIMEOUT, is_replaced).await?;
    world.remove_namespace(&namespace).await
}
