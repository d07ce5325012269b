//! Checks that members eventually free two kinds of data: WAL that was kept for a removed member, and dead
//! rows that were kept for queries on standbys.

use anyhow::{Result, ensure};
use api::health::Kind;
use api::names;
use serde_json::json;

use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::faults::Fault;
use crate::scenarios::failover::run_fault_on;
use crate::steps::{sql, sql_on};
use crate::wait;
use crate::world::E2eWorld;

/// The number of rows that are written while the removed member is away.
const ROWS: &str = "100000";
/// Switches WAL segments many times, so that the next checkpoints remove the oldest segments.
const SWITCH_SEGMENTS: &str = "do $$ begin for i in 1..40 loop \
    perform pg_logical_emit_message(false, '', ''), pg_switch_wal(); end loop; end $$";

/// Removes a member, lets the leader delete the WAL that this member needs, and adds the member again. The
/// member must be cloned, and must not become ready before it has the new rows.
///
/// Fails if the member becomes ready with its old data, or keeps requesting the deleted WAL.
pub(crate) async fn scaled_again(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("outdated").await?;
    let parameters = json!({"wal_keep_size": "0", "max_wal_size": "32MB", "min_wal_size": "32MB"});
    let change = json!({"spec": {"instances": 2, "durability": {"whenShort": "block"},
        "postgres": {"parameters": parameters}}});
    let cluster = Cluster::minimal(world, &namespace, &change).await?;
    cluster.wait_until_whole(world, 2, FORM_TIMEOUT).await?;
    cluster.patch(world, &json!({"spec": {"instances": 1}})).await?;
    let alone = cluster.wait_until_whole(world, 1, HEAL_TIMEOUT).await?;
    let leader = alone.leader_pod()?.name.clone();
    let table = format!("create table written as select generate_series(1, {ROWS}) as i");
    for statement in [table.as_str(), SWITCH_SEGMENTS, "checkpoint", SWITCH_SEGMENTS, "checkpoint"] {
        sql_on(world, &cluster, &leader, statement).await?;
    }
    cluster.patch(world, &json!({"spec": {"instances": 2}})).await?;

    let back = names::pod(&cluster.name, 1);
    let count = wait::until("the member that was away is ready", HEAL_TIMEOUT, async || {
        let seen = cluster.snapshot(world).await?;
        if !seen.member(&back).is_some_and(|member| member.ready) {
            return Ok(Err(format!("{seen}, {:?}", seen.condition(Kind::Degraded))));
        }
        Ok(Ok(sql_on(world, &cluster, &back, "select count(*) from written").await))
    })
    .await?;
    let rows = count?;
    ensure!(rows == ROWS, "{back} was ready with {rows:?} of {ROWS} rows");
    cluster.wait_until_whole(world, 2, HEAL_TIMEOUT).await?;
    world.remove_namespace(&namespace).await
}

/// Fails if the replication slots of a former leader keep an old `xmin`. `hot_standby_feedback` would send
/// that `xmin` to the new leader, and VACUUM could not remove dead rows there.
pub(crate) async fn vacuum_after_switchover(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("vacuum").await?;
    let change = json!({"spec": {"postgres": {"parameters": {"hot_standby_feedback": "on"}}}});
    let cluster = Cluster::minimal(world, &namespace, &change).await?;
    cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    wait::until("the slots have an xmin", HEAL_TIMEOUT, async || {
        let slots = sql(world, &cluster, "SELECT count(xmin) FROM pg_replication_slots").await?;
        wait::when(slots == "2", || slots.clone())
    })
    .await?;
    run_fault_on(world, &cluster, Fault::Delete, 3).await?;
    sql(world, &cluster, "CREATE TABLE dead AS SELECT generate_series(1, 1000); DELETE FROM dead").await?;
    wait::until("VACUUM removes the dead rows", HEAL_TIMEOUT, async || {
        sql(world, &cluster, "VACUUM dead").await?;
        let size = sql(world, &cluster, "SELECT pg_relation_size('dead')").await?;
        wait::when(size == "0", || format!("{size} bytes"))
    })
    .await?;
    world.remove_namespace(&namespace).await
}
