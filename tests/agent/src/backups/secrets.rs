//! Tests that WAL is archived while the repository's Secret cannot be read.

use anyhow::{Context as _, anyhow, ensure};

use super::fixture::{BackedUpCluster, PREFIX};
use super::past::stop;
use super::store::SECRET;
use crate::test_cluster::until;

pub(super) async fn archive_needs_no_api_server(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    let logged = |words: &str| {
        let log = cluster.member("pg-0").log(true);
        if log.contains(words) { Ok(()) } else { Err(format!("the log lacks {words:?}")) }
    };
    cluster.start(1).await?;
    cluster.api.set_unavailable(true);
    cluster.request_backup("second", "incremental");
    until("the backup fails", || logged("no backup was made")).await?;
    cluster.archive_all("pg-0").await?;

    // After a failed push, the agent asks for the Secret again.
    cluster.store.stop();
    let segment = cluster.switch_wal("pg-0").await?;
    until("the push fails", || logged("WAL is not archived")).await?;
    cluster.store.start().await?;
    until("the segment is archived", || cluster.store.find(PREFIX, &segment).map(drop)).await?;

    cluster.api.set_unavailable(false);
    cluster.wait_for_backups(2).await.map(drop)
}

/// `kubectl delete -f` removes a Secret at once, and the members stop later.
pub(super) async fn last_wal_needs_no_secret(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    cluster.start(1).await?;
    cluster.api.remove_unwatched("secrets", SECRET);
    cluster.request_backup("second", "incremental");
    cluster.wait_for_problem("there is no Secret").await?;
    cluster.query("pg-0", "SELECT pg_logical_emit_message(true, 'test', '')::text").await?;
    let stop = stop(cluster).await?;
    let segment = stop["walEnd"]["segment"].as_str().context("the end of the WAL is not reported")?;
    cluster.store.find(PREFIX, segment).map_err(|lacks| anyhow!(lacks))?;
    ensure!(stop["unarchivedIn"].is_null(), "{stop}");
    Ok(())
}
