//! Restores to a time after the original's archiving has broken.

use anyhow::{Result, ensure};
use api::health::Kind;
use k8s_openapi::api::core::v1::Event;
use kube::api::ListParams;
use serde_json::json;

use super::{
    archive_all, begin_restore, expect_condition, expect_rows, leader_time, restore, sql, start_cluster,
    store,
};
use crate::cluster::{Cluster, HEAL_TIMEOUT};
use crate::steps::set_secret;
use crate::wait;
use crate::world::E2eWorld;

const WRONG_KEYS: &str = "wrong-keys";

/// Fails if a restore that lacks rows is ready while the original reports the failure, or is ready without a
/// warning when the original is gone.
pub(crate) async fn restore_after_archive_broke(world: &E2eWorld) -> Result<()> {
    let original = start_cluster(world, "restore-broken", 1).await?;
    let namespace = &original.namespace;
    let keys = json!({"AWS_ACCESS_KEY_ID": "matriarch", "AWS_SECRET_ACCESS_KEY": "wrong"});
    set_secret(world, namespace, WRONG_KEYS, &keys).await?;
    sql(world, &original, "CREATE TABLE kept AS SELECT 1 AS a").await?;
    let archived = json!({"time": leader_time(world, &original).await?});
    archive_all(world, &original).await?;

    break_archiving(world, &original).await?;
    sql(world, &original, "INSERT INTO kept VALUES (2)").await?;
    let target = json!({"target": {"time": leader_time(world, &original).await?}});
    let waiting = begin_restore(world, &original, "waiting", store::s3(), &target).await?;
    let ready = waiting.wait_for_condition(world, Kind::Ready, |it| it.reason != "Initialising").await?;
    ensure!(ready.status == "False" && ready.message.contains("pg has not archived its WAL"), "{ready:?}");
    world.say(&ready.message);
    // A target that is archived does not wait, although the next segment would be awaited.
    let earlier = restore(world, &original, "earlier", archived).await?;
    expect_rows(world, &earlier, "1").await?;
    earlier.delete(world).await?;
    original.patch(world, &json!({"spec": {"backup": store::backup()}})).await?;
    expect_rows(world, &waiting, "1,2").await?;
    expect_condition(world, &waiting, Kind::Restored, "True", "the target was reached").await?;
    waiting.delete(world).await?;

    break_archiving(world, &original).await?;
    sql(world, &original, "INSERT INTO kept VALUES (3)").await?;
    let target = json!({"target": {"time": leader_time(world, &original).await?}});
    let short = begin_restore(world, &original, "short", store::s3(), &target).await?;
    expect_condition(world, &short, Kind::Ready, "False", "pg has not archived its WAL").await?;
    original.delete_and_wait(world).await?;
    expect_rows(world, &short, "1,2").await?;
    expect_condition(world, &short, Kind::Restored, "Unknown", "before bootstrap.restore.target.time")
        .await?;
    let warnings = ListParams::default().fields("type=Warning,reason=EndsBeforeTarget");
    let events = world.api::<Event>(namespace);
    wait::until("an Event warns", HEAL_TIMEOUT, async || {
        wait::when(!events.list(&warnings).await?.items.is_empty(), || "none".to_owned())
    })
    .await?;
    world.remove_namespace(namespace).await
}

async fn break_archiving(world: &E2eWorld, cluster: &Cluster) -> Result<()> {
    let mut repository = store::s3();
    repository["s3"]["credentialsSecret"] = json!(WRONG_KEYS);
    cluster.patch(world, &json!({"spec": {"backup": {"repositories": [repository]}}})).await?;
    expect_condition(world, cluster, Kind::BackupHealthy, "False", "credentialsSecret").await
}
