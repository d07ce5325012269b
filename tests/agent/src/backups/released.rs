//! Restores a repository that the second release wrote: a full and an incremental backup with a switchover
//! between them, and WAL after them.

use std::path::PathBuf;

use anyhow::ensure;
use serde_json::json;

use super::fixture::{BackedUpCluster, PREFIX, copy_directory};
use crate::objects::CLUSTER_UID;

/// The sample's major version of PostgreSQL.
pub(super) const MAJOR: i32 = 17;

/// Puts the sample below the prefix `released`.
pub(super) fn copy_sample(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    ensure!(cluster.settings().version == MAJOR, "the sample needs PostgreSQL {MAJOR}");
    let sample = PathBuf::from(std::env::var("MATRIARCH_RELEASED")?).join("v2/repository");
    copy_directory(&sample, &cluster.store.path("released"))?;
    Ok(())
}

pub(super) async fn repositories_are_restored(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    copy_sample(cluster)?;
    cluster.store.start().await?;
    let mut released = cluster.store.repository("released");
    (released["name"], released["readOnly"]) = (json!("released"), json!(true));
    cluster.change_settings(&json!({
        "backup": {"repositories": [cluster.store.repository(PREFIX), released], "schedules": []},
        "restore": {"repository": "released", "clusterUid": CLUSTER_UID},
        "init": {"sql": []},
    }));
    cluster.member("pg-0").start();
    // The restored cluster has the history files of its original, which must not count as foreign.
    cluster.wait_for_backups(1).await?;
    let rows = cluster.query("pg-0", "SELECT string_agg(a::text, ',' ORDER BY a) FROM public.kept").await?;
    ensure!(rows == "1,2,3", "the restored rows are {rows}");
    Ok(())
}
