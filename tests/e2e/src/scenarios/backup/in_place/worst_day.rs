//! Restores in place of a cluster whose pods could not come back, that is down, and that is stopped.

use anyhow::{Context as _, Result, bail, ensure};
use api::health::Kind;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Secret, ServiceAccount};
use kube::ResourceExt as _;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use super::super::{archive_all, backup, ensure_rows, store, wait_for_backup};
use super::{age_check_of_archive, wait_for_window};
use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::faults::exec;
use crate::plugin::PluginUser;
use crate::steps::{delete_if_present, expect_condition, leader_time, set_secret, sql};
use crate::world::E2eWorld;

/// Fails if a cluster is stopped that could not start again, if the last leader's volume is not enough to take a restore
/// back, if a cluster without a primary cannot go back, or if an earlier directory or a cloud identity gets lost.
pub(crate) async fn go_back_twice(world: &E2eWorld) -> Result<()> {
    let namespace = &world.namespace("in-place-worst-day").await?;
    store::start(world, namespace).await?;
    set_secret(world, namespace, "needed", &json!({"TOKEN": "none"})).await?;
    let pod = json!({"containers": [{"name": "postgres", "envFrom": [{"secretRef": {"name": "needed"}}]}]});
    let spec = json!({"instances": 2, "durability": {"whenShort": "block"}, "backup": backup(), "podTemplate": {"spec": pod}});
    let cluster = &Cluster::minimal(world, namespace, &json!({"spec": spec})).await?;
    cluster.wait_until_whole(world, 2, FORM_TIMEOUT).await?;
    wait_for_window(world, cluster).await?;
    let user = &PluginUser::new(world, namespace, "edit").await?;
    let accounts = world.api::<ServiceAccount>(namespace);
    let identity = Patch::Merge(json!({"metadata": {"annotations": {"cloud.test/role": "backups"}}}));
    accounts.patch("pg-member", &PatchParams::default(), &identity).await?;
    sql(world, cluster, "CREATE TABLE kept (a int)").await?;
    let mut moments = Vec::new();
    for row in 1..=4 {
        sql(world, cluster, &format!("INSERT INTO kept VALUES ({row})")).await?;
        moments.push(leader_time(world, cluster).await?);
    }
    let [first, second, third, _] = &moments[..] else { bail!("{moments:?}") };
    let restore_to = |moment: &str, flags: &str| format!("restore pg --in-place --yes --to {moment}{flags}");

    let pods = world.api::<Pod>(namespace);
    let running = pods.get("pg-0").await?.uid();
    delete_if_present(&world.api::<Secret>(namespace), "needed").await?;
    world.say(
        user.expect_words(1, &restore_to(second, " --no-rehearsal"), "the Secret needed is missing").await?,
    );
    ensure!(pods.get("pg-0").await?.uid() == running, "the cluster was stopped");
    set_secret(world, namespace, "needed", &json!({"TOKEN": "none"})).await?;
    Box::pin(put_back_on_one_volume(world, cluster, user, &restore_to(second, " --no-rehearsal"))).await?;

    cluster.patch(world, &json!({"spec": {"instances": 1}})).await?;
    cluster.wait_until_whole(world, 1, HEAL_TIMEOUT).await?;
    let directory = wait_for_backup(world, cluster).await?.cluster_uid;
    archive_all(world, cluster).await?;
    let mistake = r#"rm "$PGDATA"/pg_wal/0000*; kill -9 "$(head -1 "$PGDATA/postmaster.pid")""#;
    exec(world, namespace, "pg-0", &["sh", "-c", mistake]).await?;
    expect_condition(world, cluster, Kind::Ready, "False", "").await?;
    world.say(user.expect_words(1, &restore_to(second, ""), "--allow-data-loss").await?);
    world.say(user.expect_words(0, &restore_to(second, " --allow-data-loss"), "was not saved").await?);
    ensure_rows(world, cluster, "1,2").await?;

    user.expect(0, &["stop", "pg"]).await?;
    world
        .say(user.expect_words(0, &restore_to(first, " --allow-data-loss"), "the target was reached").await?);
    ensure_rows(world, cluster, "1").await?;
    ensure!(accounts.get("pg-member").await?.annotations().contains_key("cloud.test/role"));
    let listed = user.expect_words(0, "backups pg", &format!("earlier directory {directory}")).await?;
    ensure!(!listed.contains("Expired"), "{listed}");
    user.expect_words(0, &format!("restore pg --as copy --to {third}"), "the target was reached").await?;
    let rows = user.sql(&["copy"], "SELECT count(*) FROM kept").await?;
    ensure!(rows.lines().next().context("no answer")? == "3", "the copy has these rows: {rows}");
    world.remove_namespace(namespace).await
}

/// The restore is interrupted for a day, when the standby's volume is already gone.
async fn put_back_on_one_volume(
    world: &E2eWorld,
    cluster: &Cluster,
    user: &PluginUser,
    command: &str,
) -> Result<()> {
    let mut deleting = user.start(&command.split(' ').collect::<Vec<_>>())?;
    deleting.wait_for("deleting the PostgresCluster").await?;
    deleting.interrupt().await?;
    delete_if_present(&world.api::<PersistentVolumeClaim>(&cluster.namespace), "pgdata-pg-1").await?;
    age_check_of_archive(world, &cluster.namespace).await?;
    world.say(user.expect_words(1, command, "The last primary's volume was kept").await?);
    cluster.wait_until_whole(world, 2, HEAL_TIMEOUT).await?;
    ensure_rows(world, cluster, "1,2,3,4").await
}
