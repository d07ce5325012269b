//! Restores with a manifest that does not fit the backup, and corrects it by editing.

use anyhow::{Result, ensure};
use api::health::Kind;
use api::names;
use serde_json::json;

use super::{RESTORE_TIMEOUT, backup, expect_condition, store, wait_for_backup};
use crate::cluster::{Cluster, FORM_TIMEOUT};
use crate::steps::connect_verified;
use crate::world::E2eWorld;

/// Fails if the cluster becomes ready with a Secret that names a database which does not exist.
pub(crate) async fn correct_manifest(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("restore-fit").await?;
    store::start(world, &namespace).await?;
    let init = json!({"database": "shop"});
    let spec = json!({"instances": 1, "version": 17, "backup": backup(), "bootstrap": {"init": init}});
    let original = Cluster::minimal(world, &namespace, &json!({"spec": spec})).await?;
    original.wait_until_whole(world, 1, FORM_TIMEOUT).await?;
    wait_for_backup(world, &original).await?;

    let mut repository = store::s3();
    repository["readOnly"] = json!(true);
    let change = json!({"metadata": {"name": "copy"}, "spec": {
        "instances": 1, "version": 18, "backup": {"repositories": [repository]},
        "bootstrap": {"restore": {"repository": "main"}},
    }});
    let copy = Cluster::minimal(world, &namespace, &change).await?;
    expect_condition(world, &copy, Kind::Ready, "False", "set spec.version to 17").await?;
    copy.patch(world, &json!({"spec": {"version": 17}})).await?;
    expect_condition(world, &copy, Kind::Ready, "False", "it has shop (owner app)").await?;
    copy.patch(world, &json!({"spec": {"bootstrap": {"init": init}}})).await?;
    copy.wait_until_whole(world, 1, RESTORE_TIMEOUT).await?;
    let options = format!("dbname=shop host={}", copy.member_host(&names::pod(&copy.name, 0)));
    ensure!(!connect_verified(world, &copy, &options).await?, "the restored cluster is in recovery");
    world.remove_namespace(&namespace).await
}
