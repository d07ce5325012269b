//! Makes the backup store unreachable, writes heavily, and deletes the leader's volume during the outage.
//!
//! The test fails if standbys remove unarchived WAL, or if the new leader archives only its own WAL.

use anyhow::{Context, Result, ensure};
use api::health::Kind;
use api::names;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::DeleteParams;
use serde_json::{Value, json};

use super::{archive_all, backup, expect_condition, restore, sql, store, wait_for_backup};
use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::world::E2eWorld;

/// Together, the INSERT statements write about 200 MB.
const STATEMENTS: usize = 20;
const ROWS: usize = 10_000;
const SUM: &str = "SELECT count(*), sum(hashtext(text)::bigint) FROM large";

/// Checks that all writes made during the outage reach the archive once the store is back.
pub(crate) async fn outage(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("backup-outage").await?;
    store::start(world, &namespace).await?;
    // Unarchived WAL may fill at most a fifth of the volume. With 2 GiB, the 200 MB of this test fit.
    let change = json!({"spec": {"backup": backup(), "storage": {"size": "2Gi"}}});
    let original = Cluster::minimal(world, &namespace, &change).await?;
    original.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let first = wait_for_backup(world, &original).await?.repositories.remove(0).last_backup;

    store::set_reachable(world, &namespace, false).await?;
    sql(world, &original, "CREATE TABLE large (n int, text text)").await?;
    for first in (1..).step_by(ROWS).take(STATEMENTS) {
        let rows = format!("generate_series({first}, {}) AS n", first + ROWS - 1);
        let insert = format!("INSERT INTO large SELECT n, repeat(md5(n::text), 30) FROM {rows}");
        sql(world, &original, &insert).await?;
    }
    expect_condition(world, &original, Kind::BackupHealthy, "False", "check endpoint").await?;

    let leader = original.leader(world).await?;
    let claims = world.api::<PersistentVolumeClaim>(&namespace);
    claims.delete(&names::data_claim(&leader), &DeleteParams::default()).await.context("delete the claim")?;
    original.delete_pod(world, &leader, Some(0)).await?;
    let seen = original.wait_until_whole(world, 3, HEAL_TIMEOUT * 2).await?;
    ensure!(seen.leader() != Some(&leader), "the member without its volume leads");

    store::set_reachable(world, &namespace, true).await?;
    archive_all(world, &original).await?;
    let last = wait_for_backup(world, &original).await?.repositories.remove(0).last_backup;
    ensure!(last == first, "the archive had a gap, which another backup closed: {last:?}");
    let copy = restore(world, &original, "copy", Value::Null).await?;
    let (kept, restored) = (sql(world, &original, SUM).await?, sql(world, &copy, SUM).await?);
    ensure!(kept == restored, "the original has {kept:?}, the restored cluster {restored:?}");
    world.say(format!("all rows of an outage are there: {}", kept.trim()));
    world.remove_namespace(&namespace).await
}
