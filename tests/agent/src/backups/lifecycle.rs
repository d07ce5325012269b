//! Tests a repository from which files disappear, by the retention or under a lifecycle rule of the bucket.

use std::fs;
use std::time::SystemTime;

use anyhow::{Context as _, anyhow, ensure};
use api::names;
use serde_json::{Value, json};

use super::fixture::{BackedUpCluster, PREFIX};
use crate::objects::CLUSTER;

/// A rule that removes files by age must not remove a file that a younger backup needs.
pub(super) async fn history_is_renewed(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    cluster.start(2).await?;
    cluster.switch_over("pg-0", "pg-1").await?;
    cluster.archive_all("pg-1").await?;
    let find = |name| cluster.store.find(PREFIX, name).map_err(|lacks| anyhow!(lacks));
    let before = SystemTime::now();
    cluster.request_backup("second", "incremental");
    cluster.wait_for_backups(2).await?;
    for name in ["00000002.history", "archive.info", "backup.info", "cluster.json"] {
        ensure!(fs::metadata(find(name)?)?.modified()? > before, "the backup has not renewed {name}");
    }
    fs::remove_file(find("00000002.history")?)?;
    // The directory was begun under another name.
    fs::write(
        find("cluster.json")?,
        json!({"format": 1, "namespace": "shop", "cluster": "old"}).to_string(),
    )?;
    cluster.request_backup("third", "incremental");
    cluster.wait_for_backups(3).await?;
    let name: Value = serde_json::from_slice(&fs::read(find("cluster.json")?)?)?;
    ensure!(name["cluster"] == "pg" && name["formerOwners"] == json!(["shop/old"]), "{name}");
    find("00000002.history").map(drop)
}

pub(super) async fn info_files_are_lost(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    cluster.start(1).await?;
    let directory = cluster.store.path(PREFIX);

    // Backups that exist are never removed, because the file may come back from the bucket's versions.
    let info =
        ["archive.info", "archive.info.copy"].map(|name| directory.join("archive/postgres").join(name));
    let content = fs::read(&info[0])?;
    info.iter().try_for_each(fs::remove_file)?;
    let files = cluster.store.files(PREFIX);
    cluster.switch_wal("pg-0").await?;
    let problem = cluster.wait_for_problem("prefix").await?;
    ensure!(problem.contains("archive.info"), "{problem}");
    ensure!(cluster.store.files(PREFIX) == files, "the directory was changed");
    fs::write(&info[0], content)?;
    let first = cluster.wait_for_backups(1).await?.last_backup;

    // A rule that removes the info files has also removed every backup, because each backup renews them.
    fs::remove_dir_all(directory.join("backup"))?;
    info.iter().try_for_each(fs::remove_file)?;
    cluster.switch_wal("pg-0").await?;
    cluster.wait_for_report("a new backup", |it| it.last_backup.is_some() && it.last_backup != first).await?;
    cluster.wait_for_backups(1).await.map(drop)
}

pub(super) async fn lost_full_backup_is_replaced(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    cluster.start(1).await?;
    let full = cluster.wait_for_backups(1).await?.last_backup.context("there is no backup")?.name;
    cluster.request_backup("second", "incremental");
    cluster.wait_for_backups(2).await?;
    cluster.kill_all();
    // The operator withdraws a request that is completed.
    cluster.set_backup_requests(&json!([]));
    fs::remove_dir_all(cluster.store.path(PREFIX).join("backup/postgres").join(&full))?;
    cluster.member("pg-0").start();
    let new = cluster.wait_for_backups(1).await?.last_backup.context("there is no backup")?.name;
    ensure!(!new.starts_with(&full), "{new} needs the lost backup");

    // A store that loses every backup must not make them run back to back.
    fs::remove_dir_all(cluster.store.path(PREFIX).join("backup/postgres").join(&new))?;
    cluster.change_settings(&json!({"backup": {"processes": 1}}));
    cluster.wait_for_problem("has just replaced a lost one").await?;
    cluster.request_backup("third", "full");
    cluster
        .wait_for_report("the requested backup", |it| {
            it.last_backup.as_ref().is_some_and(|last| last.name != new)
        })
        .await?;
    cluster.wait_for_backups(1).await.map(drop)
}

/// The operator asks for this while another cluster is restored from an old backup.
pub(super) async fn retention_is_suspended(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    let keep_until = |time: &str| {
        let mut map = cluster.api.get("configmaps", &names::settings(CLUSTER)).unwrap();
        map["data"][names::KEEP_BACKUPS_KEY] = time.into();
        cluster.api.put("configmaps", map);
    };
    cluster.start(1).await?;
    keep_until("2099-01-01T00:00:00Z");
    let mut repository = cluster.store.repository(PREFIX);
    repository["retention"] = json!({"full": 1});
    cluster.change_settings(&json!({"backup": {"repositories": [repository]}}));
    cluster.request_backup("second", "full");
    cluster.wait_for_backups(2).await?;
    // The expiry precedes each backup, so it has had its turn when this one is listed.
    cluster.request_backup("third", "incremental");
    cluster.wait_for_backups(3).await?;

    keep_until("2020-01-01T00:00:00Z");
    // A change of the requests makes the leader look at the repository at once.
    cluster.set_backup_requests(&json!([]));
    cluster.wait_for_backups(2).await.map(drop)
}
