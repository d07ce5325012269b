//! Tests that a change of leader leaves no gap in the archive, and that no restorable window spans one (B3).

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{anyhow, ensure};
use serde_json::json;

use super::fixture::{BackedUpCluster, PREFIX};
use crate::test_cluster::until;

/// A leader dies just after a segment switch. Its standby has the switch record, but not all the padding after
/// it. So the standby has no `.ready` mark for that segment, and the end of the file has its earlier content.
pub(super) async fn unmarked_segment_is_archived(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    cluster.start(2).await?;
    cluster.store.stop();
    // The standby's `archive_command` waits for the first segment, so it never sees the second one's mark.
    let marked = cluster.switch_wal("pg-0").await?;
    cluster.wait_for_mark("pg-1", &format!("{marked}.ready")).await?;
    let unmarked = cluster.switch_wal("pg-0").await?;
    fs::remove_file(cluster.wait_for_mark("pg-1", &format!("{unmarked}.ready")).await?)?;
    let file = fs::File::options().write(true).open(cluster.member("pg-1").layout.wal().join(&unmarked))?;
    file.write_all_at(&[0x55; 8192], file.metadata()?.len() - 8192)?;

    cluster.change_settings(&json!({"failover": {"detectionMs": 2000}}));
    cluster.member("pg-0").kill();
    cluster.store.start().await?;
    cluster.wait_for_roles("the failover", "pg-1", None).await?;
    cluster.archive_all("pg-1").await?;
    for segment in [marked, unmarked] {
        // The name of an archived segment contains its checksum.
        let name = format!("{segment}-{}", sha1(&cluster.member("pg-0").layout.wal().join(&segment))?);
        cluster.store.find(PREFIX, &name).map_err(|lacks| anyhow!("{lacks}, which the old leader wrote"))?;
    }
    cluster.wait_for_backups(1).await.map(drop)
}

/// The archive lacks a segment that no member knows about, as after a failover with the second release.
pub(super) async fn window_begins_after_a_hole(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    cluster.start(2).await?;
    let lost = cluster.archive_all("pg-0").await?;
    cluster.archive_all("pg-0").await?;
    fs::remove_file(cluster.store.find(PREFIX, &format!("{lost}-")).map_err(|lacks| anyhow!(lacks))?)?;
    // The standby must not have the segment waiting, or it would archive it again.
    cluster.wait_for_mark("pg-1", &format!("{lost}.done")).await?;
    cluster.switch_over("pg-0", "pg-1").await?;
    let closed = cluster.wait_for_backups(2).await?;
    let second = closed.backups.iter().flatten().last().map(|backup| backup.restorable_from.clone());
    ensure!(closed.restorable_from == second, "the window spans the gap: {closed:?}");

    cluster.kill_all();
    for member in &cluster.members {
        // Only the repository may tell about the gap.
        postgres::files::durable::remove(&member.layout.state_directory().join("archive-gaps.json"))?;
        member.start();
    }
    let restarted = cluster.wait_for_backups(2).await?;
    ensure!(restarted.restorable_from == second, "the window spans the gap after a restart: {restarted:?}");
    Ok(())
}

/// A member that has archived nothing itself, and has restarted, still knows how far the archive reaches.
pub(super) async fn window_keeps_its_end(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    cluster.start(2).await?;
    // A leader reports its first segment at once, and later ones only after minutes.
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    cluster.switch_over("pg-0", "pg-1").await?;
    let last = cluster.archive_all("pg-1").await?;
    let is_beyond =
        |it: &api::RepositoryStatus| it.restorable_from.is_some() && it.restorable_until > it.restorable_from;
    let before = cluster.wait_for_report("a window beyond the backup", is_beyond).await?;
    cluster.wait_for_mark("pg-0", &format!("{last}.done")).await?;
    let file = cluster.member("pg-0").layout.state_directory().join("window-ends.json");
    until("the standby stores the end", || {
        let stored = fs::read_to_string(&file).unwrap_or_default();
        if before.last_segment.as_ref().is_some_and(|it| stored.contains(it)) { Ok(()) } else { Err(stored) }
    })
    .await?;

    cluster.change_settings(&json!({"failover": {"detectionMs": 2000}}));
    cluster.kill_all();
    cluster.member("pg-0").start();
    let after = cluster.wait_for_backups(1).await?;
    ensure!(after.restorable_until >= before.restorable_until, "it fell from {before:?} to {after:?}");
    Ok(())
}

fn sha1(file: &Path) -> anyhow::Result<String> {
    let output = String::from_utf8(Command::new("sha1sum").arg(file).output()?.stdout)?;
    Ok(output
        .split(' ')
        .next()
        .filter(|sum| !sum.is_empty())
        .ok_or_else(|| anyhow!("no checksum"))?
        .to_owned())
}
