//! Tests that the last leader of a cluster archives its last WAL.

use std::time::Duration;

use anyhow::Context as _;
use serde_json::json;

use super::fixture::{BackedUpCluster, PREFIX};
use crate::objects::CLUSTER;
use crate::test_cluster::until;

const WRITE: &str = "SELECT pg_walfile_name(pg_logical_emit_message(true, 'test', ''))";

/// The pods of a deleted cluster get their signals in any order.
pub(super) async fn is_not_left_to_a_deleted_standby(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    cluster.start(2).await?;
    let leader = cluster.member("pg-0");
    let stops = || leader.log(true).matches("stop_millis").count();
    let before = stops();
    let segment = cluster.query("pg-0", WRITE).await?;
    let mut object = cluster.api.get("postgresclusters", CLUSTER).context("there is no cluster")?;
    object["metadata"]["deletionTimestamp"] = json!("2026-12-24T00:00:00Z");
    cluster.api.put("postgresclusters", object);
    leader.terminate();
    until("the stop", || if stops() > before { Ok(()) } else { Err("it runs".to_owned()) }).await?;
    cluster.member("pg-1").kill();
    until("the last segment", || cluster.store.find(PREFIX, &segment).map(drop)).await
}

/// The standby gets its signal first, and the leader's last commits need it.
pub(super) async fn is_whole_after_a_busy_stop(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    cluster.start(2).await?;
    cluster.change_settings(&json!({"durability": {"whenShort": "block"}}));
    crate::faults::waiting_commits::stop_under_load(cluster).await?;
    let stop: api::LastStop = serde_json::from_value(cluster.status()["lastStop"].clone())?;
    anyhow::ensure!(stop.unarchived_in.is_empty(), "{stop:?}");
    cluster.store.find(PREFIX, &stop.wal_end.segment).map(drop).map_err(anyhow::Error::msg)
}

pub(super) async fn reaches_an_unchecked_repository(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    cluster.start(1).await?;
    // Under a new name the repository is checked again, as by a new leader.
    let mut repository = cluster.store.repository(PREFIX);
    repository["name"] = json!("renamed");
    cluster.store.hang();
    cluster.change_settings(&json!({"backup": {"repositories": [repository]}}));
    cluster.wait_for_report("the new name", |it| it.name == "renamed").await?;
    let segment = cluster.query("pg-0", WRITE).await?;
    cluster.member("pg-0").terminate();
    tokio::time::sleep(Duration::from_millis(500)).await;
    cluster.store.resume().await?;
    until("the last segment", || cluster.store.find(PREFIX, &segment).map(drop)).await
}
