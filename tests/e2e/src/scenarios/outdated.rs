//! What members keep for each other: WAL for one that is away, and dead rows for queries on standbys.

use anyhow::{Result, ensure};
use api::names;
use serde_json::json;

use crate::cluster::{Cluster, FORM, HEAL};
use crate::faults::Fault;
use crate::scenarios::failover::run_fault_on;
use crate::steps::{sql, sql_on};
use crate::wait;
use crate::world::World;

/// Rows of a table that is written while the member is away.
const ROWS: &str = "100000";
/// Switches segments until the first ones are removed.
const OTHER_WAL: &str = "do $$ begin for i in 1..40 loop perform pg_logical_emit_message(false, '', ''), \
                         pg_switch_wal(); end loop; end $$";

/// Removes a member and adds it again: it must not be ready before it has the rows that were written meanwhile, so it
/// is cloned.
///
/// Turned red by: a readiness that asks only whether PostgreSQL answers; a standby that asks for removed WAL for ever.
pub(crate) async fn scaled_again(world: &World) -> Result<()> {
    let namespace = world.namespace("outdated").await?;
    let parameters = json!({"wal_keep_size": "0", "max_wal_size": "32MB", "min_wal_size": "32MB"});
    let change = json!({"spec": {"instances": 2, "postgres": {"parameters": parameters}}});
    let cluster = Cluster::from_example(world, &namespace, "minimal.yaml", &change).await?;
    cluster.whole(world, 2, FORM).await?;
    cluster.patch(world, &json!({"spec": {"instances": 1}})).await?;
    let alone = cluster.whole(world, 1, HEAL).await?;
    let leader = alone.leader_pod()?.name.clone();
    let table = format!("create table written as select generate_series(1, {ROWS}) as i");
    for statement in [table.as_str(), OTHER_WAL, "checkpoint", OTHER_WAL, "checkpoint"] {
        sql_on(world, &cluster, &leader, statement).await?;
    }
    cluster.patch(world, &json!({"spec": {"instances": 2}})).await?;

    let back = names::pod(&cluster.name, 1);
    let (told, _) = wait::until("the member that was away is ready", HEAL, async || {
        let seen = cluster.look(world).await?;
        if !seen.member(&back).is_some_and(|member| member.ready) {
            return Ok(Err(format!("{seen}, {:?}", seen.condition("Degraded"))));
        }
        Ok(Ok(sql_on(world, &cluster, &back, "select count(*) from written").await))
    })
    .await?;
    let rows = told?;
    ensure!(rows == ROWS, "{back} was ready with {rows:?} of {ROWS} rows");
    cluster.whole(world, 2, HEAL).await?;
    world.remove_namespace(&namespace).await
}

/// Turned red by: slots on a former leader that keep an old `xmin`, which its feedback passes to the new leader.
pub(crate) async fn vacuum_after_switchover(world: &World) -> Result<()> {
    let namespace = world.namespace("vacuum").await?;
    let change = json!({"spec": {"postgres": {"parameters": {"hot_standby_feedback": "on"}}}});
    let cluster = Cluster::from_example(world, &namespace, "minimal.yaml", &change).await?;
    cluster.whole(world, 3, FORM).await?;
    wait::until("the slots have an xmin", HEAL, async || {
        let slots = sql(world, &cluster, "SELECT count(xmin) FROM pg_replication_slots").await?;
        wait::when(slots == "2", || slots.clone())
    })
    .await?;
    run_fault_on(world, &cluster, Fault::Delete, 3).await?;
    sql(world, &cluster, "CREATE TABLE dead AS SELECT generate_series(1, 1000); DELETE FROM dead").await?;
    wait::until("VACUUM removes the dead rows", HEAL, async || {
        sql(world, &cluster, "VACUUM dead").await?;
        let size = sql(world, &cluster, "SELECT pg_relation_size('dead')").await?;
        wait::when(size == "0", || format!("{size} bytes"))
    })
    .await?;
    world.remove_namespace(&namespace).await
}
