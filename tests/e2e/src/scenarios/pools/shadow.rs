//! A shadow replays only what its delay or a user allows, whatever happens to it and to the leader.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use api::names::{self, labels};
use api::requests::{Reclone, Request as _, Restart};
use k8s_openapi::api::core::v1::Event;
use kube::api::ListParams;
use serde_json::{Value, json};

use super::{
    SHADOW, claim_uid, create, ensure_answer, set_pools, shadow, wait_for_answer, wait_until_replaced, whole,
};
use crate::cluster::{Cluster, HEAL_TIMEOUT};
use crate::faults::{Fault, SmallDisk};
use crate::scenarios::failover::run_fault_on;
use crate::snapshot::ClusterSnapshot;
use crate::steps::{leader_time, sql};
use crate::wait;
use crate::world::{E2eWorld, now};

const ROWS: &str = "SELECT string_agg(id::text, ',' ORDER BY id) FROM orders";
const IS_MISSING: &str = "SELECT to_regclass('orders') IS NULL";
const DELAY_METRIC: &str = "matriarch_agent_replay_delay_seconds";

pub(crate) async fn hold_shadow(world: &E2eWorld) -> Result<()> {
    let cluster = create(
        world,
        &json!({"instances": 2, "durability": {"whenShort": "block"}, "pools": [shadow("1m")]}),
    )
    .await?;
    sql(world, &cluster, "CREATE TABLE orders AS SELECT 1 AS id").await?;
    let created = Instant::now();
    let first = leader_time(world, &cluster).await?;
    wait_for_answer(world, &cluster, SHADOW, ROWS, "1").await?;
    ensure!(created.elapsed() > Duration::from_secs(59), "replayed after only {:?}", created.elapsed());
    world.say(format!("with a delay of 1m, a commit arrived after {:.1?}", created.elapsed()));

    annotate(world, &cluster, "hold").await?;
    wait_until_held(world, &cluster).await?;
    sql(world, &cluster, "INSERT INTO orders VALUES (2)").await?;
    run_fault_on(world, &cluster, Fault::Postmaster, 2).await?;
    sql(world, &cluster, "INSERT INTO orders VALUES (3)").await?;
    let before_mistake = leader_time(world, &cluster).await?;
    sql(world, &cluster, "DROP TABLE orders").await?;

    // A roll-out leaves the held shadow alone, and a new pod goes on where the old one was.
    let before = whole(world, &cluster).await?;
    cluster.patch(world, &Restart(now().to_string()).patch()).await?;
    wait_until_replaced(world, &cluster, &before, "pg-0").await?;
    let rolled = wait_until_replaced(world, &cluster, &before, "pg-1").await?;
    ensure!(rolled.passive == before.passive, "the held shadow was touched: {before} became {rolled}");
    cluster.delete_pod(world, SHADOW, Some(0)).await?;
    wait_until_replaced(world, &cluster, &before, SHADOW).await?;
    ensure_answer(world, &cluster, SHADOW, ROWS, "1").await?;

    advance(world, &cluster, &before_mistake).await?;
    ensure_answer(world, &cluster, SHADOW, ROWS, "1,2,3").await?;
    annotate(world, &cluster, first.as_str()).await?;
    wait_for_event(world, &cluster, "ReplayTimePassed").await?;
    annotate(world, &cluster, "yesterday").await?;
    tokio::time::sleep(Duration::from_secs(70)).await;
    ensure_answer(world, &cluster, SHADOW, ROWS, "1,2,3").await?;
    annotate(world, &cluster, "resume").await?;
    wait_for_answer(world, &cluster, SHADOW, IS_MISSING, "t").await?;

    // A new clone begins at the present, and does not claim the delay of its spec.
    set_pools(world, &cluster, &[shadow("1h")]).await?;
    sql(world, &cluster, "CREATE TABLE orders AS SELECT 4 AS id").await?;
    let before = whole(world, &cluster).await?;
    let claim_uid = claim_uid(world, &cluster, SHADOW).await?;
    cluster.patch(world, &Reclone { member: SHADOW.to_owned(), claim_uid }.patch()).await?;
    wait_until_replaced(world, &cluster, &before, SHADOW).await?;
    ensure_answer(world, &cluster, SHADOW, ROWS, "4").await?;
    let delay = real_delay(world, &cluster).await?;
    ensure!(delay < HEAL_TIMEOUT.as_secs_f64(), "the new clone reports a delay of {delay} s");
    world.say(format!("the new clone reports a delay of {delay:.0} s"));
    world.remove_namespace(&cluster.namespace).await
}

pub(crate) async fn fill_shadow(world: &E2eWorld) -> Result<()> {
    let cluster = create(world, &json!({"instances": 1, "pools": [shadow("1h")]})).await?;
    let before = whole(world, &cluster).await?;
    let disk = SmallDisk::replace(world, &cluster, before.member(SHADOW).context("no shadow")?, 400).await?;
    whole(world, &cluster).await?;
    sql(world, &cluster, "CREATE TABLE orders AS SELECT 1 AS id").await?;
    let problem = wait::until("the shadow reports its full volume", HEAL_TIMEOUT, async || {
        // Write slowly, because the leader keeps only so much WAL for a shadow that has stopped receiving.
        sql(world, &cluster, "SELECT pg_logical_emit_message(true, 'e2e', repeat('x', 6000000))").await?;
        tokio::time::sleep(Duration::from_secs(1)).await;
        let status = cluster.snapshot(world).await?.member_status(SHADOW).cloned().unwrap_or_default();
        Ok(status
            .problem
            .clone()
            .filter(|_| status.streaming == Some(false))
            .ok_or_else(|| format!("{status:?}")))
    })
    .await?;
    world.say(format!("reported: {problem}"));
    tokio::time::sleep(Duration::from_secs(15)).await;
    ensure_answer(world, &cluster, SHADOW, IS_MISSING, "t").await?;

    // With a shorter delay the spool shrinks, and the shadow goes on.
    sql(world, &cluster, "INSERT INTO orders VALUES (2)").await?;
    set_pools(world, &cluster, &[shadow("1m")]).await?;
    wait_for_answer(world, &cluster, SHADOW, ROWS, "1,2").await?;
    whole(world, &cluster).await?;
    world.remove_namespace(&cluster.namespace).await?;
    disk.remove(world).await
}

async fn annotate(world: &E2eWorld, cluster: &Cluster, value: impl Into<Value>) -> Result<()> {
    let annotations = json!({labels::replay_annotation("shadow"): value.into()});
    cluster.patch(world, &json!({"metadata": {"annotations": annotations}})).await
}

fn held_at(seen: &ClusterSnapshot) -> Option<jiff::Timestamp> {
    Some(seen.member_status(SHADOW)?.replay.as_ref().filter(|replay| replay.held)?.until.as_ref()?.0)
}

async fn wait_until_held(world: &E2eWorld, cluster: &Cluster) -> Result<()> {
    cluster
        .wait_until(world, "the shadow is held", HEAL_TIMEOUT, |seen| held_at(seen).is_some())
        .await
        .map(drop)
}

async fn advance(world: &E2eWorld, cluster: &Cluster, time: &str) -> Result<()> {
    annotate(world, cluster, time).await?;
    let wanted = Some(time.parse()?);
    let problem = |seen: &ClusterSnapshot| {
        (held_at(seen) != wanted).then(|| format!("{:?}", seen.member_status(SHADOW)))
    };
    cluster.wait_while(world, &format!("the shadow is held at {time}"), HEAL_TIMEOUT, problem).await.map(drop)
}

async fn wait_for_event(world: &E2eWorld, cluster: &Cluster, reason: &str) -> Result<()> {
    let message = wait::until(&format!("the Event {reason}"), HEAL_TIMEOUT, async || {
        let events = world.api::<Event>(&cluster.namespace).list(&ListParams::default()).await?;
        let event = events.into_iter().find(|event| event.reason.as_deref() == Some(reason));
        Ok(event.and_then(|event| event.message).ok_or_else(|| "none".to_owned()))
    })
    .await?;
    world.say(format!("Event: {message}"));
    Ok(())
}

async fn real_delay(world: &E2eWorld, cluster: &Cluster) -> Result<f64> {
    let path = format!(
        "/api/v1/namespaces/{}/pods/{SHADOW}:{}/proxy/metrics",
        cluster.namespace,
        names::ports::HTTP
    );
    wait::until("the metric of the delay", HEAL_TIMEOUT, async || {
        let metrics = world.get(&path).await?;
        let line = metrics.lines().find(|line| line.starts_with(DELAY_METRIC));
        Ok(line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).ok_or_else(|| "missing".to_owned()))
    })
    .await
}
