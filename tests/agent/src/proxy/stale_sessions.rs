//! A session gets no further server connection once its login has become untrue, and its pool keeps working.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use serde_json::json;
use tokio::time::{Duration, timeout};
use tokio_postgres::Config;

use super::clients::{SqlClient, sqlstate};
use super::fixture::{PASSWORD, ProxiedCluster, eventually};
use super::protocol::probes::wait_for_metric;
use super::raw_client::{RawClient, Security, V3_0, query};

const BACKEND: &str = "SELECT pg_backend_pid()";
/// Shorter than the minute after which a proxy repeats its checks anyway.
const SOON: Duration = Duration::from_secs(40);

/// Logs in as `app` from 127.0.0.`host`.
async fn connect_from(host: u8, to: SocketAddr) -> Result<SqlClient> {
    let from = Ipv4Addr::new(127, 0, 0, host);
    SqlClient::connect_from(from, to, Config::new().user("app").password(PASSWORD).dbname("app")).await
}

/// Gives 127.0.0.2 and 127.0.0.3 a line of their own. No login tells a proxy of that.
async fn set_method(cluster: &ProxiedCluster, method: &str) -> Result<()> {
    let line = format!("host app app 127.0.0.2/31 {method}");
    cluster.change_settings(&json!({"postgres": {"hba": [line, "host all all all scram-sha-256"]}}));
    let expected = if method == "reject" { "28000" } else { "00000" };
    eventually("the new line", async || Ok(sqlstate(connect_from(2, cluster.direct()?).await)? == expected))
        .await
}

async fn soon(what: &str, check: impl AsyncFn() -> Result<bool>) -> Result<()> {
    timeout(SOON, eventually(what, check))
        .await
        .map_err(|_| anyhow::anyhow!("{what}: not within {SOON:?}"))?
}

pub(super) async fn a_session_ends_with_its_database(cluster: &ProxiedCluster) -> Result<()> {
    const FUNCTION: &str = "CREATE FUNCTION enter() RETURNS text LANGUAGE sql AS";
    cluster.start_leader().await?;
    let proxy = cluster.start_proxy(0, &["--pool-size=1"]).await?;
    let mut config = Config::new();
    config.user("admin").password(PASSWORD).dbname("postgres");
    let admin = SqlClient::connect_from(Ipv4Addr::LOCALHOST, cluster.direct()?, &config).await?;
    let mut early = cluster.session(0, &[&format!("{FUNCTION} $$SELECT ''$$"), "SELECT enter()"]).await?;
    let mut late = cluster.session(0, &["SELECT 1"]).await?;
    wait_for_metric(&proxy, "pool_idle_connections", 1).await?;
    admin.batch_execute("DROP DATABASE app WITH (FORCE)").await?;
    admin.batch_execute("CREATE DATABASE app OWNER app").await?;
    let in_new_database = cluster.admin().await?;
    in_new_database
        .batch_execute(&format!("{FUNCTION} $$SELECT set_config('app.tenant', 'a', false)$$"))
        .await?;
    early.send(&query("SELECT 1")).await?;
    ensure!(matches!(early.read().await?, Some((b'E', _))), "a session goes on in the new database");

    let mut new = cluster.session(0, &["SELECT enter()"]).await?;
    let backend = cluster.session(0, &[]).await?.text(BACKEND).await?;
    ensure!(new.text("SHOW app.tenant").await? == "a", "the old database's functions still count");
    late.send(&query("SELECT 1")).await?;
    late.expect_end("its database was").await?;
    ensure!(new.text(BACKEND).await? == backend, "an old session has closed the new connection");

    // A database whose identity the proxy may not read is still served.
    in_new_database.batch_execute("REVOKE ALL ON FUNCTION pg_relation_filepath FROM PUBLIC").await?;
    cluster.client().await?.text(BACKEND).await.map(drop)
}

pub(super) async fn a_rejected_client_gets_no_other_connection(cluster: &ProxiedCluster) -> Result<()> {
    cluster.start().await?;
    let plain = cluster.proxy(0);
    let pooling = cluster.start_proxy(1, &["--pool-size=1"]).await?;
    let rejected = connect_from(2, plain.address).await?;
    let rejected_in_pool = connect_from(2, pooling.address).await?;
    let admitted_again = connect_from(3, pooling.address).await?;
    let others = [connect_from(1, plain.address).await?, connect_from(1, pooling.address).await?];
    set_method(cluster, "reject").await?;
    soon("the end of the pooled session", async || {
        Ok(sqlstate(rejected_in_pool.text(BACKEND).await)? == "57P01")
    })
    .await?;
    soon("the other proxy's check", async || Ok(plain.log().contains("127.0.0.2"))).await?;
    // As on a direct connection, a session keeps the server connection that it has.
    rejected.text(BACKEND).await?;
    cluster.switch_over("pg-0", "pg-1").await?;
    try_join_all(others.iter().map(|client| client.text(BACKEND))).await?;
    ensure!(rejected.last_error(BACKEND).await? == "57P01");
    set_method(cluster, "scram-sha-256").await?;
    admitted_again.text(BACKEND).await.map(drop)
}

pub(super) async fn a_pool_closes_connections_despite_rejected_clients(
    cluster: &ProxiedCluster,
) -> Result<()> {
    cluster.start_leader().await?;
    let proxy = cluster.start_proxy(0, &["--pool-size=1", "--max-age-ms=2500"]).await?;
    let admin = cluster.admin().await?;
    let _oldest = connect_from(2, proxy.address).await?;
    let admitted = connect_from(1, proxy.address).await?;
    let _newest = connect_from(3, proxy.address).await?;
    set_method(cluster, "reject").await?;
    let count = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'app'";
    let is_empty = async || Ok(admin.text(count).await? == "0");
    admitted.text(BACKEND).await?;
    soon("an empty pool", &is_empty).await?;
    admitted.text(BACKEND).await?;
    drop(admitted);
    soon("an empty pool with only rejected clients", &is_empty).await
}

pub(super) async fn an_old_password_leaves_room_on_a_full_server(cluster: &ProxiedCluster) -> Result<()> {
    cluster.start_leader().await?;
    cluster.start_proxy(0, &["--pool-size=3"]).await?;
    let old = try_join_all((0..3).map(|_| cluster.client())).await?;
    for sql in ["BEGIN; SELECT 1", "COMMIT"] {
        try_join_all(old.iter().map(|client| client.batch_execute(sql))).await?;
    }
    let rotation = format!("ALTER ROLE app CONNECTION LIMIT 3 PASSWORD '{PASSWORD}'");
    cluster.admin().await?.batch_execute(&rotation).await?;
    cluster.client().await?.text(BACKEND).await?;
    try_join_all(old.iter().map(|client| client.text(BACKEND))).await.map(drop)
}

pub(super) async fn a_greeting_follows_a_reload(cluster: &ProxiedCluster) -> Result<()> {
    cluster.start_leader().await?;
    let proxy = cluster.start_proxy(0, &["--pool-size=1"]).await?;
    let set_zone = |zone| cluster.change_settings(&json!({"postgres": {"parameters": {"timezone": zone}}}));
    let is_greeted_with = async |zone: &str| {
        let mut client = RawClient::connect(cluster, proxy.address, Security::Plain).await?;
        let greeting = client.log_in(V3_0, &[("client_encoding", "UTF8")]).await?;
        anyhow::Ok(greeting.0.contains(&(b'S', format!("TimeZone\0{zone}\0").into_bytes())))
    };
    let pooled = cluster.client().await?;
    let admin = cluster.admin().await?;
    set_zone("Asia/Tokyo");
    eventually("a reload", async || Ok(pooled.text("SHOW timezone").await? == "Asia/Tokyo")).await?;
    soon("the greeting of a pool in use", async || is_greeted_with("Asia/Tokyo").await).await?;
    let backend = pooled.text(BACKEND).await?;
    set_zone("Asia/Seoul");
    eventually("a reload", async || Ok(admin.text("SHOW timezone").await? == "Asia/Seoul")).await?;
    admin.batch_execute(&format!("SELECT pg_terminate_backend({backend})")).await?;
    soon("the greeting of an empty pool", async || is_greeted_with("Asia/Seoul").await).await
}
