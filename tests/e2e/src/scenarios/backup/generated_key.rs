//! Follows backups whose key an earlier operator has generated through the operator's upgrade.

use anyhow::Result;
use api::PostgresCluster;
use kube::api::DeleteParams;
use serde_json::{Value, json};

use super::{archive_all, begin_copy, expect_rows, request_backup, store, wait_for_backup};
use crate::cluster::{Cluster, merge};
use crate::steps::sql;
use crate::world::E2eWorld;

/// Starts a store, and returns a `spec.backup` for it that names no key.
pub(crate) async fn start_store(world: &E2eWorld, namespace: &str) -> Result<Value> {
    store::start(world, namespace).await?;
    let mut repository = store::s3();
    merge(&mut repository, &json!({"encryptionSecret": null}));
    Ok(json!({"repositories": [repository]}))
}

/// Call this while the earlier version runs.
pub(crate) async fn back_up(world: &E2eWorld, cluster: &Cluster) -> Result<()> {
    wait_for_backup(world, cluster).await?;
    sql(world, cluster, "CREATE TABLE kept AS SELECT 1 AS a").await.map(drop)
}

/// Restores the earlier version's backup with the WAL of both versions, and then a new backup.
pub(crate) async fn restore_old_and_new(world: &E2eWorld, cluster: &Cluster) -> Result<()> {
    sql(world, cluster, "INSERT INTO kept VALUES (2)").await?;
    restore_copy(world, cluster, "from-old", "1,2").await?;
    request_backup(world, cluster, "after-upgrade").await?;
    sql(world, cluster, "INSERT INTO kept VALUES (3)").await?;
    restore_copy(world, cluster, "from-new", "1,2,3").await
}

async fn restore_copy(world: &E2eWorld, cluster: &Cluster, name: &str, rows: &str) -> Result<()> {
    archive_all(world, cluster).await?;
    let copy = begin_copy(world, cluster, name, &json!({})).await?;
    expect_rows(world, &copy, rows).await?;
    world.say(format!("{name} is restored with the generated key"));
    world.api::<PostgresCluster>(&copy.namespace).delete(name, &DeleteParams::default()).await?;
    Ok(())
}
