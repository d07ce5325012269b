//! Shows how the times of a clone, a backup and a verified restore grow with the number of tables.

use std::time::{Duration, Instant};

use anyhow::Result;
use api::names;
use serde_json::json;

use super::super::{archive_all, backup, begin_copy, sql, store, wait_for_backup_within};
use super::request_backup;
use crate::bench::{BackgroundLoad, CREATE_BUSY_TABLES};
use crate::cluster::{Cluster, FORM_TIMEOUT, merge};
use crate::steps::peak_of_agent_kib;
use crate::world::{E2eWorld, kib_to_mib};

/// Only work that hangs takes this long.
const COPY_TIMEOUT: Duration = Duration::from_mins(30);

pub(super) async fn measure(world: &E2eWorld, sizes: &[u32]) -> Result<()> {
    let mut rows = Vec::new();
    for tables in sizes {
        let row = Box::pin(measure_size(world, *tables)).await?;
        eprintln!("{row}");
        rows.push(row);
    }
    println!("| tables | MB | clone s | backup s | verified restore s | largest agent MiB |");
    println!("|---|---|---|---|---|---|\n{}", rows.join("\n"));
    Ok(())
}

async fn measure_size(world: &E2eWorld, tables: u32) -> Result<String> {
    let namespace = world.namespace("size").await?;
    store::start(world, &namespace).await?;
    let mut spec = BackgroundLoad::Busy.spec();
    merge(&mut spec, &json!({"instances": 1, "deletionPolicy": "Delete"}));
    let cluster = Cluster::minimal(world, &namespace, &json!({"spec": spec})).await?;
    cluster.wait_until_whole(world, 1, FORM_TIMEOUT).await?;
    let count = format!("SET busy.tables = {tables}");
    // Otherwise autovacuum and a checkpoint would be a load during the measurement.
    let statements = [&count, CREATE_BUSY_TABLES, "VACUUM (FREEZE, ANALYZE)", "CHECKPOINT"];
    let pod = names::pod(&cluster.name, 0);
    let mut psql = vec!["kubectl", "exec", "-n", &namespace, &pod, "--"];
    psql.extend(["psql", "--username=postgres", "--dbname=app", "--set=ON_ERROR_STOP=1"]);
    psql.extend(statements.into_iter().flat_map(|statement| ["-c", statement]));
    world.xtask_within(COPY_TIMEOUT, "rig", &psql).await?;
    let megabytes = sql(world, &cluster, "SELECT round(pg_database_size('app') / 1e6)").await?;
    let peak = async |cluster: &Cluster, ordinal| {
        peak_of_agent_kib(world, &namespace, &names::pod(&cluster.name, ordinal)).await
    };

    let began = Instant::now();
    cluster.patch(world, &json!({"spec": {"instances": 2, "durability": {"whenShort": "block"}}})).await?;
    cluster.wait_until_whole(world, 2, COPY_TIMEOUT).await?;
    let clone = began.elapsed().as_secs_f64();
    let mut largest = peak(&cluster, 0).await?.max(peak(&cluster, 1).await?);
    cluster.patch(world, &json!({"spec": {"instances": 1}})).await?;
    cluster.wait_until_whole(world, 1, FORM_TIMEOUT).await?;

    // The first backup begins by itself, at a time that this function does not know.
    cluster.patch(world, &json!({"spec": {"backup": backup()}})).await?;
    wait_for_backup_within(world, &cluster, COPY_TIMEOUT).await?;
    let began = Instant::now();
    request_backup(world, &cluster).await?;
    let backup = began.elapsed().as_secs_f64();
    archive_all(world, &cluster).await?;
    largest = largest.max(peak(&cluster, 0).await?);

    let copy = begin_copy(world, &cluster, "copy", &spec).await?;
    copy.wait_until_whole(world, 1, COPY_TIMEOUT).await?;
    let restore = copy.applied.elapsed().as_secs_f64();
    let largest = kib_to_mib(largest.max(peak(&copy, 0).await?));
    world.remove_namespace(&namespace).await?;
    Ok(format!("| {tables} | {megabytes} | {clone:.0} | {backup:.0} | {restore:.0} | {largest:.0} |"))
}
