//! Rolls the volumes and the Lease back to a snapshot. The cluster then finds WAL and backups in its directory
//! that it has not written, just as a copy of a cluster does (B1).

use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::fixture::{BackedUpCluster, PREFIX, copy_directory};
use crate::objects::{CLUSTER, READ_SLICE, WRITE_SLICE};

/// The objects that name an epoch, and so are rolled back with the volume.
const OBJECTS: [(&str, &str); 3] =
    [("leases", CLUSTER), ("endpointslices", WRITE_SLICE), ("endpointslices", READ_SLICE)];
/// How long the tests watch a directory that must not change. The leader tries twice in this time.
const OBSERVATION_TIME: Duration = Duration::from_secs(3);

pub(super) async fn on_one_timeline(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    cluster.start(1).await?;
    let objects = take_snapshot(cluster)?;
    cluster.member("pg-0").start();
    cluster.wait_for_backups(1).await?;
    cluster.archive_all("pg-0").await?;
    cluster.archive_all("pg-0").await?;
    expect_refusal_after_roll_back(cluster, objects, "the WAL segment").await
}

pub(super) async fn over_a_switchover(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    cluster.start(1).await?;
    let objects = take_snapshot(cluster)?;
    cluster.start_both().await?;
    cluster.switch_over("pg-0", "pg-1").await?;
    cluster.request_backup("second", "full");
    cluster.wait_for_backups(2).await?;
    // The election after the snapshot began timeline 2, and the switchover timeline 3.
    expect_refusal_after_roll_back(cluster, objects, "00000003.history").await
}

/// Kills the only member, copies its volume, and returns the [`OBJECTS`].
fn take_snapshot(cluster: &BackedUpCluster) -> anyhow::Result<Vec<Value>> {
    cluster.kill_all();
    copy_directory(cluster.member("pg-0").layout.volume(), &cluster.root().join("snapshot"))?;
    OBJECTS.iter().map(|(kind, name)| cluster.api.get(kind, name).context(*name)).collect()
}

async fn expect_refusal_after_roll_back(
    cluster: &BackedUpCluster,
    objects: Vec<Value>,
    evidence: &str,
) -> anyhow::Result<()> {
    cluster.kill_all();
    OBJECTS.iter().zip(objects).for_each(|((kind, _), object)| cluster.api.put(kind, object));
    let mut repository = cluster.store.repository(PREFIX);
    repository["retention"] = json!({"full": 1});
    cluster.change_settings(&json!({"backup": {"repositories": [repository]}}));
    let files = cluster.store.files(PREFIX);
    copy_directory(&cluster.root().join("snapshot"), cluster.member("pg-0").layout.volume())?;
    cluster.member("pg-0").start();
    let problem = cluster.wait_for_problem(evidence).await?;
    ensure!(problem.contains("prefix"), "no remedy: {problem}");
    // Write more WAL than the archive has.
    for _ in 0..6 {
        cluster.switch_wal("pg-0").await?;
    }
    tokio::time::sleep(OBSERVATION_TIME).await;
    ensure!(cluster.store.files(PREFIX) == files, "the directory was changed");

    cluster.use_prefix("second");
    cluster.wait_for_backups(1).await?;
    cluster.archive_all("pg-0").await?;
    ensure!(cluster.store.files(PREFIX) == files, "the former directory was changed");
    Ok(())
}
