//! Debezium with the manual's settings on other major versions, and on the way from one to the next.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use api::PostgresRole;
use serde_json::json;

use super::PAGE;
use super::debezium::Debezium;
use super::feeds::fill_in_secret;
use crate::cluster::{Cluster, HANG_LIMIT, HEAL_TIMEOUT};
use crate::scenarios::databases::create_and_wait;
use crate::scenarios::failover::switch_over;
use crate::scenarios::major_upgrade::{create, upgrade, wait_until_settled};
use crate::scenarios::proxy::PROXIED;
use crate::steps::sql;
use crate::wait;
use crate::walkthrough::ManualWalkthrough;
use crate::workbench::Workbench;
use crate::world::E2eWorld;

/// Inserts until the job gets any input.
const LOAD: &str = r#"echo "INSERT INTO orders DEFAULT VALUES" > "$JOB.sql"; until [ -s "$JOB.in" ]; do
    pgbench --no-vacuum --rate=20 --time=5 --file="$JOB.sql" "$1" > /dev/null || sleep 0.2; done"#;

pub(crate) async fn read_through_upgrades(world: &E2eWorld) -> Result<()> {
    Box::pin(upgrade_under_load(world, 3, 17, PROXIED)).await?;
    Box::pin(upgrade_under_load(world, 1, 18, "libpq-uri")).await
}

/// Upgrades to each later version in turn. `uri_key` says how the writer connects.
async fn upgrade_under_load(world: &E2eWorld, members: u8, from: i32, uri_key: &str) -> Result<()> {
    let (cluster, debezium) = Box::pin(start(world, members, from)).await?;
    let bench = Workbench::start(world, &cluster, None).await?;
    let load = bench.spawn(LOAD, &[&bench.uri(uri_key).await?]).await?;
    for to in from + 1..=19 {
        let done = upgrade(world, &cluster, to, &json!({"withoutBackup": true})).await;
        done.inspect_err(|_| world.say(format!("Debezium's log:\n{}", debezium.end_of_log())))?;
        wait_until_settled(world, &cluster).await?;
        deliver_row(world, &cluster, &debezium).await?;
    }
    load.send("stop").await?;
    load.wait_until_ended().await?;
    deliver_row(world, &cluster, &debezium).await?;

    let copied = debezium.printed("r")?;
    ensure!(copied.len() == 1, "Debezium has made another snapshot, which would hide skipped rows");
    let found: BTreeSet<_> = copied.into_iter().chain(debezium.printed("c")?).collect();
    let wanted: BTreeSet<_> =
        sql(world, &cluster, "TABLE orders").await?.lines().map(str::to_owned).collect();
    ensure!(wanted.len() > 100, "the load has written only {} rows", wanted.len());
    ensure!(wanted == found, "Debezium lacks {:?}, and the table {:?}", &wanted - &found, &found - &wanted);
    world.say(format!("Debezium has all {} rows", wanted.len()));
    world.remove_namespace(&cluster.namespace).await
}

pub(crate) async fn lose_slot(world: &E2eWorld) -> Result<()> {
    let quoted = PAGE.split_once("Debezium says `").and_then(|(_, rest)| rest.split('`').next());
    let quoted = quoted.context("the manual quotes no error of Debezium")?;
    let (cluster, debezium) = Box::pin(start(world, 2, 15)).await?;
    let names_slot = |it: &api::PostgresCluster| !it.logical_slots().is_empty();
    cluster
        .wait_until(world, "a slot", HANG_LIMIT, |seen| seen.cluster.as_ref().is_some_and(names_slot))
        .await?;
    switch_over(world, &cluster, None).await?;
    let id = insert_row(world, &cluster).await?;
    wait::until("Debezium shows the manual's error", HEAL_TIMEOUT, async || {
        let failures = debezium.printed("failed")?;
        wait::when(failures.iter().any(|it| it.contains(quoted)), || debezium.end_of_log())
    })
    .await?;
    ensure!(!debezium.printed("c")?.contains(&id), "Debezium has gone on without its slot");
    Ok(())
}

/// Returns once Debezium streams.
async fn start(world: &E2eWorld, members: u8, version: i32) -> Result<(Cluster, Debezium)> {
    let mut manual = ManualWalkthrough::new(world, &[PAGE]).await?;
    let spec = json!({"version": version, "instances": members, "durability": {"whenShort": "block"},
        "logicalReplication": {"enabled": true}});
    let cluster = create(world, &spec).await?;
    let role: PostgresRole = serde_json::from_value(manual.yaml("PostgresRole")?)?;
    create_and_wait(world, &world.api(&cluster.namespace), &role, |role| role.status.as_ref()).await?;
    let table = "SET ROLE app; CREATE TABLE orders (id uuid PRIMARY KEY DEFAULT gen_random_uuid())";
    sql(world, &cluster, &format!("{table}; {}", manual.take_block("CREATE PUBLICATION")?)).await?;
    insert_row(world, &cluster).await?;
    let properties = fill_in_secret(world, &cluster, manual.take_block("connector.class")?).await?;
    let node = cluster.snapshot(world).await?.leader_pod()?.node.clone().context("the leader has no node")?;
    let debezium = Debezium::start(world, &cluster, &node, &properties).await?;
    let has_snapshot = async || wait::when(!debezium.printed("r")?.is_empty(), || debezium.end_of_log());
    wait::until("Debezium's snapshot", HANG_LIMIT, has_snapshot).await?;
    deliver_row(world, &cluster, &debezium).await?;
    Ok((cluster, debezium))
}

async fn insert_row(world: &E2eWorld, cluster: &Cluster) -> Result<String> {
    sql(world, cluster, "INSERT INTO orders DEFAULT VALUES RETURNING id").await
}

async fn deliver_row(world: &E2eWorld, cluster: &Cluster, debezium: &Debezium) -> Result<()> {
    let id = insert_row(world, cluster).await?;
    let has_row = async || wait::when(debezium.printed("c")?.contains(&id), || debezium.end_of_log());
    wait::until("a new row in Debezium", HEAL_TIMEOUT, has_row).await
}
