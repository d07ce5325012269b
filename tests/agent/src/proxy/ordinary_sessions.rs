//! What ordinary applications do costs them neither their session in a switchover, nor their pool a connection.

use anyhow::{Context as _, Result, ensure};

use super::fixture::ProxiedCluster;
use super::protocol::probes::{memory, metric};
use super::raw_client::message;

const INSERT: &str = "INSERT INTO rows (note) VALUES ('')";
const SCHEMA: &str = "CREATE TABLE rows (id serial, note text); CREATE VIEW locking AS TABLE rows FOR UPDATE;
    CREATE FUNCTION unused(x text) RETURNS text LANGUAGE sql AS $$SELECT set_config(x, '', false)$$;
    CREATE FUNCTION audit(x text) RETURNS void LANGUAGE sql AS $$INSERT INTO rows (note) VALUES ('Load ' || x)$$;
    CREATE FUNCTION twice(int) RETURNS int IMMUTABLE RETURN 2 * $1;
    CREATE PROCEDURE nothing() LANGUAGE sql AS ''";

/// Proxy 1 has a pool of one connection.
async fn start(cluster: &ProxiedCluster) -> Result<()> {
    cluster.start().await?;
    cluster.start_proxy(1, &["--pool-size=1"]).await?;
    cluster.session(0, &[SCHEMA]).await.map(drop)
}

pub(super) async fn large_statements_and_parameters_are_read(cluster: &ProxiedCluster) -> Result<()> {
    start(cluster).await?;
    let upload = format!("INSERT INTO rows (note) VALUES ('{}')", "x".repeat(10 << 20));
    let mut sessions = Vec::new();
    for proxy in [0, 1, 1] {
        let mut session = cluster.session(proxy, &[&upload, "SELECT audit('a')"]).await?;
        session
            .bind("SELECT set_config($1, $2, $3)", &["app.tenant", &sessions.len().to_string(), "f"])
            .await?;
        session.bind(&upload, &[]).await?;
        sessions.push(session);
    }
    let unknown = cluster.session(0, &["SELECT unused('a.b')"]).await?;
    let run = "CREATE PROCEDURE enter() LANGUAGE sql AS 'SET app.tenant = 3'";
    sessions.push(cluster.session(1, &[run, "CALL enter()"]).await?);
    cluster.switch_over("pg-0", "pg-1").await?;
    for (number, session) in sessions.iter_mut().enumerate() {
        ensure!(session.text("SHOW app.tenant").await? == number.to_string());
    }
    unknown.expect_end("the function, relation or domain unused").await?;

    let searches = async || metric(&cluster.proxy(0), "function_searches_total").await;
    let before = searches().await?;
    let reads = metric(&cluster.proxy(0), "state_reads_total").await?;
    cluster.session(0, &["CALL nothing()"; 20]).await?;
    ensure!(metric(&cluster.proxy(0), "state_reads_total").await? == reads, "a CALL leads to a census");
    ensure!(searches().await? <= before + 1, "a CALL leads to a search");
    Ok(())
}

pub(super) async fn a_block_that_has_only_read_is_carried(cluster: &ProxiedCluster) -> Result<()> {
    start(cluster).await?;
    let (mut carried, mut lost) = (Vec::new(), Vec::new());
    for proxy in [0, 1] {
        let mut session =
            cluster.session(proxy, &["BEGIN READ ONLY", "TABLE rows", "SELECT twice(id) FROM rows"]).await?;
        session.bind("SELECT $1::int", &["1"]).await?;
        carried.push(session);
    }
    for statements in [
        ["BEGIN ISOLATION LEVEL REPEATABLE READ", "TABLE rows"],
        ["BEGIN", "TABLE locking"],
        ["BEGIN", "SET LOCAL work_mem = '9MB'"],
        ["BEGIN", "SELECT pg_advisory_xact_lock(1)"],
    ] {
        lost.push((statements, cluster.session(0, &statements).await?));
    }
    cluster.switch_over("pg-0", "pg-1").await?;
    for (statements, mut session) in lost {
        ensure!(session.sqlstate("SELECT 1").await? == "40001", "{statements:?}");
    }
    for session in &mut carried {
        ensure!(session.text("SELECT current_setting('transaction_read_only')").await? == "on");
    }
    cluster.wait_for_roles("a standby", "pg-1", Some("pg-0")).await?;
    cluster.member("pg-1").kill();
    cluster.change_settings(&serde_json::json!({"failover": {"detectionMs": 2000}}));
    for mut session in carried {
        ensure!(session.sqlstate("SELECT 1").await? == "40001", "after a failover");
    }
    Ok(())
}

pub(super) async fn lastval_follows_its_insert(cluster: &ProxiedCluster) -> Result<()> {
    start(cluster).await?;
    let is_done = std::cell::Cell::new(false);
    let insert = async |proxy| {
        let mut session = cluster.session(proxy, &[]).await?;
        while !is_done.get() {
            let id = session.text(&format!("{INSERT} RETURNING id")).await?;
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
            ensure!(session.text("SELECT lastval()").await? == id);
        }
        Ok(())
    };
    let switch = async {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        cluster.switch_over("pg-0", "pg-1").await.map(|()| is_done.set(true))
    };
    tokio::try_join!(futures::future::try_join_all([0, 1, 1, 1].map(insert)), switch)?;

    cluster.session(1, &["CREATE VIEW counting AS SELECT nextval('rows_id_seq')"]).await?;
    let _reader = cluster.session(1, &["TABLE counting"]).await?;
    ensure!(
        cluster.session(1, &[]).await?.sqlstate("SELECT lastval()").await? == "55000",
        "lastval has leaked"
    );
    Ok(())
}

pub(super) async fn sessions_share_the_texts_of_statements(cluster: &ProxiedCluster) -> Result<()> {
    const SESSIONS: usize = 100;
    start(cluster).await?;
    let parse = |number| {
        message(b'P', format!("s{number}\0SELECT {number}, '{}'\0\0\0", "x".repeat(1000)).as_bytes())
    };
    let request: Vec<u8> = (0..256).flat_map(parse).chain(message(b'S', b"")).collect();
    let (before, mut sessions) = (memory(&cluster.proxy(1))?, Vec::new());
    for _ in 0..SESSIONS {
        let mut session = cluster.session(1, &[]).await?;
        session.send(&request).await?;
        session.read_until(b'Z').await?.body(b'1').context("nothing was prepared")?;
        sessions.push(session);
    }
    let each = (memory(&cluster.proxy(1))? - before) / 1024 / SESSIONS;
    println!("{each} KiB for each session with 256 statements of 1 kB");
    ensure!(each < 128);
    Ok(())
}
