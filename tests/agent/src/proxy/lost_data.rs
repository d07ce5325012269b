//! A session ends if data that it may rely on can be gone, and only then. Proxy 1 pools, and proxy 2 takes no tickets.
//! Only these two are told that the loss of the table `locks` is fine.

use anyhow::{Context as _, Result, ensure};
use serde_json::json;

use super::fixture::{ProxiedCluster, eventually};
use super::protocol::probes::{metric, wait_for_metric};

const INSERT: &str = "INSERT INTO rows VALUES (1)";
const LOWER: &str = "SET synchronous_commit = off";
const LOCK: &str = "INSERT INTO locks DEFAULT VALUES RETURNING id";

async fn start(cluster: &ProxiedCluster) -> Result<()> {
    cluster.start().await?;
    let spec: api::Proxy = serde_json::from_value(json!({"disposableTables": [
        {"database": "app", "schema": "public", "table": "locks"},
        {"database": "other", "schema": "public", "table": "staging"},
        {"database": "app", "schema": "other", "table": "staging"},
    ]}))?;
    let disposable = format!("--disposable-tables={}", json!(spec.disposable_tables));
    cluster.start_proxy(1, &["--pool-size=1", &disposable]).await?;
    cluster.start_proxy(2, &["--resolve-commits=false", &disposable]).await?;
    cluster.session(0, &["CREATE TABLE rows (x int)"]).await.map(drop)
}

pub(super) async fn unlogged_rows_and_unreplicated_commits(cluster: &ProxiedCluster) -> Result<()> {
    start(cluster).await?;
    let schema = "CREATE UNLOGGED TABLE staging (x int); CREATE VIEW staged AS TABLE staging;
        CREATE UNLOGGED TABLE locks (id serial PRIMARY KEY);
        CREATE FUNCTION stage() RETURNS void LANGUAGE sql AS 'INSERT INTO staging VALUES (1)'";
    let (mut ending, mut lasting, mut lowered) =
        (vec![cluster.session(0, &[schema]).await?], Vec::new(), Vec::new());
    for proxy in 0..3 {
        for sql in ["INSERT INTO staging VALUES (1)", "TABLE staged", "SELECT stage()"] {
            ending.push(cluster.session(proxy, &[sql]).await?);
        }
        lasting.push(cluster.session(proxy, &[INSERT]).await?);
        lowered.push(cluster.session(proxy, &[LOWER, INSERT]).await?);
    }
    let mut locking = [cluster.session(1, &[LOCK]).await?, cluster.session(2, &[LOCK]).await?];
    let not_named = cluster.session(0, &[LOCK]).await?;
    ending.push(cluster.session(2, &[LOCK, "TABLE staging", LOCK]).await?);
    let pooling = cluster.proxy(1);
    wait_for_metric(&pooling, "sessions_at_risk{reason=\"unlogged_table\"}", 3).await?;
    // Only the scan of the next run finds this one.
    cluster.admin().await?.batch_execute("SET ROLE app; CREATE UNLOGGED TABLE unseen (x int)").await?;
    ending.push(cluster.session(1, &["INSERT INTO unseen VALUES (1)"]).await?);

    cluster.switch_over("pg-0", "pg-1").await?;
    for session in lasting.iter_mut().chain(&mut lowered) {
        ensure!(session.text("SELECT count(*) FROM rows").await.context("after a switchover")? == "6");
    }
    // The table and its sequence begin anew.
    for (session, id) in locking.iter_mut().zip(["1", "2"]) {
        ensure!(session.text(LOCK).await.context("with a disposable table")? == id);
    }
    not_named.expect_end("spec.proxy.disposableTables").await?;
    for session in ending {
        session.expect_end("unlogged relation").await?;
    }
    ensure!(metric(&pooling, "sessions_not_carried_total{reason=\"unlogged_table\"}").await? == 4);
    ensure!(pooling.log().contains("unlogged relation staging"));

    cluster.wait_for_roles("a standby", "pg-1", Some("pg-0")).await?;
    // They have committed nothing since the switchover.
    lasting.append(&mut lowered);
    for proxy in 0..3 {
        lowered.push(cluster.session(proxy, &[LOWER, INSERT, "RESET ALL"]).await?);
        lowered.push(
            cluster
                .session(proxy, &["BEGIN", "SET LOCAL synchronous_commit = local", INSERT, "COMMIT"])
                .await?,
        );
    }
    cluster.admin().await?.batch_execute("ALTER ROLE app SET synchronous_commit = off").await?;
    for proxy in 0..3 {
        lowered.push(
            cluster.session(proxy, &["DO 'BEGIN INSERT INTO rows VALUES (1); END'", "SELECT 1"]).await?,
        );
    }
    cluster.member("pg-1").kill();
    cluster.change_settings(&json!({"failover": {"detectionMs": 2000}}));
    for session in lowered {
        session.expect_end("synchronous_commit").await?;
    }
    for mut session in locking {
        ensure!(session.text("SELECT count(*) FROM locks").await.context("after a failover")? == "0");
    }
    for mut session in lasting {
        session.run("SELECT 1").await.context("after a failover")?;
    }
    Ok(())
}

pub(super) async fn only_a_clean_stop_keeps_asynchronous_sessions(cluster: &ProxiedCluster) -> Result<()> {
    start(cluster).await?;
    cluster.change_settings(
        &json!({"durability": {"mode": "async"}, "failover": {"detectionMs": 3000, "fenceMs": 3000}}),
    );
    eventually("asynchronous mode", async || {
        Ok(cluster.record().is_some_and(|it| it.lease_millis.is_some()))
    })
    .await?;
    let mut sessions = [cluster.session(0, &[INSERT]).await?, cluster.session(1, &[INSERT]).await?];
    cluster.switch_over("pg-0", "pg-1").await?;
    for session in &mut sessions {
        ensure!(session.text("SELECT count(*) FROM rows").await? == "2");
    }
    let (admin, streams) = (
        cluster.admin().await?,
        "SELECT count(*) FROM pg_stat_replication WHERE replay_lsn = pg_current_wal_lsn()",
    );
    eventually("a standby", async || Ok(admin.text(streams).await? == "1")).await?;
    cluster.member("pg-1").kill();
    for session in sessions {
        session.expect_end("asynchronous failover").await?;
    }
    Ok(())
}
