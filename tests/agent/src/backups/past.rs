//! Tests archiving and restores for clusters whose past has restores, stops and abandoned timelines.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use jiff::Timestamp;
use postgres::Session;
use serde_json::{Value, json};

use super::chain::Recreated;
use super::fixture::{BackedUpCluster, PREFIX};
use crate::objects::{CLUSTER_UID, LONG_TIMEOUT};
use crate::test_cluster::until;

const KEEP: &str = "SELECT public.keep()";

fn restore_first_directory(cluster: &BackedUpCluster, target: &Value) {
    cluster.change_settings(&json!({"restore": {"target": null}}));
    cluster.change_settings(
        &json!({"restore": {"optional": null, "clusterUid": CLUSTER_UID, "target": target}}),
    );
}

/// Prepares a restore to the present, after the original has written many segments and changed its leader.
async fn go_back_over_a_switchover(cluster: &BackedUpCluster, it: &Recreated<'_>) -> anyhow::Result<()> {
    cluster.query("pg-0", "SELECT pg_create_restore_point('before')::text").await?;
    for _ in 0..12 {
        cluster.switch_wal("pg-0").await?;
    }
    cluster.member("pg-1").start();
    cluster.wait_for_roles("the standby", "pg-0", Some("pg-1")).await?;
    cluster.switch_over("pg-0", "pg-1").await?;
    cluster.query("pg-1", KEEP).await?;
    cluster.archive_all("pg-1").await?;
    it.lose("second")?;
    restore_first_directory(cluster, &json!({"name": "before"}));
    Ok(())
}

/// The positions in the history of such a cluster fall.
pub(super) async fn restore_before_a_failover_is_backed_up(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    let it = Recreated::prepare(cluster).await?;
    it.live("0").await?;
    go_back_over_a_switchover(cluster, &it).await?;
    it.live("0,1").await?;
    ensure!(!cluster.member("pg-0").log(true).contains("the archive lacks a segment"), "a gap was reported");
    Ok(())
}

/// Agents before revision 5 left such a cluster with segments that count as archived, and with a directory
/// that has only a history file.
pub(super) async fn discarded_wal_is_a_gap(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    let member = cluster.member("pg-0");
    let run = async |sql| {
        anyhow::Ok(Session::open(&member.layout, LONG_TIMEOUT).await?.batch("rename", sql).await?)
    };
    let it = Recreated::prepare(cluster).await?;
    it.live("0").await?;
    // No backup succeeds without this function.
    run("ALTER FUNCTION pg_catalog.pg_backup_start RENAME TO hidden").await?;
    go_back_over_a_switchover(cluster, &it).await?;
    member.start();
    cluster.wait_for_problem("backup failed").await?;
    let discarded = cluster.archive_all("pg-0").await?;
    cluster.kill_all();
    let segments = format!("archive/postgres/{}-1/0000000300000000", cluster.settings().version);
    fs::remove_dir_all(it.directory("second").join(segments))?;

    member.start();
    let gap = cluster.wait_for_report("a gap", |it| it.gap.is_some()).await?.gap;
    ensure!(gap.as_ref().is_some_and(|it| it.last_segment == discarded), "{gap:?} is not {discarded}");
    run("ALTER FUNCTION pg_catalog.hidden RENAME TO pg_backup_start").await?;
    cluster.wait_for_backups(1).await?;

    // A clone, a promotion and a restore over that promotion read the same history.
    cluster.member("pg-1").start();
    cluster.wait_for_roles("the standby", "pg-0", Some("pg-1")).await?;
    cluster.switch_over("pg-0", "pg-1").await?;
    cluster.query("pg-1", KEEP).await?;
    cluster.archive_all("pg-1").await?;
    it.lose("third")?;
    cluster.change_settings(&json!({"restore": {"clusterUid": "second", "target": null}}));
    it.live("0,1,2").await
}

pub(super) async fn wal_of_a_read_only_time_is_a_gap(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    cluster.start(1).await?;
    let mut repository = cluster.store.repository(PREFIX);
    repository["readOnly"] = json!(true);
    cluster.change_settings(&json!({"backup": {"repositories": [repository]}}));
    cluster.store.stop();
    let recycled = cluster.archive_all("pg-0").await?;
    cluster.query("pg-0", "SELECT pg_backup_start('for a checkpoint', true)::text").await?;
    fs::remove_file(cluster.member("pg-0").layout.wal().join(recycled))?;

    cluster.store.start().await?;
    cluster.forget_status();
    cluster.use_prefix(PREFIX);
    let first = cluster.wait_for_report("a report", |it| it.backups.is_some()).await?;
    ensure!(
        first.gap.is_some() || first.backups.iter().flatten().count() == 2,
        "the gap is hidden: {first:?}"
    );
    cluster.wait_for_backups(2).await.map(drop)
}

/// Stops the only member, and returns its report on that stop.
pub(super) async fn stop(cluster: &BackedUpCluster) -> anyhow::Result<Value> {
    let member = cluster.member("pg-0");
    member.terminate();
    until("the stop", || if member.has_processes() { Err("it runs".to_owned()) } else { Ok(()) }).await?;
    let status = cluster.status();
    ensure!(status["lastStop"]["epoch"] == status["epoch"], "the stop is not reported: {status}");
    cluster.kill_all();
    Ok(status["lastStop"].clone())
}

pub(super) async fn restore_waits_for_a_stopped_original(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    let member = cluster.member("pg-0");
    let describe = |stop: &Value| {
        cluster.change_settings(
            &json!({"original": {"name": "old", "stopped": true, "position": stop["walEnd"]}}),
        );
    };
    let it = Recreated::prepare(cluster).await?;
    it.live("0").await?;
    cluster.query("pg-0", KEEP).await?;
    let complete = stop(cluster).await?;
    ensure!(complete["unarchivedIn"].is_null(), "{complete}");
    member.start();
    cluster.wait_for_backups(1).await?;
    cluster.store.stop();
    cluster.query("pg-0", KEEP).await?;
    let incomplete = stop(cluster).await?;
    ensure!(incomplete["unarchivedIn"] == json!(["main"]), "{incomplete}");
    cluster.store.start().await?;

    it.lose("waiting")?;
    restore_first_directory(cluster, &Value::Null);
    describe(&incomplete);
    member.start();
    until("both ways out", || {
        let status = cluster.status().to_string();
        if status.contains("start old") && status.contains("{lsn: ") { Ok(()) } else { Err(status) }
    })
    .await?;

    let mut read_only = cluster.store.repository(PREFIX);
    crate::api_server::merge(&mut read_only, &json!({"name": "read", "readOnly": true}));
    cluster
        .change_settings(&json!({"backup": {"repositories": [cluster.store.repository(PREFIX), read_only]},
        "restore": {"repository": "read"}, "ignoreBackups": "confirmed"}));
    for (uid, stop, doubt) in [("confirmed", complete, None), ("unconfirmed", Value::Null, Some("old"))] {
        it.lose(uid)?;
        describe(&stop);
        it.live("0,1,2").await?;
        let restored = &cluster.status()["restored"];
        ensure!(restored["unconfirmedBy"] == json!(doubt), "{uid}: {restored}");
    }
    ensure!(
        cluster.status()["restored"]["laterClusterUid"] == "confirmed",
        "readOnly hides a later directory"
    );
    Ok(())
}

/// Lets `pg-0` alone commit and archive the rows 2 and 3, and promotes `pg-1` by force. Returns a time between
/// the two rows, and the segment with the second.
async fn abandon_rows(cluster: &BackedUpCluster) -> anyhow::Result<(Timestamp, String)> {
    cluster.member("pg-1").start();
    cluster.wait_for_roles("the standby", "pg-0", Some("pg-1")).await?;
    cluster.member("pg-1").kill();
    cluster.wait_for_roles("the leader alone", "pg-0", None).await?;
    cluster.query("pg-0", KEEP).await?;
    let time = Timestamp::now();
    cluster.archive_all("pg-0").await?;
    cluster.query("pg-0", KEEP).await?;
    let segment = cluster.archive_all("pg-0").await?;
    cluster.archive_all("pg-0").await?;
    cluster.kill_all();
    let epoch = cluster.record().context("there is no record")?.epoch;
    cluster.change_settings(&json!({"failover": {"detectionMs": 2000, "fenceMs": 3000},
        "promote": {"member": "pg-1", "epoch": epoch.0}}));
    cluster.member("pg-1").start();
    cluster.wait_for_roles("the forced promotion", "pg-1", None).await?;
    cluster.change_settings(&json!({"failover": {"fenceMs": 60_000}, "promote": null}));
    cluster.wait_for_backups(1).await?;
    Ok((time, segment))
}

pub(super) async fn abandoned_wal_is_named(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    let it = Recreated::prepare(cluster).await?;
    it.live("0").await?;
    let (before, abandoned) = abandon_rows(cluster).await?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let after = Timestamp::now();
    cluster.query("pg-1", KEEP).await?;
    cluster.archive_all("pg-1").await?;
    // This spares the restores the wait for an original that may still archive.
    cluster.change_settings(&json!({"original": {"name": "old", "stopped": true}}));

    let restore = async |uid, target: Value, rows| {
        it.lose(uid)?;
        restore_first_directory(cluster, &target);
        it.live(rows).await.context(uid)?;
        anyhow::Ok(cluster.status()["restored"].clone())
    };
    for (uid, target, rows, named) in [
        ("before", json!({"time": format!("{before:.6}")}), "0,1", json!([1])),
        ("advised", json!({"time": format!("{before:.6}"), "timeline": 1}), "0,1,2", Value::Null),
        ("after", json!({"time": format!("{after:.6}")}), "0,1", Value::Null),
    ] {
        let restored = restore(uid, target, rows).await?;
        ensure!(restored["abandonedTimelines"] == named, "{uid}: {restored}");
    }

    // The new leader is lost when it has archived only its history file.
    let find = |name: &str| cluster.store.find(PREFIX, name).map_err(|lacks| anyhow!(lacks));
    fs::remove_dir_all(find("00000002.history")?.with_file_name("0000000200000000"))?;
    let restored = restore("early", Value::Null, "0,1,2,3").await?;
    ensure!(restored["laterTimeline"] == 2, "{restored}");

    // An earlier timeline has a hole after its last backup.
    let later = find("00000002.history")?.with_file_name("0000000200000000");
    fs::create_dir(&later)?;
    fs::rename(find(&abandoned)?, later.join(format!("0000000200000000000000FF-{:040}.zst", 0)))?;
    let restored = restore("hole", json!({"timeline": 1}), "0,1,2").await?;
    ensure!(restored["missingSegment"] == abandoned, "{restored}");
    Ok(())
}
