//! Tests the proxy's limits. A bystander's session must outlast every refusal.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::time::{sleep, timeout};

use super::cancel::{begin_sleep, cancel};
use super::probes::{memory, metric};
use crate::proxy::fixture::{ProxiedCluster, eventually};
use crate::proxy::raw_client::{RawClient, Security, V3_0, message, packet, query, startup};

pub(in crate::proxy) async fn refusals_harm_no_other_session(cluster: &ProxiedCluster) -> Result<()> {
    cluster.start_leader().await?;
    let proxy = cluster.start_proxy(0, &["--login-timeout-ms=600000"]).await?;
    let mut bystander = RawClient::logged_in(cluster, proxy.address, Security::Tls).await?;
    bad_input(cluster).await.context("bad input")?;
    for security in [Security::Plain, Security::Tls] {
        slow_sides(cluster, security, &mut bystander).await.with_context(|| format!("slow, {security:?}"))?;
    }
    too_many(cluster).await.context("too many")?;
    unfinished_logins(cluster).await.context("unfinished logins")?;
    slow_login(cluster).await.context("a slow login")?;
    ensure!(bystander.text("SELECT 1").await? == "1");
    Ok(())
}

async fn bad_input(cluster: &ProxiedCluster) -> Result<()> {
    let (address, begun) = (cluster.proxy(0).address, startup(V3_0, &[]));
    let gss = packet(80_877_104, b"");
    for (bytes, expected) in [
        (b"GET / HTTP/1.1\r\n\r\n".to_vec(), "08P01"),
        (vec![0; 8], "08P01"),
        // The refusal must arrive although most of the input is unread.
        (startup(V3_0, &[("options", &"x".repeat(1_000_000))]), "08P01"),
        (packet(V3_0, b"user\0app"), "08P01"),
        (packet(2 << 16, b""), "0A000"),
        (packet(V3_0, b"\0"), "28000"),
        (startup(V3_0, &[("user", "admin")]), "08P01"),
        (startup(V3_0, &[("replication", "database")]), "28000"),
        ([&begun[..], &query("SELECT 1")].concat(), "08P01"),
        ([&begun[..], b"p\x7f\xff\xff\xff"].concat(), "08P01"),
        ([&begun[..], &message(b'p', b"PLAIN\0\0\0\0\x01x")].concat(), "08P01"),
    ] {
        let mut client = RawClient::connect(cluster, address, Security::Plain).await?;
        client.send(&bytes).await?;
        let answers = client.read_to_end().await?;
        ensure!(
            answers.sqlstate() == expected,
            "{}: {answers:?}",
            bytes[..bytes.len().min(50)].escape_ascii()
        );
    }
    for again in [packet(80_877_103, b""), gss] {
        let mut client = RawClient::connect(cluster, address, Security::Tls).await?;
        client.send(&again).await?;
        ensure!(client.read_to_end().await?.sqlstate() == "08P01", "encryption within TLS");
    }
    for bytes in [&b"Q\0\0\0\x03"[..], b"Q\x7f\xff\xff\xff", b"?\0\0\0\x04"] {
        let mut client = RawClient::logged_in(cluster, address, Security::Plain).await?;
        client.send(bytes).await?;
        let answers = client.read_to_end().await?;
        ensure!(answers.sqlstate() == "08P01", "{}: {answers:?}", bytes.escape_ascii());
    }
    Ok(())
}

/// First the client reads nothing, then the server.
async fn slow_sides(cluster: &ProxiedCluster, security: Security, bystander: &mut RawClient) -> Result<()> {
    const ROWS: usize = 640;
    const ROW: usize = 100_000;
    const MAX_GROWTH: usize = 4_000_000;
    const STALL: Duration = Duration::from_millis(400);
    let (proxy, admin) = (cluster.proxy(0), cluster.admin().await?);
    let mut client = RawClient::logged_in(cluster, proxy.address, security).await?;
    let before = memory(&proxy)?;

    client
        .send(&query(&format!("COPY (SELECT repeat('x', {ROW}) FROM generate_series(1, {ROWS})) TO STDOUT")))
        .await?;
    client.read_until(b'd').await?;
    let progress = async || admin.text("SELECT sum(bytes_processed) FROM pg_stat_progress_copy").await;
    eventually("a COPY that stands still", async || {
        let earlier = progress().await?;
        sleep(STALL).await;
        Ok(progress().await? == earlier)
    })
    .await?;
    ensure!(
        memory(&proxy)? < before + MAX_GROWTH,
        "a slow client: {before} bytes became {}",
        memory(&proxy)?
    );
    ensure!(bystander.text("SELECT 1").await? == "1");
    let rest = client.read_until(b'Z').await?;
    ensure!(rest.0.iter().filter(|(_, body)| body.len() == ROW + 1).count() == ROWS - 1, "{rest:?}");

    begin_sleep(&mut client, &admin).await?;
    let (flood, mut sent) = (query(&format!("SELECT '{}'", "x".repeat(ROW))), 0);
    while let Ok(written) = timeout(STALL, client.send(&flood)).await {
        written?;
        sent += 1;
        ensure!(sent < ROWS, "the proxy reads on although the server does not");
    }
    ensure!(
        memory(&proxy)? < before + MAX_GROWTH,
        "a slow server: {before} bytes became {}",
        memory(&proxy)?
    );
    cancel(cluster, proxy.address, Security::Plain, &client.key).await?;
    ensure!(client.read_until(b'Z').await?.sqlstate() == "57014");
    Ok(())
}

async fn too_many(cluster: &ProxiedCluster) -> Result<()> {
    let proxy =
        cluster.start_proxy(1, &["--max-clients=2", "--max-logins=3", "--login-timeout-ms=600000"]).await?;
    let connect = async || RawClient::connect(cluster, proxy.address, Security::Plain).await;
    let mut first = RawClient::logged_in(cluster, proxy.address, Security::Plain).await?;
    let mut oldest = connect().await?;
    let unfinished = [connect().await?, connect().await?];
    let second = RawClient::logged_in(cluster, proxy.address, Security::Plain).await?;
    let evicted = oldest.read_to_end().await?;
    ensure!(evicted.sqlstate() == "53300" && evicted.error_text().contains("unfinished"), "{evicted:?}");
    drop(unfinished);

    let refusal = connect().await?.log_in(V3_0, &[]).await?;
    ensure!(refusal.sqlstate() == "53300" && refusal.0.len() == 1, "{refusal:?}");
    begin_sleep(&mut first, &cluster.admin().await?).await?;
    cancel(cluster, proxy.address, Security::Plain, &first.key).await?;
    ensure!(first.read_until(b'Z').await?.sqlstate() == "57014", "a full proxy takes no cancel request");
    drop(second);
    eventually("room", async || Ok(metric(&proxy, "sessions").await? == 1)).await?;
    RawClient::logged_in(cluster, proxy.address, Security::Plain).await.map(drop)
}

async fn unfinished_logins(cluster: &ProxiedCluster) -> Result<()> {
    let proxy = cluster.start_proxy(1, &["--login-timeout-ms=200"]).await?;
    let begun = startup(V3_0, &[]);
    for bytes in [&[][..], &begun[..9], &begun] {
        let mut client = RawClient::connect(cluster, proxy.address, Security::Plain).await?;
        client.send(bytes).await?;
        let answers = client.read_to_end().await?;
        ensure!(answers.sqlstate() == "57014", "after {} bytes: {answers:?}", bytes.len());
    }
    let mut handshake = RawClient::connect(cluster, proxy.address, Security::Plain).await?;
    handshake.send(&[0x16]).await?;
    handshake.read_to_end().await?;
    ensure!(metric(&proxy, "logins_total{result=\"timed_out\"}").await? == 4);
    Ok(())
}

/// A JVM that starts with little CPU can need more than ten seconds for TLS and SCRAM, and PostgreSQL lets it in.
async fn slow_login(cluster: &ProxiedCluster) -> Result<()> {
    let proxy = cluster.start_proxy(1, &[]).await?;
    let mut client = RawClient::connect(cluster, proxy.address, Security::Plain).await?;
    sleep(Duration::from_secs(11)).await;
    let greeting = client.log_in(V3_0, &[]).await?;
    ensure!(greeting.sqlstate() == "00000", "{greeting:?}");
    ensure!(client.text("SELECT 1").await? == "1");
    Ok(())
}
