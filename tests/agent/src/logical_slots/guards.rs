//! The leader protects consumers from commits that may not last, and the cluster from its consumers.

use std::fs;
use std::process::Stdio;

use anyhow::{Result, ensure};
use postgres::Session;
use serde_json::json;
use tokio::process::{Child, Command};

use super::consumer::SlotConsumer;
use super::{
    OBSERVATION_TIME, add_standby, expect_rows_after, open, start_with_slot, wait_until_ready_on,
    wait_until_true,
};
use crate::test_cluster::{TestCluster, WAIT_TIMEOUT, postgres_binaries, until};

const IS_HALTED: &str = "SELECT current_setting('synchronized_standby_slots') LIKE 'm\\_%,matriarch_halt'";

pub(super) async fn waits_for_a_clone(cluster: &TestCluster) -> Result<()> {
    let copied = start_with_slot(cluster).await?;
    let consumer = SlotConsumer::start(cluster)?;
    add_standby(cluster).await?;
    cluster.change_settings(&json!({"durability": {"whenShort": "block"}}));
    wait_until_ready_on(cluster, "pg-1").await?;
    let standby = cluster.member("pg-1");
    standby.kill();
    open(cluster, "pg-0").await?.batch("write", "INSERT INTO public.t VALUES (-1)").await?;
    wait_until_true(cluster, "pg-0", IS_HALTED).await?;
    cluster.member("pg-0").kill_agent();
    // This is what a clone does to its member's slot.
    let advance = "SELECT pg_replication_slot_advance(slot_name, pg_current_wal_lsn()) IS NOT NULL
        FROM pg_replication_slots WHERE slot_type = 'physical'";
    wait_until_true(cluster, "pg-0", advance).await?;
    tokio::time::sleep(OBSERVATION_TIME).await;
    ensure!(!consumer.rows().contains(&-1), "a row was delivered that no standby has");

    // An interrupted rewind makes the member clone under its old name.
    let mut promise: serde_json::Value = serde_json::from_slice(&fs::read(standby.layout.promise())?)?;
    promise["rewinding"] = json!(true);
    fs::write(standby.layout.promise(), promise.to_string())?;
    standby.start();
    expect_rows_after(cluster, "pg-0", &consumer, copied).await?;
    ensure!(consumer.rows().contains(&-1), "the row was skipped");
    ensure!(standby.log(true).contains("reclone"), "the standby has not cloned");
    Ok(())
}

pub(super) async fn survives_careless_consumers(cluster: &TestCluster) -> Result<()> {
    start_with_slot(cluster).await?;
    let leader = cluster.member("pg-0");
    wait_until_true(cluster, "pg-0", "SELECT failover FROM pg_replication_slots").await?;
    let _misnamed = connect(cluster, "m_00000000000000ab")?;
    until("the end of a consumer with a member's name", || {
        leader.log(true).contains("in a member's name").then_some(()).ok_or_else(String::new)
    })
    .await?;
    wait_until_true(cluster, "pg-0", "SELECT count(*) = 0 FROM pg_stat_replication").await?;

    let _crowd = (0..20).map(|_| connect(cluster, "idle")).collect::<Result<Vec<_>>>()?;
    let is_full = "SELECT count(*) = current_setting('max_wal_senders')::int FROM pg_stat_replication";
    wait_until_true(cluster, "pg-0", is_full).await?;
    add_standby(cluster).await?;

    // Nobody reads the slot.
    let session = open(cluster, "pg-0").await?;
    let is_kept = "SELECT wal_status <> 'lost' FROM pg_replication_slots WHERE slot_name = 'feed'";
    let mut segments = 0;
    while session.value("look at the slot", is_kept, &[]).await? {
        segments += 1;
        ensure!(segments < 200, "the slot keeps WAL without a limit");
        session.batch("use up a segment", "SELECT pg_switch_wal(); CHECKPOINT").await?;
    }
    until("the report of the loss", || {
        let slots = &cluster.status()["logicalSlots"];
        (slots[0]["lost"] == "Invalidated").then_some(()).ok_or_else(|| slots.to_string())
    })
    .await?;
    cluster.change_settings(&json!({"handoverAway": ["pg-0"]}));
    cluster.wait_for_roles("a switchover despite the lost slot", "pg-1", None).await
}

/// A subscription with `disable_on_error` would not survive the end of its connection.
pub(super) async fn spares_a_failover_slot(cluster: &TestCluster) -> Result<()> {
    start_with_slot(cluster).await?;
    let leader = cluster.member("pg-0");
    // A subscription to its own server cannot create the slot.
    let create = "SET lock_timeout = 0; SELECT pg_create_logical_replication_slot('strict', 'pgoutput', failover => true)";
    open(cluster, "pg-0").await?.batch("create a slot", create).await?;
    let subscribe = format!(
        "CREATE TABLE public.t (i int8);
         CREATE SUBSCRIPTION strict CONNECTION 'host={} dbname=app user=feed sslmode=disable' PUBLICATION feed
         WITH (failover, disable_on_error, create_slot = false, copy_data = false)",
        leader.address
    );
    let subscriber = Session::open(&leader.layout, WAIT_TIMEOUT).await?;
    subscriber.batch("subscribe", &subscribe).await?;
    wait_until_true(cluster, "pg-0", "SELECT active FROM pg_replication_slots WHERE slot_name = 'strict'")
        .await?;
    tokio::time::sleep(OBSERVATION_TIME).await;
    let works = "SELECT subenabled AND EXISTS (SELECT FROM public.t) FROM pg_subscription";
    ensure!(subscriber.value::<bool>("look at the subscription", works, &[]).await?, "no rows arrive");
    Ok(())
}

/// Occupies a walsender of `pg-0` until the result is dropped.
fn connect(cluster: &TestCluster, name: &str) -> Result<Child> {
    let host = cluster.member("pg-0").address;
    let server = format!(
        "host={host} dbname=app user=feed sslmode=disable replication=database application_name={name}"
    );
    let mut psql = Command::new(postgres_binaries().program("psql"));
    Ok(psql.env_clear().args(["-Xw", &server]).stdin(Stdio::piped()).kill_on_drop(true).spawn()?)
}
