//! Tests that an `archive_command` that waits for the store holds up nothing else in PostgreSQL.

use anyhow::{Context as _, anyhow};
use postgres::server::session::Session;
use serde_json::json;

use super::fixture::{BackedUpCluster, PREFIX};
use crate::objects::LONG_TIMEOUT;
use crate::test_cluster::until;

/// `DROP DATABASE` and its replay wait for every process of the server, including the archiver. From
/// PostgreSQL 19 on, so does a promotion.
pub(super) async fn pass_while_the_store_is_away(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    cluster.start(2).await?;
    let session = Session::open(&cluster.member("pg-0").layout, LONG_TIMEOUT).await?;
    session.rows("create a database", "CREATE DATABASE doomed", &[]).await?;
    let oid = cluster.query("pg-0", "SELECT oid::text FROM pg_database WHERE datname = 'doomed'").await?;
    let replayed = cluster.member("pg-1").layout.data().join("base").join(oid);
    until("the standby has the database", || {
        if replayed.exists() { Ok(()) } else { Err("it lacks it".to_owned()) }
    })
    .await?;

    cluster.store.stop();
    let segment = cluster.switch_wal("pg-0").await?;
    cluster.wait_for_mark("pg-1", &format!("{segment}.ready")).await?;
    session.rows("drop a database", "DROP DATABASE doomed", &[]).await.context("DROP DATABASE")?;
    until("the standby replays the drop", || {
        if replayed.exists() { Err("it has the files".to_owned()) } else { Ok(()) }
    })
    .await?;

    fail_over_and_archive(cluster, &segment).await
}

/// The primary is lost while it has locked a catalog that every login reads. So the standby's agent cannot ask
/// PostgreSQL whether the promotion waits for the archiver.
pub(super) async fn pass_without_a_session(cluster: &BackedUpCluster) -> anyhow::Result<()> {
    cluster.start(2).await?;
    cluster.store.stop();
    let segment = cluster.switch_wal("pg-0").await?;
    cluster.wait_for_mark("pg-1", &format!("{segment}.ready")).await?;
    let session = Session::open(&cluster.member("pg-0").layout, LONG_TIMEOUT).await?;
    session.batch("lock a catalog", "BEGIN; REINDEX TABLE pg_class").await?;
    let locked = cluster.switch_wal("pg-0").await?;
    cluster.wait_for_mark("pg-1", &format!("{locked}.ready")).await?;
    fail_over_and_archive(cluster, &segment).await
}

async fn fail_over_and_archive(cluster: &BackedUpCluster, segment: &str) -> anyhow::Result<()> {
    cluster.change_settings(&json!({"failover": {"detectionMs": 2000}}));
    cluster.member("pg-0").kill();
    cluster.wait_for_roles("the failover", "pg-1", None).await?;
    cluster.store.start().await?;
    cluster.wait_for_mark("pg-1", &format!("{segment}.done")).await?;
    cluster.store.find(PREFIX, &format!("{segment}-")).map(drop).map_err(|lacks| anyhow!(lacks))
}
