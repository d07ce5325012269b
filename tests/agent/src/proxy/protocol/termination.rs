//! A proxy ends gently, or vanishes.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use tokio::time::sleep;

use super::cancel::{begin_sleep, cancel};
use super::probes::{http_status, metric};
use crate::proxy::fixture::{LocalProxy, ProxiedCluster, eventually};
use crate::proxy::raw_client::{RawClient, Security, V3_0, query, startup};
use crate::proxy::subscriber::Subscriber;

pub(crate) async fn clients_leave_by_themselves(cluster: &ProxiedCluster) -> Result<()> {
    cluster.start_leader().await?;
    let proxy = cluster.start_proxy(0, &[]).await?;
    // The agent believes the last message of each pod, so the watcher must not share a real proxy's number.
    let mut watcher = Subscriber::connect(cluster, "pg-0", 9).await?;
    watcher.state.send_modify(|state| state.iter_mut().for_each(|state| state.serving = false));
    watcher.leader(|leader| leader.routed == ["uid-of-proxy-0"]).await?;
    proxy.signal(Signal::TERM)?;
    sleep(Duration::from_secs(4)).await;
    let mut client = cluster.session(0, &["SELECT 1"]).await.context("the Service still leads here")?;
    cluster.start_proxy(1, &[]).await?;
    watcher.leader(|leader| leader.routed == ["uid-of-proxy-1"]).await?;
    sleep(Duration::from_secs(3)).await;
    client.run("SELECT 1").await?;
    drop(client);
    wait_for_exit(&proxy).await
}

/// The frozen proxy's kernel even answers keepalives.
pub(crate) async fn the_locks_of_a_silent_proxy_go(cluster: &ProxiedCluster) -> Result<()> {
    const LARGE: &str = "SELECT repeat('x', 100000) FROM generate_series(1, 500)";
    cluster.start_leader().await?;
    let (silent, admin) = (cluster.start_proxy(0, &[]).await?, cluster.admin().await?);
    cluster.start_proxy(1, &[]).await?;
    let mut direct = RawClient::logged_in(cluster, cluster.direct()?, Security::Plain).await?;
    let mut idle = cluster.session(0, &["SELECT pg_advisory_lock(1)"]).await?;
    ensure!(idle.text("SHOW tcp_keepalives_idle").await? == "20");
    let (mut writing, mut slow) =
        (cluster.session(0, &["SELECT pg_advisory_lock(2)"]).await?, cluster.session(1, &[]).await?);
    writing.send(&query(LARGE)).await?;
    slow.send(&query(LARGE)).await?;
    sleep(Duration::from_secs(1)).await;
    silent.signal(Signal::STOP)?;
    sleep(Duration::from_secs(60)).await;
    ensure!(admin.text("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'").await? == "0");
    ensure!(slow.read_until(b'Z').await?.body(b'C') == Some(&b"SELECT 500\0"[..]));
    direct.run("SELECT 1").await.map(drop)
}

pub(crate) async fn the_last_sessions_end_in_order(cluster: &ProxiedCluster) -> Result<()> {
    cluster.start_leader().await?;
    let proxy = cluster.start_proxy(0, &["--login-timeout-ms=600000", "--drain-timeout-ms=40000"]).await?;
    let (admin, mut idle) = (cluster.admin().await?, cluster.session(0, &[]).await?);
    let mut migration = cluster.session(0, &["SELECT pg_advisory_lock(1)"]).await?;
    let began = Instant::now();
    let mut working = RawClient::logged_in(cluster, proxy.address, Security::Plain).await?;
    working.run("BEGIN; CREATE TABLE kept (); SAVEPOINT s").await?;
    let mut late = RawClient::connect(cluster, proxy.address, Security::Plain).await?;
    late.send(&startup(V3_0, &[])).await?;
    working.run("SELECT 1").await?;
    proxy.signal(Signal::TERM)?;
    eventually("an unready proxy", async || Ok(http_status(&proxy, "/readyz").await? == 503)).await?;
    ensure!(idle.read_to_end().await?.sqlstate() == "57P01");
    ensure!(began.elapsed() > Duration::from_secs(32), "a session has ended after {:?}", began.elapsed());
    let refusal =
        RawClient::connect(cluster, proxy.address, Security::Plain).await?.log_in(V3_0, &[]).await?;
    ensure!(refusal.sqlstate() == "57P03", "{refusal:?}");
    begin_sleep(&mut working, &admin).await?;
    cancel(cluster, proxy.address, Security::Plain, &working.key).await?;
    ensure!(working.read_until(b'Z').await?.sqlstate() == "57014");
    working.run("ROLLBACK TO s").await?;
    working.run("COMMIT").await?;
    ensure!(working.read_to_end().await?.sqlstate() == "57P01");
    ensure!(admin.text("SELECT count(*) FROM kept").await? == "0");
    migration.run("SELECT pg_advisory_unlock(1)").await.context("the holder of a lock")?;
    migration.expect_end("shutting down").await?;
    drop((idle, working));
    eventually("no sessions", async || Ok(metric(&proxy, "sessions").await? == 0)).await?;
    let refusal = late.authenticate().await?;
    ensure!(refusal.sqlstate() == "57P03", "an unfinished login: {refusal:?}");
    wait_for_exit(&proxy).await?;

    let proxy = cluster.start_proxy(1, &["--drain-timeout-ms=100"]).await?;
    let mut endless = RawClient::logged_in(cluster, proxy.address, Security::Plain).await?;
    endless.run("BEGIN").await?;
    proxy.signal(Signal::TERM)?;
    wait_for_exit(&proxy).await
}

async fn wait_for_exit(proxy: &LocalProxy) -> Result<()> {
    eventually("the exit", async || {
        let status = proxy.process.lock().unwrap().try_wait()?;
        ensure!(status.is_none_or(|status| status.success()), "{status:?}");
        Ok(status.is_some())
    })
    .await
}
