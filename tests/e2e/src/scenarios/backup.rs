//! A cluster is backed up to an S3 server, and another one is made from that.

mod clones;
mod continuity;
mod drill;
mod gap;
mod history;
mod manual;
mod mistakes;
mod outage;
mod restored_rows;
mod schedules;
mod several_stores;
pub(crate) mod speed;
mod store;
mod targets;
mod volume;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::backups::StoredBackup;
use api::conditions::types;
use api::{BackupStatus, PostgresBackup, PostgresCluster};
use kube::api::PostParams;
use serde_json::{Value, json};

use crate::cluster::{Cluster, FORM, HEAL, merge};
use crate::steps::{expect_condition, sql};
use crate::wait;
use crate::world::World;
pub(crate) use clones::spare_leader;
pub(crate) use continuity::continue_archive;
pub(crate) use drill::drills;
pub(crate) use gap::close_gap;
pub(crate) use history::failovers;
pub(crate) use manual::follow_manual;
pub(crate) use mistakes::correct_mistakes;
pub(crate) use outage::outage;
pub(crate) use schedules::scheduled;
pub(crate) use several_stores::use_three_stores;
use store::backup;
pub(crate) use targets::restore_targets;
pub(crate) use volume::use_volume;

/// For a backup of an empty database, after the pods are there.
const BACKUP: Duration = Duration::from_secs(120);
/// For a restore, which may have to wait until everything before its target is archived.
const RESTORE: Duration = Duration::from_secs(300);

/// Turned red by: a standby that lets go of segments before the leader has archived them, an archive of the restored cluster in the
/// place of the original's, a pod that cannot run pgBackRest.
pub(crate) async fn restored(world: &World) -> Result<()> {
    let original = start_cluster(world, "backup", 3).await?;
    let namespace = original.namespace.clone();
    let status = backed_up(world, &original).await?;
    sql(world, &original, "CREATE TABLE kept AS SELECT 1 AS a").await?;

    let leader = original.look(world).await?.leader().context("nobody leads")?.to_owned();
    original.delete_pod(world, &leader, None).await?;
    original.whole(world, 3, HEAL).await?;
    sql(world, &original, "INSERT INTO kept VALUES (2)").await?;
    let last = archive_all(world, &original).await?;
    world.say(format!("archived to {last} after a failover"));

    let restore = json!({"repository": "main", "clusterUid": status.cluster_uid});
    let change = json!({"metadata": {"name": "copy"}, "spec": {"backup": backup(), "bootstrap": {"restore": restore}}});
    let copy = Cluster::from_example(world, &namespace, "minimal.yaml", &change).await?;
    copy.whole(world, 3, FORM).await?;
    let rows = sql(world, &copy, "SELECT string_agg(a::text, ',' ORDER BY a) FROM kept").await?;
    ensure!(rows.trim() == "1,2", "the restored cluster has the rows {rows:?}");
    let own = backed_up(world, &copy).await?;
    ensure!(own.cluster_uid != status.cluster_uid, "both clusters archive into {}", own.cluster_uid);
    world.say(format!("restored after {:.1} s", copy.applied.elapsed().as_secs_f64()));
    world.remove_namespace(&namespace).await
}

/// Waits until everything that was written is archived. Returns the last file.
async fn archive_all(world: &World, cluster: &Cluster) -> Result<String> {
    // Without a record in the present segment, PostgreSQL would not switch.
    sql(world, cluster, "SELECT pg_logical_emit_message(true, 'e2e', 'switch')").await?;
    let last = sql(world, cluster, "SELECT pg_walfile_name(pg_switch_wal())").await?.trim().to_owned();
    let archived = format!("SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name = '{last}.done'");
    wait::until("the last segment is archived", BACKUP, async || {
        let found = sql(world, cluster, &archived).await?;
        wait::when(found.trim() == "1", || format!("{last} is not"))
    })
    .await?;
    Ok(last)
}

/// Starts a store, and a cluster that backs up to it, in a new namespace. Returns after the first backup.
async fn start_cluster(world: &World, topic: &str, instances: usize) -> Result<Cluster> {
    let namespace = world.namespace(topic).await?;
    store::start(world, &namespace).await?;
    let change = json!({"spec": {"instances": instances, "backup": backup()}});
    let cluster = Cluster::from_example(world, &namespace, "minimal.yaml", &change).await?;
    cluster.whole(world, instances, FORM).await?;
    backed_up(world, &cluster).await?;
    Ok(cluster)
}

/// Makes a cluster of one member from the backups of another.
async fn restore(world: &World, original: &Cluster, name: &str, target: Value) -> Result<Cluster> {
    let copy = begin_restore(world, original, name, store::s3(), &json!({"target": target})).await?;
    copy.whole(world, 1, RESTORE).await?;
    world.say(format!("{name} restored after {:.1} s", copy.applied.elapsed().as_secs_f64()));
    Ok(copy)
}

/// Applies the manifest of such a cluster. `options` are merged into its `bootstrap.restore`.
async fn begin_restore(
    world: &World,
    original: &Cluster,
    name: &str,
    mut repository: Value,
    options: &Value,
) -> Result<Cluster> {
    let clusters = world.api::<PostgresCluster>(&original.namespace);
    let status = clusters.get(&original.name).await?.status.and_then(|status| status.backup);
    let uid = status.context("the original has no backup")?.cluster_uid;
    let mut restore = json!({"repository": repository["name"], "clusterUid": uid});
    merge(&mut restore, options);
    repository["readOnly"] = json!(true);
    let change = json!({"metadata": {"name": name}, "spec": {
        "instances": 1, "backup": {"repositories": [repository]}, "bootstrap": {"restore": restore},
    }});
    Cluster::from_example(world, &original.namespace, "minimal.yaml", &change).await
}

/// Waits until a restored cluster is ready, and compares the values in its table `kept`.
async fn expect_rows(world: &World, copy: &Cluster, expected: &str) -> Result<()> {
    copy.whole(world, 1, RESTORE).await?;
    let rows = sql(world, copy, "SELECT string_agg(a::text, ',' ORDER BY a) FROM kept").await?;
    ensure!(rows.trim() == expected, "{} has the rows {rows:?} instead of {expected}", copy.name);
    Ok(())
}

/// Creates a PostgresBackup, and waits until it is complete.
async fn request_backup(world: &World, cluster: &Cluster, name: &str) -> Result<StoredBackup> {
    let objects = world.api::<PostgresBackup>(&cluster.namespace);
    let spec = serde_json::from_value(json!({"cluster": {"name": cluster.name}, "type": "full"}))?;
    objects.create(&PostParams::default(), &PostgresBackup::new(name, spec)).await?;
    let (backup, _) = wait::until("the backup that was asked for is complete", BACKUP, async || {
        let status = objects.get(name).await?.status.unwrap_or_default();
        Ok(status.backup.clone().ok_or_else(|| format!("{status:?}")))
    })
    .await?;
    Ok(backup)
}

/// Waits until the first backup is complete.
async fn backed_up(world: &World, cluster: &Cluster) -> Result<BackupStatus> {
    let clusters = world.api::<PostgresCluster>(&cluster.namespace);
    let (status, _) = wait::until(&format!("{} is backed up", cluster.name), BACKUP, async || {
        let status = clusters.get(&cluster.name).await?.status.unwrap_or_default();
        let condition = status.conditions.iter().find(|it| it.type_ == types::BACKUP_HEALTHY);
        let healthy = condition.is_some_and(|it| it.status == "True");
        Ok(status.backup.clone().filter(|_| healthy).ok_or_else(|| format!("{condition:?}")))
    })
    .await?;
    Ok(status)
}
