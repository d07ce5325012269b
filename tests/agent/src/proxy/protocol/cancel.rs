//! Tests cancel requests, and what waits while there is no primary.

use std::net::SocketAddr;

use anyhow::{Result, ensure};

use super::probes::{http_status, metric};
use crate::proxy::clients::SqlClient;
use crate::proxy::fixture::{ProxiedCluster, eventually};
use crate::proxy::raw_client::{RawClient, Security, V3_0, V3_2, packet, query, startup};

/// Returns when the proxy has closed the connection.
pub(super) async fn cancel(
    cluster: &ProxiedCluster,
    at: SocketAddr,
    security: Security,
    key: &[u8],
) -> Result<()> {
    let mut connection = RawClient::connect(cluster, at, security).await?;
    connection.send(&packet(80_877_102, key)).await?;
    let answers = connection.read_to_end().await?;
    ensure!(answers.0.is_empty(), "a cancel request got {answers:?}");
    Ok(())
}

pub(super) async fn begin_sleep(client: &mut RawClient, admin: &SqlClient) -> Result<()> {
    client.send(&query("SELECT pg_sleep(600)")).await?;
    eventually("a sleeping backend", async || is_sleeping(admin).await).await
}

async fn is_sleeping(admin: &SqlClient) -> Result<bool> {
    Ok(admin.text("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'").await? == "1")
}

pub(super) async fn across_proxies(cluster: &ProxiedCluster) -> Result<()> {
    let (own, other, admin) = (cluster.proxy(0), cluster.start_proxy(1, &[]).await?, cluster.admin().await?);
    // The agent heard the first proxy before the second one started, so each event to the second names it.
    for (version, at, security) in [
        (V3_0, &own, Security::Plain),
        (V3_2, &own, Security::DirectTls),
        (V3_0, &other, Security::Plain),
        (V3_2, &other, Security::Tls),
    ] {
        let mut client = RawClient::connect(cluster, own.address, Security::Plain).await?;
        client.log_in(version, &[]).await?;
        begin_sleep(&mut client, &admin).await?;
        let mut wrong = client.key.clone();
        *wrong.last_mut().unwrap() ^= 1;
        cancel(cluster, other.address, security, &wrong).await?;
        ensure!(is_sleeping(&admin).await?, "a wrong key has cancelled");
        cancel(cluster, at.address, security, &client.key).await?;
        // The server has the request by now, so it cannot hit this statement.
        client.send(&query("SELECT pg_sleep(0.05)")).await?;
        for expected in ["57014", "00000"] {
            let answers = client.read_until(b'Z').await?;
            ensure!(answers.sqlstate() == expected, "{security:?} at {}: {answers:?}", at.address);
        }
    }
    for (proxy, result, expected) in
        [(&own, "delivered", 4), (&own, "unknown", 4), (&own, "forwarded", 0), (&other, "forwarded", 6)]
    {
        let counted = metric(proxy, &format!("cancel_requests_total{{result=\"{result}\"}}")).await?;
        ensure!(counted == expected, "{counted} requests are {result} at {}", proxy.address);
    }
    Ok(())
}

pub(in crate::proxy) async fn requests_and_logins_wait_for_a_primary(cluster: &ProxiedCluster) -> Result<()> {
    cluster.start_leader().await?;
    let proxy = cluster.start_proxy(0, &["--hold-timeout-ms=300000", "--login-timeout-ms=2000"]).await?;
    let impatient = cluster.start_proxy(1, &["--hold-timeout-ms=2500"]).await?;
    let mut client = RawClient::logged_in(cluster, proxy.address, Security::Tls).await?;
    let mut given_up = RawClient::logged_in(cluster, impatient.address, Security::Plain).await?;
    client.run("SET work_mem = '7MB'").await?;
    cluster.member("pg-0").kill();
    eventually("an unready proxy", async || Ok(http_status(&proxy, "/readyz").await? == 503)).await?;

    client.send(&query("SELECT 1")).await?;
    eventually("a held request", async || Ok(metric(&proxy, "requests_held_total").await? == 1)).await?;
    cancel(cluster, proxy.address, Security::Plain, &client.key).await?;
    let answers = client.read_until(b'Z').await?;
    ensure!(answers.sqlstate() == "57014", "{answers:?}");

    // This login waits for longer than the login timeout, which counts only the client's own time.
    let mut waiting = RawClient::connect(cluster, proxy.address, Security::Plain).await?;
    waiting.send(&startup(V3_0, &[])).await?;
    let restart = async {
        given_up.send(&query("SELECT 1")).await?;
        let mut refused = RawClient::connect(cluster, impatient.address, Security::Plain).await?;
        for answers in [refused.log_in(V3_0, &[]).await?, given_up.read_to_end().await?] {
            ensure!(answers.sqlstate() == "57P03", "{answers:?}");
        }
        cluster.member("pg-0").start();
        Ok(())
    };
    let (greeting, ()) = tokio::try_join!(waiting.authenticate(), restart)?;
    ensure!(greeting.body(b'Z').is_some(), "{greeting:?}");
    ensure!(client.text("SHOW work_mem").await? == "7MB");
    for series in ["sessions_carried_total", "primary_changes_total", "errors_total{sqlstate=\"57014\"}"] {
        ensure!(metric(&proxy, series).await? == 1, "{series}");
    }
    Ok(())
}
