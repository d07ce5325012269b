//! A standby's copies count as ready only while PostgreSQL keeps them up to date.

use anyhow::{Context as _, Result};
use rustix::process::{Pid, Signal, kill_process};

use super::consumer::SlotConsumer;
use super::{add_standby, open, start_with_slot, wait_for_commits, wait_until_ready_on, wait_until_true};
use crate::test_cluster::{TestCluster, until};

const IS_IDLE: &str = "SELECT failover AND NOT active FROM pg_replication_slots WHERE slot_name = 'feed'";
const ADVANCE: &str = "SELECT pg_copy_logical_replication_slot('feed', 'earlier', true);
    CREATE TABLE public.mark AS SELECT end_lsn FROM pg_replication_slot_advance('feed', pg_current_wal_lsn())";
const HAS_ADVANCED: &str =
    "SELECT confirmed_flush_lsn >= end_lsn FROM pg_replication_slots, public.mark WHERE slot_name = 'feed'";
const GO_BACK: &str = "SELECT pg_drop_replication_slot('feed'); SELECT pg_copy_logical_replication_slot('earlier', 'feed', false)";

/// The leader's slot goes back, as it does in a failover to a standby with an older copy.
pub(super) async fn is_not_ready_while_ahead(cluster: &TestCluster) -> Result<()> {
    start_with_slot(cluster).await?;
    let consumer = SlotConsumer::start(cluster)?;
    add_standby(cluster).await?;
    wait_until_ready_on(cluster, "pg-1").await?;
    drop(consumer);
    wait_until_true(cluster, "pg-0", IS_IDLE).await?;
    wait_for_commits(cluster).await?;
    let session = open(cluster, "pg-0").await?;
    session.batch("advance the slot", ADVANCE).await?;
    wait_until_true(cluster, "pg-1", HAS_ADVANCED).await?;

    // The worker would drop its copy if it saw the leader without the slot.
    let worker =
        cluster.member("pg-1").process("slotsync worker").and_then(Pid::from_raw).context("no worker")?;
    kill_process(worker, Signal::STOP)?;
    session.batch("set the slot back", GO_BACK).await?;
    wait_until_true(cluster, "pg-0", IS_IDLE).await?;
    kill_process(worker, Signal::CONT)?;
    wait_until_true(
        cluster,
        "pg-1",
        "SELECT count(*) = 0 FROM pg_stat_activity WHERE backend_type = 'slotsync worker'",
    )
    .await?;
    until("the report that the copy is not ready", || {
        let slot = &cluster.status()["logicalSlots"][0];
        (slot["name"] == "feed" && slot["readyMembers"][0].is_null())
            .then_some(())
            .ok_or_else(|| slot.to_string())
    })
    .await?;

    let _consumer = SlotConsumer::start(cluster)?;
    wait_until_ready_on(cluster, "pg-1").await
}
