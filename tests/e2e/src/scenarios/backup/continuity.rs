//! Tests that a cluster keeps using the same WAL archive after it is deleted and created again, and after a
//! forced promotion (B1, B7).

use anyhow::{Context, Result, ensure};
use api::health::Kind;
use api::names::{self, labels};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::DeleteParams;
use serde_json::{Value, json};

use super::{
    archive_all, backup, begin_restore, expect_condition, expect_rows, request_backup, restore, sql,
    start_cluster, store, wait_for_backup,
};
use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::steps::sql_on;
use crate::wait;
use crate::world::E2eWorld;

pub(crate) async fn continue_archive(world: &E2eWorld) -> Result<()> {
    let first = start_cluster(world, "backup-forced", 2).await?;
    let directory = wait_for_backup(world, &first).await?.cluster_uid;
    sql(world, &first, "CREATE TABLE kept AS SELECT 1 AS a").await?;
    first.delete_and_wait(world).await?;
    let create = async |instances| {
        let change = json!({"spec": {"instances": instances, "durability": {"whenShort": "block"}, "backup": backup()}});
        Cluster::minimal(world, &first.namespace, &change).await
    };
    let cluster = create(2).await?;
    cluster.wait_until_whole(world, 2, FORM_TIMEOUT).await?;
    ensure!(wait_for_backup(world, &cluster).await?.cluster_uid == directory, "the archive has moved");
    sql(world, &cluster, "INSERT INTO kept VALUES (2)").await?;

    // Remove the standby, so only the leader and the archive get row 99. Then delete the leader's volume.
    create(1).await?.wait_until_whole(world, 1, HEAL_TIMEOUT).await?;
    sql(world, &cluster, "INSERT INTO kept VALUES (99)").await?;
    let abandoned = request_backup(world, &cluster, "abandoned").await?;
    let timeline = cluster.snapshot(world).await?.record.context("there is no record")?.timeline;
    archive_all(world, &cluster).await?;
    cluster.delete_and_wait(world).await?;
    let claims = world.api::<PersistentVolumeClaim>(&cluster.namespace);
    claims.delete(&names::data_claim("pg-0"), &DeleteParams::default()).await?;
    create(2).await?;
    wait::until("the old standby runs", FORM_TIMEOUT, async || {
        Ok(Ok(sql_on(world, &cluster, "pg-1", "").await?))
    })
    .await?;
    let epoch = cluster.snapshot(world).await?.record.context("there is no record")?.epoch;
    let request = json!({"member": "pg-1", "epoch": epoch, "allowDataLoss": true}).to_string();
    cluster.patch(world, &json!({"metadata": {"annotations": {labels::PROMOTE: request}}})).await?;
    cluster.wait_until_whole(world, 2, HEAL_TIMEOUT).await?;

    sql(world, &cluster, "INSERT INTO kept VALUES (3)").await?;
    archive_all(world, &cluster).await?;
    wait_for_backup(world, &cluster).await?;
    expect_rows(world, &restore(world, &cluster, "copy", Value::Null).await?, "1,2,3").await?;

    // A restore to the former leader's timeline must skip the backups taken after the forced promotion.
    expect_rows(world, &restore(world, &cluster, "earlier", json!({"timeline": timeline})).await?, "1,2,99")
        .await?;
    let named =
        begin_restore(world, &cluster, "named", store::s3(), &json!({"backup": abandoned.name})).await?;
    expect_condition(world, &named, Kind::Ready, "False", "is not in the history of timeline").await?;
    world.remove_namespace(&cluster.namespace).await
}
