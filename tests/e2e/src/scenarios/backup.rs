//! The scenario `backup-failover`, and the steps that all backup scenarios share.

mod alerts;
mod broken_archive;
mod clones;
mod collations;
mod continuity;
pub(crate) mod distant;
pub(super) mod drill;
mod fit;
mod gap;
pub(crate) mod generated_key;
mod go_back;
mod growth;
mod history;
mod import;
pub(super) mod in_place;
pub(super) mod locked;
mod major_upgrade;
mod manual;
mod mistakes;
mod one_manifest;
mod outage;
mod plugin;
mod present;
mod production;
mod restored_rows;
mod schedules;
mod segment_switch;
mod several_stores;
pub(crate) mod sites;
mod slow_disk;
mod slow_store;
pub(crate) mod speed;
pub(crate) mod store;
mod targets;
mod tutorial;
mod volume;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::backups::StoredBackup;
use api::health::Kind;
use api::{BackupStatus, PostgresBackup, PostgresCluster};
use kube::api::PostParams;
use serde_json::{Value, json};

use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT, merge};
use crate::steps::{expect_condition, leader_time, sql};
use crate::wait;
use crate::world::E2eWorld;
pub(crate) use alerts::fire_alerts;
pub(crate) use broken_archive::restore_after_archive_broke;
pub(crate) use clones::{damage_only_copy, spare_leader};
pub(crate) use collations::change_sort_order;
pub(crate) use continuity::continue_archive;
pub(crate) use distant::restore_up_to_a_hole;
pub(crate) use drill::drills;
pub(crate) use fit::correct_manifest;
pub(crate) use gap::close_gap;
pub(crate) use go_back::go_back_in_time;
pub(crate) use growth::restore_into_growing_volume;
pub(crate) use history::failovers;
pub(crate) use import::import_and_recover;
pub(crate) use major_upgrade::go_on_after_upgrade;
pub(crate) use manual::follow_manual;
pub(crate) use mistakes::correct_mistakes;
pub(crate) use one_manifest::lose_namespaces;
pub(crate) use outage::outage;
pub(crate) use plugin::use_plugin;
pub(crate) use present::restore_present_and_dropped;
pub(crate) use production::go_to_production;
pub(crate) use schedules::scheduled;
pub(crate) use segment_switch::kill_leaders;
pub(crate) use several_stores::use_three_stores;
pub(crate) use slow_disk::back_up_slow_disk;
pub(crate) use slow_store::{drill_slowly, restore_through_outages};
use store::backup;
pub(crate) use targets::restore_targets;
pub(crate) use tutorial::follow_tutorial;
pub(crate) use volume::use_volume;

/// Timeout for a backup of an empty database. It does not include the time to start the pods.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for a restore, which may have to wait until all WAL before its target is archived.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(300);

/// Backs up a cluster, causes a failover, and restores the data into a second cluster.
///
/// This scenario fails if:
/// - a standby removes WAL segments before the leader has archived them,
/// - the restored cluster archives into the directory of the original cluster, or
/// - a pod cannot run pgBackRest.
pub(crate) async fn restored(world: &E2eWorld) -> Result<()> {
    let original = start_cluster(world, "backup", 3).await?;
    let namespace = original.namespace.clone();
    let status = wait_for_backup(world, &original).await?;
    sql(world, &original, "CREATE TABLE kept AS SELECT 1 AS a").await?;

    let leader = original.leader(world).await?;
    original.delete_pod(world, &leader, None).await?;
    original.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    sql(world, &original, "INSERT INTO kept VALUES (2)").await?;
    let last = archive_all(world, &original).await?;
    world.say(format!("archived to {last} after a failover"));

    let restore = json!({"repository": "main", "clusterUid": status.cluster_uid});
    let change = json!({"metadata": {"name": "copy"}, "spec": {"backup": backup(), "bootstrap": {"restore": restore}}});
    let copy = Cluster::minimal(world, &namespace, &change).await?;
    copy.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    ensure_rows(world, &copy, "1,2").await?;
    let own = wait_for_backup(world, &copy).await?;
    ensure!(own.cluster_uid != status.cluster_uid, "both clusters archive into {}", own.cluster_uid);
    world.say(format!("restored after {:.1} s", copy.applied.elapsed().as_secs_f64()));
    world.remove_namespace(&namespace).await
}

/// Waits until all WAL written so far is archived, and returns the name of the last segment.
pub(crate) async fn archive_all(world: &E2eWorld, cluster: &Cluster) -> Result<String> {
    // Write a WAL record first, because `pg_switch_wal()` does nothing if the current segment is empty.
    sql(world, cluster, "SELECT pg_logical_emit_message(true, 'e2e', 'switch')").await?;
    let last = sql(world, cluster, "SELECT pg_walfile_name(pg_switch_wal())").await?;
    let archived = format!("SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name = '{last}.done'");
    wait::until("the last segment is archived", BACKUP_TIMEOUT, async || {
        let found = sql(world, cluster, &archived).await?;
        wait::when(found == "1", || format!("{last} is not"))
    })
    .await?;
    Ok(last)
}

/// In a new namespace, starts an S3 store and a cluster that backs up to it. Returns after the first backup.
async fn start_cluster(world: &E2eWorld, topic: &str, instances: usize) -> Result<Cluster> {
    let namespace = world.namespace(topic).await?;
    store::start(world, &namespace).await?;
    let durability = (instances == 2).then(|| json!({"whenShort": "block"}));
    let change = json!({"spec": {"instances": instances, "durability": durability, "backup": backup()}});
    let cluster = Cluster::minimal(world, &namespace, &change).await?;
    cluster.wait_until_whole(world, instances, FORM_TIMEOUT).await?;
    wait_for_backup(world, &cluster).await?;
    Ok(cluster)
}

/// Restores the backups of `original` into a new cluster of one member, and waits until it is ready.
async fn restore(world: &E2eWorld, original: &Cluster, name: &str, target: Value) -> Result<Cluster> {
    let copy = begin_restore(world, original, name, store::s3(), &json!({"target": target})).await?;
    copy.wait_until_whole(world, 1, RESTORE_TIMEOUT).await?;
    world.say(format!("{name} restored after {:.1} s", copy.applied.elapsed().as_secs_f64()));
    Ok(copy)
}

/// Starts restoring `original` into a new cluster, and does not wait. Adds `options` to `bootstrap.restore`.
async fn begin_restore(
    world: &E2eWorld,
    original: &Cluster,
    name: &str,
    mut repository: Value,
    options: &Value,
) -> Result<Cluster> {
    let clusters = world.api::<PostgresCluster>(&original.namespace);
    let status = clusters.get(&original.name).await?.status.and_then(|status| status.leader.backup);
    let uid = status.context("the original has no backup")?.cluster_uid;
    let mut restore = json!({"repository": repository["name"], "clusterUid": uid});
    merge(&mut restore, options);
    repository["readOnly"] = json!(true);
    let change = json!({"metadata": {"name": name}, "spec": {
        "instances": 1, "backup": {"repositories": [repository]}, "bootstrap": {"restore": restore},
    }});
    Cluster::minimal(world, &original.namespace, &change).await
}

/// Starts restoring a cluster that `bootstrap.restore.cluster` names. Adds `change` to the new cluster's spec.
pub(crate) async fn begin_copy(
    world: &E2eWorld,
    original: &Cluster,
    name: &str,
    change: &Value,
) -> Result<Cluster> {
    let mut spec = json!({"instances": 1, "bootstrap": {"restore": {"cluster": original.name}}});
    merge(&mut spec, change);
    Cluster::minimal(world, &original.namespace, &json!({"metadata": {"name": name}, "spec": spec})).await
}

/// Waits until the restored cluster is ready, and checks that its table `kept` holds the `expected` values.
pub(super) async fn expect_rows(world: &E2eWorld, copy: &Cluster, expected: &str) -> Result<()> {
    copy.wait_until_whole(world, 1, RESTORE_TIMEOUT).await?;
    ensure_rows(world, copy, expected).await
}

pub(super) async fn ensure_rows(world: &E2eWorld, copy: &Cluster, expected: &str) -> Result<()> {
    let rows = sql(world, copy, "SELECT string_agg(a::text, ',' ORDER BY a) FROM kept").await?;
    ensure!(rows == expected, "{} has the rows {rows:?} instead of {expected}", copy.name);
    Ok(())
}

pub(super) async fn request_backup(world: &E2eWorld, cluster: &Cluster, name: &str) -> Result<StoredBackup> {
    let objects = world.api::<PostgresBackup>(&cluster.namespace);
    let spec = serde_json::from_value(json!({"cluster": {"name": cluster.name}, "type": "full"}))?;
    objects.create(&PostParams::default(), &PostgresBackup::new(name, spec)).await?;
    wait::until("the backup that was asked for is complete", BACKUP_TIMEOUT, async || {
        let status = objects.get(name).await?.status.unwrap_or_default();
        Ok(status.backup.clone().ok_or_else(|| format!("{status:?}")))
    })
    .await
}

/// Waits until the condition `BackupHealthy` is true, which implies that a backup is complete.
pub(crate) async fn wait_for_backup(world: &E2eWorld, cluster: &Cluster) -> Result<BackupStatus> {
    let clusters = world.api::<PostgresCluster>(&cluster.namespace);
    wait::until(&format!("{} is backed up", cluster.name), BACKUP_TIMEOUT, async || {
        let status = clusters.get(&cluster.name).await?.status.unwrap_or_default();
        let condition = status.operator.conditions.iter().find(|it| it.type_ == Kind::BackupHealthy);
        let healthy = condition.is_some_and(|it| it.status == "True");
        Ok(status.leader.backup.clone().filter(|_| healthy).ok_or_else(|| format!("{condition:?}")))
    })
    .await
}
