//! Backups by schedule and on demand, and the removal of old ones, as `kubectl get pgbackup` shows them.

use std::time::Duration;

use anyhow::{Result, ensure};
use api::PostgresBackup;
use kube::ResourceExt as _;
use kube::api::ListParams;
use serde_json::json;

use super::{backed_up, backup, store};
use crate::cluster::{Cluster, FORM, HEAL};
use crate::wait;
use crate::world::World;

/// Time limit for a scheduled backup: up to a minute until it starts, plus the time that it takes.
const MINUTE: Duration = Duration::from_secs(150);

/// Turned red by: a leader that repeats the backups of its predecessor, a full backup that is removed without its archive, an object
/// that keeps its namespace from being deleted.
pub(crate) async fn scheduled(world: &World) -> Result<()> {
    let namespace = world.namespace("schedules").await?;
    store::start(world, &namespace).await?;
    let mut spec = backup();
    spec["schedules"] = json!([{"name": "often", "cron": "* * * * *", "type": "incremental"}]);
    spec["repositories"][0]["retention"] = json!({"full": 1});
    let cluster =
        Cluster::from_example(world, &namespace, "minimal.yaml", &json!({"spec": {"backup": spec}})).await?;
    cluster.whole(world, 3, FORM).await?;
    let first = backed_up(world, &cluster)
        .await?
        .repositories
        .remove(0)
        .last_backup
        .map(|last| last.name)
        .unwrap_or_default();
    let objects = world.api::<PostgresBackup>(&namespace);
    let names = async || {
        let all = objects.list(&ListParams::default()).await?.items;
        anyhow::Ok(
            all.into_iter().filter_map(|object| object.status?.backup).map(|it| it.name).collect::<Vec<_>>(),
        )
    };
    wait::until("a scheduled backup is shown", MINUTE, async || {
        let shown = names().await?;
        wait::when(shown.len() > 1 && shown.contains(&first), || format!("{shown:?}"))
    })
    .await?;

    // Delete the leader's pod: the new leader must continue the schedule and take the backup requested below.
    if let Some(leader) = cluster.look(world).await?.leader() {
        cluster.delete_pod(world, leader, None).await?;
    }
    super::request_backup(world, &cluster, "now").await?;
    cluster.whole(world, 3, HEAL).await?;
    wait::until("older backups are removed", MINUTE, async || {
        let shown = names().await?;
        wait::when(!shown.iter().any(|name| name.starts_with(&first)), || format!("{shown:?}"))
    })
    .await?;
    let left = objects.list(&ListParams::default()).await?.items;
    ensure!(left.iter().all(|object| object.finalizers().is_empty()), "a PostgresBackup has a finalizer");
    world.say(format!("{} backups are left of those that were made every minute", left.len()));
    world.remove_namespace(&namespace).await
}
