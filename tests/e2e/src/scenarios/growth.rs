//! `storage.autoGrow` on volumes that have a real size.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::health::Kind;
use api::names;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde_json::{Value, json};

use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::scenarios::failover::start_bystander;
use crate::steps::{expect_condition, sql};
use crate::wait;
use crate::world::E2eWorld;

const FIRST_SIZE_MIB: u64 = 400;
/// About 8 MB.
pub(super) const ADD_ROWS: &str =
    "INSERT INTO ballast SELECT repeat('x', 1000) FROM generate_series(1, 7000)";

pub(super) fn storage(limit: &str) -> Value {
    json!({"size": format!("{FIRST_SIZE_MIB}Mi"), "storageClass": "sized", "autoGrow": {"limit": limit}})
}

/// Fails if a write fails, or if a member is restarted.
pub(crate) async fn under_load(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("growth").await?;
    let manifest = |limit| json!({"spec": {"storage": storage(limit), "deletionPolicy": "Retain"}});
    let cluster = Cluster::minimal(world, &namespace, &manifest("600Mi")).await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let client = start_bystander(world, &cluster, &before).await?;
    sql(world, &cluster, "CREATE TABLE ballast (text text)").await?;
    let write_until = async |what, is_done: &dyn Fn(u64, bool) -> bool| {
        for _ in 0..200 {
            sql(world, &cluster, ADD_ROWS).await?;
            let mib = sql(world, &cluster, "SELECT pg_database_size('app') >> 20").await?.parse()?;
            let seen = cluster.snapshot(world).await?;
            if is_done(mib, seen.condition(Kind::StorageLow).is_some_and(|it| it.status == "True")) {
                world.say(format!("{what} with {mib} MiB of data"));
                return Ok(());
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        anyhow::bail!("never {what}")
    };
    write_until("at the limit", &|_, is_low| is_low).await?;
    expect_condition(world, &cluster, Kind::StorageLow, "True", "raise spec.storage.autoGrow.limit").await?;
    expect_capacity(world, &cluster, 3, "600Mi").await?;
    cluster.patch(world, &manifest("900Mi")).await?;
    expect_capacity(world, &cluster, 3, "900Mi").await?;
    expect_condition(world, &cluster, Kind::StorageLow, "False", "no member reports").await?;
    write_until("beyond the first volume", &|mib, _| mib > FIRST_SIZE_MIB + 50).await?;
    cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?.ensure_untouched_since(&before)?;
    for log in client.finish_with_logs(world, &cluster).await? {
        ensure!(log.error + log.unknown == 0, "{log}");
    }

    cluster.delete_and_wait(world).await?;
    let mut again = manifest("900Mi");
    again["spec"]["instances"] = json!(4);
    let cluster = Cluster::minimal(world, &namespace, &again).await?;
    cluster.wait_until_whole(world, 4, FORM_TIMEOUT).await?;
    expect_capacity(world, &cluster, 4, "900Mi").await?;
    world.remove_namespace(&namespace).await
}

async fn expect_capacity(world: &E2eWorld, cluster: &Cluster, members: u32, size: &str) -> Result<()> {
    let claims = world.api::<PersistentVolumeClaim>(&cluster.namespace);
    for pod in (0..members).map(|ordinal| names::pod(&cluster.name, ordinal)) {
        wait::until(&format!("the volume of {pod} has {size}"), HEAL_TIMEOUT, async || {
            let status = claims.get(&names::data_claim(&pod)).await?.status;
            let capacity = status.and_then(|it| it.capacity?.remove("storage")).context("no capacity")?.0;
            wait::when(capacity == size, || capacity)
        })
        .await?;
    }
    Ok(())
}
