//! Tests two ways to take load off the leader: backing up a standby, and cloning new members from a backup.

use anyhow::{Result, ensure};
use api::health::Kind;
use api::names;
use k8s_openapi::api::core::v1::Pod;
use kube::api::LogParams;
use serde_json::{Value, json};

use super::{
    archive_all, begin_restore, expect_condition, expect_rows, request_backup, restore, sql, start_cluster,
    store,
};
use crate::cluster::{Cluster, HEAL_TIMEOUT};
use crate::faults::{Fault, exec};
use crate::scenarios::failover::run_fault_on;
use crate::steps::sql_on;
use crate::world::E2eWorld;

pub(crate) async fn spare_leader(world: &E2eWorld) -> Result<()> {
    let cluster = start_cluster(world, "backup-standby", 2).await?;
    change_backup(world, &cluster, &json!({"from": "standby", "cloneFromSize": "0"})).await?;
    sql(world, &cluster, "CREATE TABLE kept AS SELECT 1 AS a").await?;
    let backup = request_backup(world, &cluster, "of-standby").await?;
    ensure!(backup.standby.is_some(), "the leader's files were read: {backup:?}");

    // Fail over, so that the leader is on a later timeline than the backup.
    run_fault_on(world, &cluster, Fault::Delete, 2).await?;
    sql(world, &cluster, "INSERT INTO kept VALUES (2)").await?;
    archive_all(world, &cluster).await?;
    let copy = restore(world, &cluster, "copy", Value::Null).await?;
    expect_rows(world, &copy, "1,2").await?;
    add_member_from_backup(world, &cluster, 2).await?;
    world.remove_namespace(&cluster.namespace).await
}

/// The leader is alone, because with a standby it would switch over and be repaired.
pub(crate) async fn damage_only_copy(world: &E2eWorld) -> Result<()> {
    let cluster = start_cluster(world, "backup-bad-page", 1).await?;
    let create = "CREATE TABLE kept (a) AS VALUES (1), (2); CREATE TABLE rotten AS SELECT 1";
    sql(world, &cluster, create).await?;
    sql(world, &cluster, "CHECKPOINT").await?;
    let table = sql(world, &cluster, "SELECT pg_relation_filepath('rotten')").await?;
    let file = format!("of={}/{table}", names::paths::PGDATA);
    let damage = ["dd", "if=/dev/urandom", &file, "bs=100", "count=1", "seek=10", "conv=notrunc"];
    exec(world, &cluster.namespace, &cluster.snapshot(world).await?.leader_pod()?.name, &damage).await?;

    // Restoring a backup that contains the damaged page must fail, unless `skipVerification` is set (B8).
    let mut options = json!({"backup": request_backup(world, &cluster, "damaged").await?.name});
    let rescued = begin_restore(world, &cluster, "rescued", store::s3(), &options).await?;
    expect_condition(world, &rescued, Kind::Ready, "False", "does not pass its verification").await?;
    options["skipVerification"] = json!(true);
    expect_rows(world, &begin_restore(world, &cluster, "rescued", store::s3(), &options).await?, "1,2")
        .await?;

    // The database is smaller than the default `cloneFromSize`, so a new member tries to clone the leader.
    // pg_basebackup fails at the damaged page, and the member must fall back to the last intact backup.
    add_member_from_backup(world, &cluster, 1).await?;
    let rows = sql_on(world, &cluster, &names::pod(&cluster.name, 1), "TABLE rotten").await?;
    ensure!(rows == "1", "the new member has the rows {rows:?}");
    world.remove_namespace(&cluster.namespace).await
}

async fn add_member_from_backup(world: &E2eWorld, cluster: &Cluster, ordinal: u8) -> Result<()> {
    cluster
        .patch(world, &json!({"spec": {"instances": ordinal + 1, "durability": {"whenShort": "block"}}}))
        .await?;
    cluster.wait_until_whole(world, usize::from(ordinal + 1), HEAL_TIMEOUT).await?;
    let pod = names::pod(&cluster.name, ordinal.into());
    let log = world.api::<Pod>(&cluster.namespace).logs(&pod, &LogParams::default()).await?;
    ensure!(log.contains("cloned from a backup") && !log.contains("reclone"), "{pod} has copied the leader");
    let sum = sql_on(world, cluster, &pod, "SELECT sum(a) FROM kept").await?;
    ensure!(sum == "3", "the rows of {pod} add up to {sum}");
    Ok(())
}

/// Changes `spec.backup`, and waits until the operator has accepted the change.
async fn change_backup(world: &E2eWorld, cluster: &Cluster, change: &Value) -> Result<()> {
    cluster.patch(world, &json!({"spec": {"backup": change}})).await?;
    expect_condition(world, cluster, Kind::SpecValid, "True", "").await
}
