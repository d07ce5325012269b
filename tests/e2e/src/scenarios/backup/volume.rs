//! Tests backups on a volume: creation, expiry, and restores after the cluster is stopped or deleted.

use anyhow::Result;
use api::health::Kind;
use serde_json::json;

use super::{BACKUP_TIMEOUT, expect_condition, expect_rows, request_backup, sql, wait_for_backup};
use crate::cluster::{Cluster, FORM_TIMEOUT, merge};
use crate::wait;
use crate::world::E2eWorld;

pub(crate) async fn use_volume(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("backup-volume").await?;
    let create = async |change| Cluster::minimal(world, &namespace, &change).await;
    let repository = json!({"name": "local", "volume": {"size": "1Gi"}, "retention": {"full": 1}});
    let mut change = json!({"spec": {"instances": 1, "deletionPolicy": "Delete", "backup": {"repositories": [repository]}}});
    let original = create(change.clone()).await?;
    original.wait_until_whole(world, 1, FORM_TIMEOUT).await?;
    expect_condition(world, &original, Kind::BackupHealthy, "True", "lost with its disk").await?;
    sql(world, &original, "CREATE TABLE kept AS SELECT 1 AS a").await?;
    let second = request_backup(world, &original, "second").await?;
    wait::until("the first backup is removed", BACKUP_TIMEOUT, async || {
        let left =
            wait_for_backup(world, &original).await?.repositories.remove(0).backups.unwrap_or_default();
        wait::when(left.iter().map(|it| &it.name).eq([&second.name]), || format!("{left:?}"))
    })
    .await?;
    change["spec"]["backup"]["repositories"][0]["volume"]["prefix"] = json!("anew");
    create(change.clone()).await?;
    wait::until("another prefix has a backup of its own", BACKUP_TIMEOUT, async || {
        let last = wait_for_backup(world, &original).await?.repositories.remove(0).last_backup;
        wait::when(last.as_ref().is_some_and(|it| it.name != second.name), || format!("{last:?}"))
    })
    .await?;
    sql(world, &original, "INSERT INTO kept VALUES (2)").await?;
    // Row 2 is not archived yet. The leader must archive it when the cluster stops.
    original.patch(world, &json!({"spec": {"instances": 0}})).await?;
    expect_condition(world, &original, Kind::Ready, "False", "no member runs").await?;

    let from = |source| json!({"metadata": {"name": "copy"}, "spec": {"instances": 1, "bootstrap": {"restore": {"cluster": source}}}});
    let copy = create(from("gp")).await?;
    expect_condition(world, &copy, Kind::SpecValid, "False", "gp does not exist").await?;
    expect_rows(world, &create(from("pg")).await?, "1,2").await?;

    original.delete_and_wait(world).await?;
    change["spec"]["backup"]["repositories"][0]["encryptionSecret"] = json!("pg-backup-key");
    merge(&mut change, &json!({"spec": {"bootstrap": {"restore": {"repository": "local"}}}}));
    expect_rows(world, &create(change).await?, "1,2").await?;
    world.remove_namespace(&namespace).await
}
