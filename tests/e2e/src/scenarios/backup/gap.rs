//! Makes the backup store unreachable for ten minutes, and meanwhile writes more WAL than a member may keep.
//! The members then drop unarchived WAL, which leaves a gap in the archive (B5).
//!
//! Fails if WAL piles up without limit, the gap is not reported, or a new leader forgets the gap.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::PostgresCluster;
use api::health::Kind;
use serde_json::Value;

use super::{archive_all, expect_condition, expect_rows, restore, sql, start_cluster, store};
use crate::cluster::HEAL_TIMEOUT;
use crate::faults::exec;
use crate::world::E2eWorld;

/// A WAL switch follows each row, so each row uses a whole 4 MiB segment. That makes 800 MiB in total.
const ROWS: u32 = 200;
const INTERVAL: Duration = Duration::from_secs(3);
/// The most WAL that a member may keep on its 1 GiB volume. This is a fifth of the volume for unarchived WAL,
/// plus a tenth for the WAL between checkpoints, plus some slack.
const MOST_WAL_MIB: u32 = 400;

pub(crate) async fn close_gap(world: &E2eWorld) -> Result<()> {
    let cluster = start_cluster(world, "backup-gap", 3).await?;
    sql(world, &cluster, "CREATE TABLE kept (a int)").await?;
    store::set_reachable(world, &cluster.namespace, false).await?;
    let mut pace = tokio::time::interval(INTERVAL);
    for row in 0..ROWS {
        pace.tick().await;
        sql(world, &cluster, &format!("INSERT INTO kept VALUES ({row}); SELECT pg_switch_wal()")).await?;
    }
    let seen = cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    for member in &seen.members {
        let size =
            ["psql", "--username=postgres", "-XAtc", "SELECT sum(size)::bigint >> 20 FROM pg_ls_waldir()"];
        let size: u32 = exec(world, &cluster.namespace, &member.name, &size).await?.trim().parse()?;
        world.say(format!("{} keeps {size} MiB of WAL", member.name));
        ensure!(size <= MOST_WAL_MIB, "WAL takes more than its share of the volume");
    }
    expect_condition(world, &cluster, Kind::ArchiveGap, "True", "was dropped").await?;
    cluster.delete_pod(world, seen.leader().context("nobody leads")?, None).await?;
    cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    expect_condition(world, &cluster, Kind::ArchiveGap, "True", "was dropped").await?;

    store::set_reachable(world, &cluster.namespace, true).await?;
    expect_condition(world, &cluster, Kind::BackupHealthy, "True", "").await?;
    let status = world.api::<PostgresCluster>(&cluster.namespace).get(&cluster.name).await?.status;
    ensure!(
        status.unwrap_or_default().operator.conditions.iter().all(|it| it.type_ != Kind::ArchiveGap),
        "the gap stays"
    );
    archive_all(world, &cluster).await?;
    let rows: Vec<String> = (0..ROWS).map(|row| row.to_string()).collect();
    expect_rows(world, &restore(world, &cluster, "copy", Value::Null).await?, &rows.join(",")).await?;
    world.remove_namespace(&cluster.namespace).await
}
