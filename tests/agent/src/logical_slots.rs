//! A logical slot delivers exactly the commits that last (S9), or its consumer fails.

pub(crate) mod consumer;
mod copies;
mod guards;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use libtest_mimic::Trial;
use postgres::Session;
use serde_json::json;

use crate::suite::on_new_cluster;
use crate::test_cluster::{TestCluster, WAIT_TIMEOUT, until};
use consumer::SlotConsumer;

/// How long a test watches for something that must not happen.
const OBSERVATION_TIME: Duration = Duration::from_secs(4);
const HAS_NO_SLOT: &str = "SELECT count(*) = 0 FROM pg_replication_slots WHERE slot_name = 'feed'";
const NAME_IS_STORED: &str =
    "SELECT shobj_description('matriarch_slots'::regrole, 'pg_authid') LIKE '%feed%' IS TRUE";
const DROP_SLOT: &str = "SELECT pg_drop_replication_slot('feed') IS NOT NULL";

pub(crate) fn trials() -> Vec<Trial> {
    vec![
        on_new_cluster("logical-slots::failover", outlives_a_failover).with_kind("major=17"),
        on_new_cluster("logical-slots::switchover", holds_up_a_switchover).with_kind("long major=17"),
        on_new_cluster("logical-slots::forced", is_lost_in_a_forced_promotion).with_kind("long major=17"),
        on_new_cluster("logical-slots::old-version", ends_with_its_leader).with_kind("long major=15"),
        on_new_cluster("logical-slots::outage", outlives_an_outage).with_kind("long major=15"),
        on_new_cluster("logical-slots::switched-off", prevents_switching_off).with_kind("long major=17"),
        on_new_cluster("logical-slots::copy-ahead", copies::is_not_ready_while_ahead)
            .with_kind("long major=17"),
        on_new_cluster("logical-slots::strict-subscriber", guards::spares_a_failover_slot)
            .with_kind("long major=17"),
        on_new_cluster("logical-slots::halt", guards::waits_for_a_clone).with_kind("long major=17"),
        on_new_cluster("logical-slots::careless", guards::survives_careless_consumers)
            .with_kind("long major=17"),
    ]
}

async fn outlives_a_failover(cluster: &TestCluster) -> Result<()> {
    let copied = start_with_slot(cluster).await?;
    let consumer = SlotConsumer::start(cluster)?;
    add_standby(cluster).await?;
    wait_until_ready_on(cluster, "pg-1").await?;
    // A slot that was made anew would skip the rows that are written while the consumer is away.
    drop(consumer);
    wait_for_commits(cluster).await?;
    fail_over(cluster).await?;
    expect_rows_after(cluster, "pg-1", &SlotConsumer::start(cluster)?, copied).await
}

async fn holds_up_a_switchover(cluster: &TestCluster) -> Result<()> {
    let copied = start_with_slot(cluster).await?;
    // The clone begins after the slot's position, so its copy gets ready only once the consumer advances.
    wait_for_commits(cluster).await?;
    add_standby(cluster).await?;
    cluster.change_settings(&json!({"handoverAway": ["pg-0"]}));
    tokio::time::sleep(OBSERVATION_TIME).await;
    ensure!(cluster.record_with_roles("pg-0", Some("pg-1")).is_ok(), "the switchover has not waited");
    wait_for_commits(cluster).await?;

    let consumer = SlotConsumer::start(cluster)?;
    finish_switchover(cluster, "pg-0", "pg-1").await?;
    // The former leader must replace its own slot by a copy.
    cluster.change_settings(&json!({"handoverAway": ["pg-1"]}));
    finish_switchover(cluster, "pg-1", "pg-0").await?;
    expect_rows_after(cluster, "pg-0", &consumer, copied).await
}

async fn is_lost_in_a_forced_promotion(cluster: &TestCluster) -> Result<()> {
    start_with_slot(cluster).await?;
    let consumer = SlotConsumer::start(cluster)?;
    add_standby(cluster).await?;
    wait_until_ready_on(cluster, "pg-1").await?;
    wait_until_true(cluster, "pg-1", NAME_IS_STORED).await?;
    cluster.member("pg-1").kill();
    cluster.wait_for_roles("the leader alone", "pg-0", None).await?;
    open(cluster, "pg-0").await?.batch("write", "INSERT INTO public.t VALUES (-1)").await?;
    let is_ahead = || consumer.rows().contains(&-1).then_some(()).ok_or_else(|| consumer.errors());
    until("a row that only the leader has", is_ahead).await?;

    cluster.member("pg-0").kill();
    cluster.member("pg-1").start();
    let forced = json!({"member": "pg-1", "epoch": cluster.record().context("no record")?.epoch.0});
    cluster.change_settings(&json!({"promote": forced, "failover": {"detectionMs": 2000}}));
    cluster.wait_for_roles("the forced promotion", "pg-1", None).await?;
    expect_blocker(cluster, consumer).await
}

async fn ends_with_its_leader(cluster: &TestCluster) -> Result<()> {
    start_with_slot(cluster).await?;
    let consumer = SlotConsumer::start(cluster)?;
    add_standby(cluster).await?;
    wait_until_true(cluster, "pg-1", NAME_IS_STORED).await?;
    cluster.change_settings(&json!({"handoverAway": ["pg-0"]}));
    finish_switchover(cluster, "pg-0", "pg-1").await?;
    wait_until_true(cluster, "pg-0", HAS_NO_SLOT).await?;
    expect_blocker(cluster, consumer).await
}

/// Before 17 only the leader has the slot, so it must win the election that its restart needs.
async fn outlives_an_outage(cluster: &TestCluster) -> Result<()> {
    let copied = start_with_slot(cluster).await?;
    add_standby(cluster).await?;
    restart_all(cluster);
    wait_for_commits(cluster).await?;
    ensure!(cluster.record().is_some_and(|it| it.timeline.0 > 1), "the leader resumed without an election");
    expect_rows_after(cluster, "pg-0", &SlotConsumer::start(cluster)?, copied).await
}

async fn prevents_switching_off(cluster: &TestCluster) -> Result<()> {
    let copied = start_with_slot(cluster).await?;
    let consumer = SlotConsumer::start(cluster)?;
    add_standby(cluster).await?;
    wait_until_ready_on(cluster, "pg-1").await?;
    cluster.change_settings(&json!({"logicalReplication": false}));
    restart_all(cluster);
    wait_for_commits(cluster).await?;
    let leader = cluster.record().and_then(|record| record.leader).context("no leader")?.name.0;
    expect_rows_after(cluster, &leader, &consumer, copied).await?;

    drop(consumer);
    wait_until_true(cluster, &leader, DROP_SLOT).await?;
    for member in &cluster.members {
        wait_until_true(cluster, &member.name, HAS_NO_SLOT).await?;
    }
    restart_all(cluster);
    for member in &cluster.members {
        wait_until_true(cluster, &member.name, "SELECT current_setting('wal_level') = 'replica'").await?;
    }
    Ok(())
}

/// Starts `pg-0`, and returns the result of [`create_slot`].
pub(crate) async fn start_with_slot(cluster: &TestCluster) -> Result<i64> {
    cluster.enable_logical_replication();
    cluster.change_settings(&json!({"postgres": {"hba": ["hostnossl app app,feed 127.0.0.0/8 trust"]}}));
    cluster.member("pg-0").start();
    wait_for_commits(cluster).await?;
    let publish =
        "SET lock_timeout = 0; CREATE ROLE feed LOGIN REPLICATION; GRANT CONNECT ON DATABASE app TO feed;
        CREATE PUBLICATION feed FOR TABLE public.t";
    open(cluster, "pg-0").await?.batch("publish", publish).await?;
    create_slot(cluster, "pg-0").await
}

/// Returns the last row that a consumer would have to copy from the table.
async fn create_slot(cluster: &TestCluster, leader: &str) -> Result<i64> {
    let session = open(cluster, leader).await?;
    let create = "SET lock_timeout = 0; SELECT pg_create_logical_replication_slot('feed', 'pgoutput')";
    session.batch("create a slot", create).await?;
    Ok(session.value("read the last row", "SELECT max(i) FROM public.t", &[]).await?)
}

async fn add_standby(cluster: &TestCluster) -> Result<()> {
    cluster.member("pg-1").start();
    cluster.wait_for_roles("the standby", "pg-0", Some("pg-1")).await
}

/// The former leader joins the electorate only once it is no longer asked to leave.
async fn finish_switchover(cluster: &TestCluster, from: &str, to: &str) -> Result<()> {
    cluster.wait_for_roles("the switchover", to, None).await?;
    cluster.change_settings(&json!({"handoverAway": []}));
    cluster.wait_for_roles("the former leader's return", to, Some(from)).await
}

async fn fail_over(cluster: &TestCluster) -> Result<()> {
    cluster.member("pg-0").kill();
    cluster.change_settings(&json!({"failover": {"detectionMs": 2000}}));
    cluster.wait_for_roles("the failover", "pg-1", None).await
}

fn restart_all(cluster: &TestCluster) {
    for member in cluster.members.iter().rev() {
        member.kill();
    }
    for member in &cluster.members {
        member.start();
    }
}

/// The consumer fails on `pg-1`, until the user drops the blocker and begins anew.
async fn expect_blocker(cluster: &TestCluster, consumer: SlotConsumer) -> Result<()> {
    until("the consumer's failure", || {
        let errors = consumer.errors();
        // PostgreSQL 15 notices first that the blocker keeps no WAL.
        let refusals = ["cannot use physical replication slot", "cannot read from logical replication slot"];
        refusals.iter().any(|it| errors.contains(it)).then_some(()).ok_or(errors)
    })
    .await?;
    let keeps_no_wal = "SELECT slot_type = 'physical' AND restart_lsn IS NULL FROM pg_replication_slots WHERE slot_name = 'feed'";
    wait_until_true(cluster, "pg-1", keeps_no_wal).await?;
    drop(consumer);
    wait_for_commits(cluster).await?;
    wait_until_true(cluster, "pg-1", DROP_SLOT).await?;
    let copied = create_slot(cluster, "pg-1").await?;
    expect_rows_after(cluster, "pg-1", &SlotConsumer::start(cluster)?, copied).await
}

/// Stops the writer, and compares the consumer's rows with the table's.
pub(crate) async fn expect_rows_after(
    cluster: &TestCluster,
    leader: &str,
    consumer: &SlotConsumer,
    copied: i64,
) -> Result<()> {
    wait_for_commits(cluster).await?;
    cluster.writer.stop();
    let session = open(cluster, leader).await?;
    // The constraint waits for an insert that is under way, and refuses one that has yet to arrive.
    let finish = "SET lock_timeout = 0; ALTER TABLE public.t ADD CHECK (i = 0) NOT VALID; INSERT INTO public.t VALUES (0)";
    session.batch("write the last row", finish).await?;
    until("the last row", || consumer.rows().contains(&0).then_some(()).ok_or_else(|| consumer.errors()))
        .await?;
    let rows = session.rows("read the rows", "SELECT i FROM public.t WHERE i > $1", &[&copied]).await?;
    let rows: BTreeSet<i64> = rows.iter().map(|row| row.get(0)).collect();
    let delivered = consumer.rows().split_off(&(copied + 1));
    ensure!(rows == delivered, "skipped: {:?}; taken back: {:?}", &rows - &delivered, &delivered - &rows);
    Ok(())
}

async fn wait_for_commits(cluster: &TestCluster) -> Result<()> {
    let wanted = cluster.writer.acknowledged() + 5;
    until("more commits", || {
        (cluster.writer.acknowledged() >= wanted).then_some(()).ok_or_else(|| cluster.status().to_string())
    })
    .await
}

async fn wait_until_ready_on(cluster: &TestCluster, member: &str) -> Result<()> {
    until("the standby's copy of the slot", || {
        let slots = &cluster.status()["logicalSlots"];
        (slots[0]["readyMembers"] == json!([member])).then_some(()).ok_or_else(|| slots.to_string())
    })
    .await
}

/// Also repeats a query that fails.
async fn wait_until_true(cluster: &TestCluster, member: &str, query: &'static str) -> Result<()> {
    let start = Instant::now();
    loop {
        let answer: Result<bool> =
            async { Ok(open(cluster, member).await?.value("ask", query, &[]).await?) }.await;
        if matches!(answer, Ok(true)) {
            return Ok(());
        }
        ensure!(start.elapsed() < WAIT_TIMEOUT, "{query} on {member}: {answer:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn open(cluster: &TestCluster, member: &str) -> Result<Session> {
    Ok(Session::open_database(&cluster.member(member).layout, "app", WAIT_TIMEOUT).await?)
}
