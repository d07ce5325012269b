//! Tests that several segments are pushed at once, and that a failover closes the hole that this can leave.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{anyhow, ensure};
use rustix::process::Signal;
use serde_json::json;

use super::fixture::{BackedUpCluster, PREFIX};
use crate::test_cluster::until;

pub(super) async fn overtaken_segment_is_archived(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    cluster.start(2).await?;
    cluster.archive_all("pg-0").await?;
    cluster.store.signal(Signal::STOP);
    let mut segments = Vec::new();
    for _ in 0..3 {
        let segment = cluster.switch_wal("pg-0").await?;
        cluster.wait_for_mark("pg-1", &format!("{segment}.ready")).await?;
        segments.push(segment);
    }
    let (leader, wal) = (cluster.member("pg-0"), cluster.member("pg-0").layout.wal());
    let pushed = |segment: &String| leader.has_process_with(&wal.join(segment).display().to_string());
    until("all are being pushed", || segments.iter().all(pushed).then_some(()).ok_or_else(String::new))
        .await?;

    // The leader dies when only the last push has finished. Its standby has no mark for the one before.
    cluster.store.stop();
    leader.kill();
    fs::remove_file(cluster.wait_for_mark("pg-1", &format!("{}.ready", segments[1])).await?)?;
    cluster.store.start().await?;
    let mut push = Command::new(Path::new(api::names::paths::PGBACKREST).join("pgbackrest"));
    push.arg("--config").arg(leader.tls().join("pgbackrest/archive-main/pgbackrest.conf")).env_clear();
    let status = push.args(["--stanza=postgres", "archive-push"]).arg(wal.join(&segments[2])).status()?;
    ensure!(status.success(), "cannot push the last segment");

    cluster.change_settings(&json!({"failover": {"detectionMs": 2000}}));
    cluster.wait_for_roles("the failover", "pg-1", None).await?;
    cluster.archive_all("pg-1").await?;
    for segment in segments {
        cluster.store.find(PREFIX, &format!("{segment}-")).map_err(|lacks| anyhow!(lacks))?;
    }
    cluster.wait_for_backups(1).await.map(drop)
}
