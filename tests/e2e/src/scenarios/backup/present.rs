//! Restores a running cluster: up to its present, and to a time before its database was dropped.

use std::time::Duration;

use anyhow::Result;
use api::health::Kind;
use api::names;
use serde_json::json;

use super::{begin_copy, expect_condition, expect_rows, leader_time, sql, start_cluster};
use crate::faults::exec;
use crate::world::E2eWorld;

/// Fails if a restore ends with the archive although the original has written more, or if it replays the part of
/// `DROP DATABASE` that comes before the commit.
pub(crate) async fn restore_present_and_dropped(world: &E2eWorld) -> Result<()> {
    let original = start_cluster(world, "restore-present", 1).await?;
    let as_superuser = async |first: &str, second: &str| {
        let psql = ["psql", "--username=postgres", "-Xv", "ON_ERROR_STOP=1", "-c", first, "-c", second];
        exec(world, &original.namespace, &names::pod(&original.name, 0), &psql).await
    };
    // This is the state in which an interrupted `DROP DATABASE` leaves a database.
    as_superuser(
        "CREATE DATABASE doomed",
        "UPDATE pg_database SET datconnlimit = -2 WHERE datname = 'doomed'",
    )
    .await?;
    // No WAL switch follows, so only the original has this row for the next minute.
    sql(world, &original, "CREATE TABLE kept AS SELECT 1 AS a").await?;
    let present = begin_copy(world, &original, "present", &json!({})).await?;
    expect_rows(world, &present, "1").await?;
    expect_condition(world, &present, Kind::Restored, "Unknown", "accept no connections: doomed").await?;
    as_superuser("DROP DATABASE doomed", "SELECT").await?;

    sql(world, &original, "INSERT INTO kept VALUES (2)").await?;
    let time = leader_time(world, &original).await?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    as_superuser("DROP DATABASE app WITH (FORCE)", "SELECT pg_switch_wal()").await?;
    let target = json!({"bootstrap": {"restore": {"target": {"time": time}}}});
    let before = begin_copy(world, &original, "before", &target).await?;
    expect_rows(world, &before, "1,2").await?;
    expect_condition(world, &before, Kind::Restored, "True", "the target was reached").await?;
    world.remove_namespace(&original.namespace).await
}
