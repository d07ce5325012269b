//! Tests restores to each kind of recovery target, and restores with mistakes in `bootstrap.restore`.
//!
//! Fails if a restore ignores its target, or if an error message does not say what can be restored.

use anyhow::{Result, ensure};
use api::health::Kind;
use serde_json::json;

use super::{
    archive_all, begin_restore, expect_condition, expect_rows, restore, sql, start_cluster, store,
    wait_for_backup,
};
use crate::world::E2eWorld;

pub(crate) async fn restore_targets(world: &E2eWorld) -> Result<()> {
    let original = start_cluster(world, "backup-targets", 1).await?;
    let value = async |statement| sql(world, &original, statement).await;
    value("CREATE TABLE kept AS SELECT 1 AS a").await?;
    let lsn = value("SELECT pg_current_wal_insert_lsn()").await?;
    let xid = value("INSERT INTO kept VALUES (2) RETURNING pg_current_xact_id()").await?;
    value("INSERT INTO kept VALUES (3)").await?;
    value("SELECT pg_create_restore_point($$before the 'upgrade'$$)").await?;
    value("INSERT INTO kept VALUES (4)").await?;
    archive_all(world, &original).await?;

    for (name, target, rows) in [
        ("lsn", json!({"lsn": lsn}), "1"),
        ("xid", json!({"xid": xid}), "1,2"),
        ("exclusive", json!({"xid": xid, "exclusive": true}), "1"),
    ] {
        let copy = restore(world, &original, name, target).await?;
        expect_rows(world, &copy, rows).await?;
        copy.delete(world).await?;
    }
    let copy = restore(world, &original, "immediate", json!({"immediate": true})).await?;
    let table = sql(world, &copy, "SELECT to_regclass('kept')").await?;
    ensure!(table.trim().is_empty(), "the restore went on after the end of the backup");
    copy.delete(world).await?;

    let uid = wait_for_backup(world, &original).await?.cluster_uid;
    for (mistake, words) in [
        (json!({"clusterUid": "typo"}), &*uid),
        (json!({"target": {"time": "2020-01-01T00:00:00Z"}}), "the earliest time that can be restored is"),
        (json!({"target": {"name": "typo"}}), "the archive ends before"),
    ] {
        let copy = begin_restore(world, &original, "corrected", store::s3(), &mistake).await?;
        expect_condition(world, &copy, Kind::Ready, "False", words).await?;
    }
    let copy = restore(world, &original, "corrected", json!({"name": "before the 'upgrade'"})).await?;
    expect_rows(world, &copy, "1,2,3").await?;
    world.remove_namespace(&original.namespace).await
}
