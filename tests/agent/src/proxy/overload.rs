//! Who is served when the agent or the server has too little for all.

use std::cell::Cell;

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;

use super::clients::{SqlClient, sqlstate};
use super::fixture::{LocalProxy, PASSWORD, ProxiedCluster, eventually};
use super::protocol::probes::{metric, wait_for_metric};
use super::raw_client::{RawClient, Security, V3_0, message, query, startup};

const NO_PRIMARY: &str = "logins_total{result=\"no_primary\"}";

/// Each name has a pool of its own.
async fn log_in_as(cluster: &ProxiedCluster, name: &str) -> Result<RawClient> {
    let mut client = RawClient::connect(cluster, cluster.proxy(0).address, Security::Plain).await?;
    let greeting = client.log_in(V3_0, &[("application_name", name)]).await?;
    ensure!(greeting.body(b'Z').is_some(), "no login for {name}: {greeting:?}");
    Ok(client)
}

async fn expect_too_many(cluster: &ProxiedCluster, proxy: &LocalProxy, cause: &str) -> Result<()> {
    let mut client = RawClient::connect(cluster, proxy.address, Security::Plain).await?;
    let refusal = client.log_in(V3_0, &[]).await?;
    ensure!(refusal.sqlstate() == "53300" && refusal.error_text().contains(cause), "{cause}: {refusal:?}");
    ensure!(metric(proxy, NO_PRIMARY).await? == 0);
    Ok(())
}

pub(super) async fn logins_queue_for_a_busy_agent(cluster: &ProxiedCluster) -> Result<()> {
    const CLIENTS: u64 = 12;
    cluster.start_leader().await?;
    let limit = format!("--max-logins={CLIENTS}");
    let proxy = cluster.start_proxy(0, &["--hold-timeout-ms=600000", &limit]).await?;
    let impatient = cluster.start_proxy(1, &["--hold-timeout-ms=1000"]).await?;

    // These get their challenges and never answer. They are more than the proxy asks the agent about at once.
    let first = message(b'p', b"SCRAM-SHA-256\0\0\0\0\x0bn,,n=,r=abc");
    let mut silent = Vec::new();
    for _ in 0..8 {
        let mut client = RawClient::connect(cluster, proxy.address, Security::Plain).await?;
        client.send(&[&startup(V3_0, &[])[..], &first].concat()).await?;
        client.read_until(b'R').await?;
        client.read_until(b'R').await.context("no challenge")?;
        silent.push(client);
    }

    // The agent reads this table for each login.
    let locker = cluster.admin().await?;
    locker.batch_execute("BEGIN; LOCK pg_auth_members").await?;
    let overload = async {
        expect_too_many(cluster, &impatient, "agent").await?;
        wait_for_metric(&proxy, "waiting_logins", CLIENTS).await?;
        // The newcomer must not take the place of a login that has waited.
        expect_too_many(cluster, &proxy, "too many logins at once").await?;
        Ok(locker.batch_execute("COMMIT").await?)
    };
    tokio::try_join!(try_join_all((0..CLIENTS).map(|_| cluster.client())), overload)?;
    ensure!(metric(&proxy, "waiting_logins").await? == 0);
    Ok(())
}

pub(super) async fn pools_take_turns_at_a_limit(cluster: &ProxiedCluster) -> Result<()> {
    cluster.start_leader().await?;
    cluster.admin().await?.batch_execute("ALTER ROLE app CONNECTION LIMIT 1").await?;
    let proxy = cluster.start_proxy(0, &["--pool-size=1"]).await?;
    let mut worker = log_in_as(cluster, "worker").await?;
    worker.run("CREATE SEQUENCE turns").await?;

    // The only connection is never idle for long.
    let is_done = Cell::new(false);
    let work = async {
        while !is_done.get() {
            worker.run("SELECT pg_sleep(0.01)").await?;
        }
        anyhow::Ok(())
    };
    let join = async {
        let mut others = Vec::new();
        for name in ["first", "second", "third"] {
            let mut client = log_in_as(cluster, name).await?;
            client.run("SELECT 1").await?;
            others.push(client);
        }
        is_done.set(true);
        Ok(others)
    };
    let ((), mut others) = tokio::try_join!(work, join)?;

    worker.run("BEGIN; SELECT 1").await?;
    let impatient = cluster.start_proxy(1, &["--pool-size=1", "--hold-timeout-ms=300"]).await?;
    expect_too_many(cluster, &impatient, "role \"app\"").await?;

    let refusals = async || metric(&proxy, "server_login_failures_total").await;
    let before = refusals().await?;
    for client in &mut others {
        client.send(&query("SELECT nextval('turns')")).await?;
        eventually("a refused login", async || Ok(refusals().await? > before)).await?;
        // The proxy has read the request once it has answered a later one.
        worker.run("SELECT 1").await?;
    }
    worker.run("COMMIT").await?;
    for (turn, client) in b"123".iter().zip(&mut others) {
        let answers = client.read_until(b'Z').await?;
        ensure!(answers.body(b'D').and_then(<[_]>::last) == Some(turn), "out of order: {answers:?}");
    }
    Ok(())
}

pub(super) async fn a_role_takes_only_from_one_that_has_more(cluster: &ProxiedCluster) -> Result<()> {
    const BACKEND: &str = "SELECT pg_backend_pid() FROM pg_sleep(0.02)";
    cluster.start_leader().await?;
    // It has one of the four places itself.
    let admin = cluster.admin().await?;
    admin.batch_execute("ALTER DATABASE app CONNECTION LIMIT 4").await?;
    for role in ["modest", "late"] {
        admin.batch_execute(&format!("CREATE ROLE {role} LOGIN PASSWORD '{PASSWORD}'")).await?;
    }
    let proxy = cluster.start_proxy(0, &["--pool-size=1"]).await?;
    let mut greedy = Vec::new();
    for name in ["first", "second"] {
        let mut client = log_in_as(cluster, name).await?;
        client.run("BEGIN; SELECT 1").await?;
        greedy.push(client);
    }
    let modest = SqlClient::connect(proxy.address, "modest").await?;
    modest.batch_execute("BEGIN").await?;
    let backend = modest.text(BACKEND).await?;

    let others = async {
        let is_refused = async || Ok(metric(&proxy, "server_login_failures_total").await? > 0);
        eventually("a refused login", is_refused).await?;
        modest.batch_execute("COMMIT").await?;
        for _ in 0..20 {
            ensure!(modest.text(BACKEND).await? == backend, "the role with fewer connections has lost one");
        }
        // The login that may take nothing does not hold up one of another role.
        let late = SqlClient::connect(proxy.address, "late").await?;
        late.text(BACKEND).await?;
        greedy[0].run("COMMIT").await.map(drop)
    };
    tokio::try_join!(log_in_as(cluster, "third"), others)?;
    Ok(())
}

pub(super) async fn another_proxy_gives_up_its_idle_connection(cluster: &ProxiedCluster) -> Result<()> {
    cluster.start_leader().await?;
    cluster.admin().await?.batch_execute("ALTER ROLE app CONNECTION LIMIT 1").await?;
    for number in [0, 1] {
        cluster.start_proxy(number, &["--pool-size=1"]).await?;
    }
    let mut idle = cluster.session(0, &["SELECT 1"]).await?;
    cluster.session(1, &["SELECT 1"]).await?;
    idle.run("SELECT 1").await.map(drop)
}

pub(super) async fn an_old_password_keeps_its_last_shared_connection(cluster: &ProxiedCluster) -> Result<()> {
    const BACKEND: &str = "SELECT pg_backend_pid()";
    // A refused login waits for longer than a connection must be idle before it is given up.
    const FLAGS: [&str; 3] = ["--pool-size=1", "--max-pinned=1", "--hold-timeout-ms=4000"];
    cluster.start_leader().await?;
    let admin = cluster.admin().await?;
    admin.batch_execute("ALTER ROLE app CONNECTION LIMIT 2").await?;
    let (own, other) = (cluster.start_proxy(0, &FLAGS).await?, cluster.start_proxy(1, &FLAGS).await?);
    let mut listener = cluster.session(0, &["LISTEN news"]).await?;
    let mut sharing = cluster.session(0, &[]).await?;
    let (pinned, shared) = (listener.text(BACKEND).await?, sharing.text(BACKEND).await?);
    ensure!(pinned != shared, "LISTEN has pinned no connection");

    // The salt changes, so new logins get another pool, and the old one can open no connection.
    admin.batch_execute(&format!("ALTER ROLE app PASSWORD '{PASSWORD}'")).await?;
    for (proxy, taker) in [(own, "another pool"), (other, "another proxy")] {
        expect_too_many(cluster, &proxy, "role \"app\"").await.context(taker)?;
        ensure!(sharing.text(BACKEND).await? == shared, "the shared connection was closed for {taker}");
    }
    ensure!(listener.text(BACKEND).await? == pinned);
    Ok(())
}

pub(super) async fn idle_sessions_keep_their_places(cluster: &ProxiedCluster) -> Result<()> {
    cluster.start().await?;
    cluster.admin().await?.batch_execute("ALTER ROLE app CONNECTION LIMIT 3").await?;
    let mut carried = Vec::new();
    for _ in 0..2 {
        carried.push(cluster.session(0, &["SET work_mem = '7MB'"]).await?);
    }
    cluster.switch_over("pg-0", "pg-1").await?;
    let newcomer = cluster.client().await.context("the free place")?;
    let connected = newcomer.text("SELECT count(*) FROM pg_stat_activity WHERE usename = 'app'").await?;
    ensure!(connected == "1", "idle sessions have logged in although there was room: {connected}");
    ensure!(sqlstate(cluster.client().await)? == "53300", "a new login has the place of a carried session");
    for session in &mut carried {
        ensure!(session.text("SHOW work_mem").await? == "7MB");
    }
    Ok(())
}
