//! Clients share server connections in transaction mode.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use futures::{StreamExt as _, TryStreamExt as _};

use super::probes::{memory, metric, wait_for_metric};
use crate::proxy::clients::{SqlClient, sqlstate};
use crate::proxy::fixture::{ProxiedCluster, eventually};
use crate::proxy::raw_client::{RawClient, Security, V3_0, message};

const BACKEND: &str = "SELECT pg_backend_pid()";
const STATE: &str = "SELECT concat_ws(' ', current_user, current_setting('work_mem'), nullif(current_setting('app.tenant', true), ''))";

pub(crate) async fn clients_share_a_connection(cluster: &ProxiedCluster) -> Result<()> {
    cluster.start().await?;
    let proxy = cluster.start_proxy(0, &["--pool-size=1"]).await?;
    let admin = cluster.admin().await?;
    admin.batch_execute("CREATE ROLE reader ROLE app").await?;
    let (first, second) = (cluster.client().await?, cluster.client().await?);
    first.batch_execute("CREATE TABLE turns (id serial, client int)").await?;
    ensure!(first.text(BACKEND).await? == second.text(BACKEND).await?);

    let insert = first.prepare("INSERT INTO turns (client) VALUES ($1) RETURNING id").await?;
    first.execute(&insert, &[&-1]).await?;
    ensure!(sqlstate(second.text("SELECT lastval()").await)? == "55000", "lastval has leaked");
    let triple = first.prepare("SELECT 3 * $1::int").await?;
    for sql in ["SET work_mem = '7MB'", "SELECT set_config('app.tenant', 'a', false)", "SET ROLE reader"] {
        first.batch_execute(sql).await?;
    }
    let check_states = async || {
        let states = [second.text(STATE).await?, first.text(STATE).await?];
        ensure!(states == ["app 4MB", "reader 7MB a"], "{states:?}");
        second.batch_execute("DEALLOCATE ALL").await?;
        ensure!(first.query_one(&triple, &[&4]).await?.get::<_, i32>(0) == 12);
        Ok(())
    };
    check_states().await?;

    let third = cluster.client().await?;
    third.batch_execute("CREATE TABLE changing (x int8)").await?;
    let old = second.prepare("INSERT INTO changing VALUES ($1)").await?;
    third.batch_execute("ALTER TABLE changing ALTER x TYPE float8").await?;
    let new = third.prepare("INSERT INTO changing VALUES ($1)").await?;
    second.execute(&old, &[&1_i64]).await?;
    third.execute(&new, &[&2.0]).await?;
    ensure!(third.text("SELECT sum(x) FROM changing").await? == "3", "a parameter has got another type");

    let mut preparing = RawClient::connect(cluster, proxy.address, Security::Plain).await?;
    // With the options of the other clients, it takes the connection of their pool.
    preparing.log_in(V3_0, &[("client_encoding", "UTF8")]).await?;
    preparing.send(&[message(b'P', b"s\0SELECT 1\0\0\0"), message(b'H', b"")].concat()).await?;
    preparing.read_until(b'1').await?;
    for number in 0..1100 {
        third.prepare(&format!("SELECT {number}")).await?;
    }
    ensure!(third.text("SELECT count(*) BETWEEN 900 AND 1001 FROM pg_prepared_statements").await? == "t");

    // A session with a lock keeps the only connection, so the others form a queue.
    second.batch_execute("SELECT pg_advisory_lock(1)").await?;
    let mut queue = Vec::new();
    for number in 0..5 {
        let client = cluster.client().await?;
        let sql = format!("INSERT INTO turns (client) VALUES ({number})");
        queue.push(tokio::spawn(async move { client.batch_execute(&sql).await }));
        wait_for_metric(&proxy, "pool_waiting_sessions", number + 1).await?;
    }
    second.batch_execute("SELECT pg_advisory_unlock(1)").await?;
    for client in queue {
        client.await??;
    }
    let order = second.text("SELECT string_agg(client::text, ' ' ORDER BY id) FROM turns").await?;
    ensure!(order == "-1 0 1 2 3 4", "{order}");

    let backend = first.text(BACKEND).await?;
    wait_for_metric(&proxy, "pool_idle_connections", 1).await?;
    admin.batch_execute(&format!("SELECT pg_terminate_backend({backend}, 10000)")).await?;
    wait_for_metric(&proxy, "pool_idle_connections", 0).await?;
    check_states().await.context("after the idle connection was terminated")?;

    let impatient = cluster.start_proxy(1, &["--pool-size=1", "--hold-timeout-ms=1000"]).await?;
    let holder = SqlClient::connect(impatient.address, "app").await?;
    holder.batch_execute("BEGIN").await?;
    ensure!(SqlClient::connect(impatient.address, "app").await?.last_error("SELECT 1").await? == "53300");

    cluster.kill_leader();
    check_states().await.context("after a failover")
}

pub(crate) async fn pools_share_what_the_server_allows(cluster: &ProxiedCluster) -> Result<()> {
    cluster.start_leader().await?;
    cluster.admin().await?.batch_execute("ALTER ROLE app CONNECTION LIMIT 1").await?;
    let proxy = cluster.start_proxy(0, &["--pool-size=5"]).await?;
    let (holder, waiter) = (cluster.client().await?, cluster.client().await?);
    holder.batch_execute("BEGIN").await?;
    let backend = holder.text(BACKEND).await?;
    let release = async {
        let is_refused = async || Ok(metric(&proxy, "server_login_failures_total").await? > 0);
        eventually("a refused login", is_refused).await?;
        Ok(holder.batch_execute("COMMIT").await?)
    };
    let (inherited, ()) = tokio::try_join!(waiter.text(BACKEND), release)?;
    ensure!(inherited == backend);
    // Without the option client_encoding this client has another pool, for which the idle connection must go.
    let mut other = RawClient::logged_in(cluster, proxy.address, Security::Plain).await?;
    ensure!(other.text(BACKEND).await? != backend);
    Ok(())
}

pub(crate) async fn a_roles_limit_spares_other_pools(cluster: &ProxiedCluster) -> Result<()> {
    cluster.start_leader().await?;
    let admin = cluster.admin().await?;
    let password = admin.text("SELECT rolpassword FROM pg_authid WHERE rolname = 'app'").await?;
    admin
        .batch_execute(&format!("CREATE ROLE limited LOGIN CONNECTION LIMIT 1 PASSWORD '{password}'"))
        .await?;
    let proxy = cluster.start_proxy(0, &["--pool-size=2"]).await?;
    let bystanders = [cluster.client().await?, cluster.client().await?];
    for sql in ["BEGIN; SELECT 1", "COMMIT"] {
        for client in &bystanders {
            client.batch_execute(sql).await?;
        }
    }
    let holder = SqlClient::connect(proxy.address, "limited").await?;
    let waiter = SqlClient::connect(proxy.address, "limited").await?;
    holder.batch_execute("BEGIN; SELECT 1").await?;
    let answer = tokio::time::timeout(std::time::Duration::from_secs(4), waiter.text(BACKEND)).await;
    ensure!(answer.is_err() && metric(&proxy, "server_login_failures_total").await? > 0);
    let left = admin.text("SELECT count(*) FROM pg_stat_activity WHERE usename = 'app'").await?;
    ensure!(left == "2", "{left} connections of the other role are left");
    Ok(())
}

/// PostgreSQL turns `'now'` into a constant when it parses a statement.
pub(crate) async fn a_new_statement_gets_no_earlier_time(cluster: &ProxiedCluster) -> Result<()> {
    const HOLD: &str = "BEGIN; SELECT 1";
    cluster.start_leader().await?;
    cluster.start_proxy(0, &["--pool-size=2"]).await?;
    // These two make each client prepare on one connection, and execute on the other.
    let first_holder = cluster.client().await?;
    let second_holder = cluster.client().await?;
    second_holder.batch_execute(HOLD).await?;
    for turn in 1..=2 {
        let client = cluster.client().await?;
        let before = client.text("SELECT now()").await?;
        let statement = client.prepare("SELECT 'now'::timestamptz >= $1::text::timestamptz").await?;
        first_holder.batch_execute(HOLD).await?;
        second_holder.batch_execute("COMMIT").await?;
        let is_fresh: bool = client.query_one(&statement, &[&before]).await?.get(0);
        ensure!(is_fresh, "client {turn} got a time before {before}");
        second_holder.batch_execute(HOLD).await?;
        first_holder.batch_execute("COMMIT").await?;
    }
    Ok(())
}

pub(crate) async fn many_clients_share_few_connections(cluster: &ProxiedCluster) -> Result<()> {
    const CLIENTS: usize = 10_000;
    /// The usual password with one round of hashing. PostgreSQL 15 lacks `scram_iterations`.
    const VERIFIER: &str = "SCRAM-SHA-256$1:MDEyMzQ1Njc4OWFiY2RlZg==\
        $rb2i4FWE8CCi1HDhnBxhv8/uERf3QN6tiTjE4qSdliQ=:gWfVquF9Vgm4YA/KIyjllnL4Zn6B7unP+DKFnilYEAg=";
    let maximum = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum;
    rustix::process::setrlimit(
        rustix::process::Resource::Nofile,
        rustix::process::Rlimit { current: maximum, maximum },
    )?;
    cluster.start_leader().await?;
    let admin = cluster.admin().await?;
    // Otherwise the logins would take minutes.
    admin.batch_execute(&format!("ALTER ROLE app PASSWORD '{VERIFIER}'")).await?;
    let proxy = cluster.start_proxy(0, &["--pool-size=50"]).await?;
    let before = memory(&proxy)?;
    let logins = (0..CLIENTS).map(|_| RawClient::logged_in(cluster, proxy.address, Security::Tls));
    let mut clients: Vec<_> = futures::stream::iter(logins).buffer_unordered(16).try_collect().await?;
    let asks = clients.iter_mut().map(|client| client.text("SELECT pg_backend_pid() FROM pg_sleep(0.001)"));
    let backends: BTreeSet<_> = futures::future::try_join_all(asks).await?.into_iter().collect();
    let each = (memory(&proxy)? - before) / 1024 / CLIENTS;
    println!(
        "{CLIENTS} clients have used {} server connections; {each} KiB for each idle TLS session",
        backends.len()
    );
    ensure!((2..=50).contains(&backends.len()) && each <= 32);
    drop(clients);
    let connections = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'app'";
    eventually("idle connections are closed", async || Ok(admin.text(connections).await? == "0")).await
}
