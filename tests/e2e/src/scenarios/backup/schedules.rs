//! Tests scheduled backups, on-demand backups and the expiry of old backups, by listing PostgresBackups.

use std::time::Duration;

use anyhow::{Result, ensure};
use api::PostgresBackup;
use kube::ResourceExt as _;
use kube::api::ListParams;
use serde_json::json;

use super::{backup, store, wait_for_backup};
use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::wait;
use crate::world::E2eWorld;

/// Time limit for a scheduled backup: up to a minute until it starts, plus the time that it takes.
const SCHEDULE_TIMEOUT: Duration = Duration::from_secs(150);

/// This scenario fails if:
/// - no scheduled backup appears, or a new leader does not take a requested backup,
/// - an expired full backup, or one of its incremental backups, is still listed, or
/// - a PostgresBackup blocks the deletion of its namespace.
pub(crate) async fn scheduled(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("schedules").await?;
    store::start(world, &namespace).await?;
    let mut spec = backup();
    spec["schedules"] = json!([{"name": "often", "cron": "* * * * *", "type": "incremental"}]);
    spec["repositories"][0]["retention"] = json!({"full": 1});
    let cluster = Cluster::minimal(world, &namespace, &json!({"spec": {"backup": spec}})).await?;
    cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let first = wait_for_backup(world, &cluster).await?.repositories.remove(0).last_backup;
    let first = first.map_or_default(|backup| backup.name);
    let objects = world.api::<PostgresBackup>(&namespace);
    let names = async || {
        let all = objects.list(&ListParams::default()).await?.items;
        let backups = all.into_iter().filter_map(|object| object.status?.backup);
        anyhow::Ok(backups.map(|it| it.name).collect::<Vec<_>>())
    };
    wait::until("a scheduled backup is shown", SCHEDULE_TIMEOUT, async || {
        let shown = names().await?;
        wait::when(shown.len() > 1 && shown.contains(&first), || format!("{shown:?}"))
    })
    .await?;

    // A new leader must take the full backup requested below, which makes the first full backup expire.
    if let Some(leader) = cluster.snapshot(world).await?.leader() {
        cluster.delete_pod(world, leader, None).await?;
    }
    super::request_backup(world, &cluster, "now").await?;
    cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    wait::until("older backups are removed", SCHEDULE_TIMEOUT, async || {
        let shown = names().await?;
        wait::when(!shown.iter().any(|name| name.starts_with(&first)), || format!("{shown:?}"))
    })
    .await?;
    let left = objects.list(&ListParams::default()).await?.items;
    ensure!(left.iter().all(|object| object.finalizers().is_empty()), "a PostgresBackup has a finalizer");
    world.say(format!("{} backups are left of those that were made every minute", left.len()));
    world.remove_namespace(&namespace).await
}
