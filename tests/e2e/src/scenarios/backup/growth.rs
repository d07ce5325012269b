//! Restores a database that has outgrown the size in its manifest.

use anyhow::{Result, ensure};
use api::health::Kind;
use serde_json::json;

use super::{RESTORE_TIMEOUT, backup, expect_condition, store, wait_for_backup};
use crate::cluster::{Cluster, FORM_TIMEOUT};
use crate::scenarios::growth::{ADD_ROWS, storage};
use crate::steps::sql;
use crate::world::E2eWorld;

const COUNT: &str = "SELECT count(*) FROM ballast";

pub(crate) async fn restore_into_growing_volume(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("restore-growth").await?;
    store::start(world, &namespace).await?;
    let original = Cluster::minimal(world, &namespace, &json!({"spec": {"instances": 1}})).await?;
    original.wait_until_whole(world, 1, FORM_TIMEOUT).await?;
    sql(world, &original, "CREATE TABLE ballast (text text)").await?;
    sql(world, &original, &[ADD_ROWS; 70].join(";")).await?;
    original.patch(world, &json!({"spec": {"backup": backup()}})).await?;
    wait_for_backup(world, &original).await?;

    let restore = json!({"restore": {"cluster": original.name}});
    let spec = json!({"instances": 1, "storage": storage("600Mi"), "bootstrap": restore});
    let copy =
        Cluster::minimal(world, &namespace, &json!({"metadata": {"name": "copy"}, "spec": spec})).await?;
    expect_condition(world, &copy, Kind::StorageLow, "True", "600Mi, which may not grow further").await?;
    copy.patch(world, &json!({"spec": {"storage": storage("2Gi")}})).await?;
    copy.wait_until_whole(world, 1, RESTORE_TIMEOUT).await?;
    ensure!(sql(world, &copy, COUNT).await? == sql(world, &original, COUNT).await?, "rows are missing");
    world.remove_namespace(&namespace).await
}
