//! Commits that are in flight when their connection ends get their true outcome.

use std::time::Duration;

use anyhow::{Result, ensure};
use postgres::Session;

use super::clients::{SqlClient, sqlstate};
use super::fixture::{ProxiedCluster, eventually};
use super::raw_client::{self, RawClient, Security};
use crate::objects::LONG_TIMEOUT;
use crate::test_cluster::until;

/// A row in `slow` delays its commit for as long as somebody has locked `gate`.
const TABLES: &str = "
    CREATE TABLE rows (x int);
    CREATE TABLE gate ();
    CREATE TABLE slow (x int);
    CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM FROM gate; RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER pass AFTER INSERT ON slow INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION pass()";
/// A row in `staged` is logged only in its commit, behind `gate`. Reading `herald` sends a notification.
const WITHOUT_WAL: &str = "
    CREATE UNLOGGED TABLE staged (x int);
    CREATE FUNCTION store_row() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN PERFORM FROM gate; INSERT INTO rows VALUES (NEW.x); RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER store AFTER INSERT ON staged INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION store_row();
    CREATE FUNCTION announce() RETURNS text STABLE RETURN pg_notify('news', '')::text;
    CREATE VIEW herald AS SELECT announce()";
const ROWS: &str =
    "SELECT concat('', string_agg(x::text, ',' ORDER BY x)) FROM (TABLE rows UNION ALL TABLE slow) AS it";
/// With the standby's replay paused, such a commit waits although the standby has it.
const WAIT_FOR_REPLAY: &str = "SET synchronous_commit = remote_apply";

pub(super) async fn a_commit_outlives_its_primary(cluster: &ProxiedCluster) -> Result<()> {
    cluster.start().await?;
    let (admin, _gate) = (cluster.admin().await?, close_gate(cluster).await?);
    let without_tickets = cluster.start_proxy(1, &["--resolve-commits=false"]).await?;
    let unresolved = SqlClient::connect(without_tickets.address, "app").await?;
    let mut psql = cluster.psql(cluster.proxy(0).address, "")?;
    psql.line(&format!("{WAIT_FOR_REPLAY}; BEGIN; INSERT INTO rows VALUES (1) RETURNING x")).await?;
    let (simple, extended) = (cluster.client().await?, cluster.client().await?);
    for client in [&simple, &extended, &unresolved] {
        client.batch_execute(WAIT_FOR_REPLAY).await?;
    }
    // The ticket of this block is read with its write, and its `COMMIT` waits for no other.
    let early = cluster.client().await?;
    early.batch_execute(WAIT_FOR_REPLAY).await?;
    early.batch_execute("BEGIN").await?;
    early.execute("INSERT INTO rows VALUES ($1)", &[&8]).await?;
    let mut mixed = RawClient::logged_in(cluster, cluster.proxy(0).address, Security::Plain).await?;
    mixed.run(WAIT_FOR_REPLAY).await?;
    let (block, single) = (begin_slow(cluster, 5).await?, cluster.client().await?);
    let standby = Session::open(&cluster.member("pg-1").layout, LONG_TIMEOUT).await?;
    standby.batch("pause", "SELECT pg_wal_replay_pause()").await?;
    let kill = async {
        wait_for_waits(&admin, "SyncRep", 6).await?;
        wait_for_waits(&admin, "relation", 2).await?;
        let flushed = "SELECT bool_and(flush_lsn >= pg_current_wal_flush_lsn()) FROM pg_stat_replication";
        eventually("the standby has the commits", async || Ok(admin.text(flushed).await? == "t")).await?;
        cluster.kill_leader();
        Ok(standby.batch("resume", "SELECT pg_wal_replay_resume()").await?)
    };
    let outcomes = tokio::try_join!(
        psql.line("\\set QUIET off\nCOMMIT"),
        simple.text("INSERT INTO rows VALUES (2) RETURNING x"),
        async { Ok(extended.execute("INSERT INTO rows VALUES ($1)", &[&3]).await?.to_string()) },
        unresolved.last_error("INSERT INTO rows VALUES (4)"),
        async { sqlstate(block.batch_execute("COMMIT").await.map_err(Into::into)) },
        single.text("INSERT INTO slow VALUES (6) RETURNING x"),
        insert_before_a_query(mixed),
        async { Ok(early.execute("COMMIT", &[]).await?.to_string()) },
        async { kill.await.map(|()| String::new()) },
    )?;
    let outcomes = <[String; 9]>::from(outcomes);
    ensure!(outcomes == ["COMMIT", "2", "1", "08007", "40001", "6", "08007", "0", ""], "{outcomes:?}");
    for client in [simple, extended, block, single, early] {
        let rows = client.text(ROWS).await?;
        ensure!(rows == "1,2,3,4,6,7,8", "{rows}");
    }
    ensure!(psql.line("SHOW synchronous_commit").await? == "remote_apply");
    Ok(())
}

/// Returns the SQLSTATE. The Query commits this row, or since PostgreSQL 18 the Sync, and neither takes a ticket.
async fn insert_before_a_query(mut client: RawClient) -> Result<String> {
    let (insert, query) =
        (raw_client::extended("INSERT INTO rows VALUES (7)", &[]), raw_client::query("SELECT 1"));
    let last = [raw_client::extended("SELECT 2", &[]), raw_client::message(b'S', b"")].concat();
    client.send(&[insert, query, last].concat()).await?;
    Ok(client.read_until(b'E').await?.sqlstate())
}

pub(super) async fn the_same_run_gives_verdicts(cluster: &ProxiedCluster) -> Result<()> {
    // Only then does a cancel end a commit's wait.
    cluster.member("pg-0").remove_commit_guard();
    cluster.start().await?;
    let (admin, gate) = (cluster.admin().await?, close_gate(cluster).await?);
    let signal = async |function: &str, event: &str| {
        wait_for_waits(&admin, event, 1).await?;
        admin
            .text(&format!("SELECT {function}(pid) FROM pg_stat_activity WHERE wait_event = '{event}'"))
            .await
    };
    let terminated = begin_slow(cluster, 1).await?;
    let (error, _) =
        tokio::try_join!(terminated.last_error("COMMIT"), signal("pg_terminate_backend", "relation"))?;
    ensure!(error == "40001", "{error} for a commit that was terminated");
    drop(gate);

    let client = cluster.client().await?;
    client.batch_execute("SET client_min_messages = error").await?;
    let standby = Session::open(&cluster.member("pg-1").layout, LONG_TIMEOUT).await?;
    let receiver: i32 =
        standby.value("find the receiver", "SELECT pid FROM pg_stat_wal_receiver", &[]).await?;
    let receiver = Frozen::new(receiver)?;
    let mut insert = std::pin::pin!(client.text("INSERT INTO rows VALUES (2) RETURNING x"));
    let cancel = async {
        signal("pg_cancel_backend", "SyncRep").await?;
        eventually("a visible commit", async || Ok(admin.text(ROWS).await? == "2")).await?;
        tokio::time::sleep(Duration::from_millis(500)).await;
        anyhow::Ok(())
    };
    tokio::select! {
        early = &mut insert => anyhow::bail!("{early:?} for a commit that no standby has"),
        cancelled = cancel => cancelled?,
    }
    drop(receiver);
    ensure!(insert.await? == "2" && admin.text(ROWS).await? == "2");
    Ok(())
}

/// The commit of such a write waits in the proxy, which must not hide the client's departure from PostgreSQL.
pub(super) async fn a_blocked_write_ends_when_its_client_leaves(cluster: &ProxiedCluster) -> Result<()> {
    cluster.start_leader().await?;
    let (admin, _gate) = (cluster.admin().await?, close_gate(cluster).await?);
    admin.batch_execute("ALTER ROLE app SET client_connection_check_interval = 100").await?;
    let insert = "INSERT INTO gate DEFAULT VALUES";
    let pipeline = [raw_client::extended(insert, &[]), raw_client::message(b'S', b"")].concat();
    let with_goodbye = [raw_client::query(insert), raw_client::message(b'X', b"")].concat();
    for flags in [&[][..], &["--pool-size=1"]] {
        let proxy = cluster.start_proxy(0, flags).await?;
        for request in [&raw_client::query(insert), &pipeline, &with_goodbye] {
            let mut client = RawClient::logged_in(cluster, proxy.address, Security::Plain).await?;
            client.send(request).await?;
            wait_for_waits(&admin, "relation", 1).await?;
            drop(client);
            let blocked = "SELECT count(*) FROM pg_locks WHERE NOT granted";
            eventually("the end of the write", async || Ok(admin.text(blocked).await? == "0")).await?;
        }
    }
    Ok(())
}

/// The WAL of the transaction never reaches the disk, so the agent's first commit gets its id.
pub(super) async fn a_reused_id_proves_nothing(cluster: &ProxiedCluster) -> Result<()> {
    cluster.change_settings(&serde_json::json!({"postgres": {"parameters": {"wal_writer_delay": "10s"}}}));
    cluster.start_leader().await?;
    cluster.start_proxy(0, &[]).await?;
    // The server logs its running transactions now and then, which spoils an attempt.
    for attempt in 0..5 {
        let (admin, _gate) = (cluster.admin().await?, close_gate(cluster).await?);
        let client = begin_slow(cluster, attempt).await?;
        let xid = client.text("SELECT pg_current_xact_id()").await?;
        let kill = async {
            wait_for_waits(&admin, "relation", 1).await?;
            let pid = admin.text("SELECT pid FROM pg_stat_activity WHERE wait_event = 'relation'").await?;
            send(pid.parse()?, rustix::process::Signal::KILL)
        };
        let commit = async { sqlstate(client.batch_execute("COMMIT").await.map_err(Into::into)) };
        let (error, ()) = tokio::try_join!(commit, kill)?;
        ensure!(error == "40001" && client.text(ROWS).await?.is_empty(), "{error} for a lost commit");
        if client.text(&format!("SELECT pg_xact_status('{xid}')")).await? == "committed" {
            return Ok(());
        }
        client.batch_execute("DROP TABLE rows, gate, slow; DROP FUNCTION pass").await?;
    }
    anyhow::bail!("no id was given out again")
}

/// A write to an unlogged table takes an id that the successor gives out again, and `NOTIFY` takes none in time.
pub(super) async fn a_lost_commit_without_wal_is_no_success(cluster: &ProxiedCluster) -> Result<()> {
    // Autovacuum and the background writer would log later ids.
    cluster.change_settings(&serde_json::json!({"postgres": {"parameters": {"autovacuum": "off"}}}));
    cluster.start().await?;
    let (admin, _gate) = (cluster.admin().await?, close_gate(cluster).await?);
    SqlClient::connect(cluster.direct()?, "app").await?.batch_execute(WITHOUT_WAL).await?;
    let writer = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'background writer'";
    let writer = Frozen::new(admin.text(writer).await?.parse()?)?;
    let standby = Session::open(&cluster.member("pg-1").layout, LONG_TIMEOUT).await?;
    standby.batch("pause", "SELECT pg_wal_replay_pause()").await?;
    let commit = async |before: &[&str], last: &'static str| {
        let client = cluster.client().await?;
        for sql in before {
            client.batch_execute(sql).await?;
        }
        anyhow::Ok(tokio::spawn(
            async move { sqlstate(client.batch_execute(last).await.map_err(Into::into)) },
        ))
    };

    // While this commit waits, it holds the lock that every other commit with a notification needs.
    let surviving = [WAIT_FOR_REPLAY, "BEGIN", "INSERT INTO rows VALUES (1)", "NOTIFY news"];
    let mut commits = vec![commit(&surviving, "COMMIT").await?];
    wait_for_waits(&admin, "SyncRep", 1).await?;
    commits.push(commit(&["BEGIN", "INSERT INTO staged VALUES (2)"], "COMMIT").await?);
    wait_for_waits(&admin, "relation", 1).await?;
    let xid = admin.text("SELECT backend_xid FROM pg_stat_activity WHERE wait_event = 'relation'").await?;
    commits.extend([
        commit(&[], "NOTIFY news").await?,
        commit(&[], "SELECT pg_notify('news', '')").await?,
        commit(&["BEGIN", "NOTIFY news", "SELECT 1"], "COMMIT").await?,
        commit(&["BEGIN", "TABLE herald"], "COMMIT").await?,
    ]);
    wait_for_waits(&admin, "object", 4).await?;
    // The next timeline must fork above the tickets.
    let end = admin.text("SELECT pg_switch_wal()").await?;
    let flushed = format!("SELECT bool_and(flush_lsn >= '{end}') FROM pg_stat_replication");
    eventually("the standby has the WAL", async || Ok(admin.text(&flushed).await? == "t")).await?;
    // The proxy must ask only when another transaction has committed under the lost id.
    cluster.proxy(0).signal(rustix::process::Signal::STOP)?;
    cluster.kill_leader();
    drop(writer);
    standby.batch("resume", "SELECT pg_wal_replay_resume()").await?;
    until("the failover", || cluster.status_from("pg-1").map(drop)).await?;
    cluster.admin().await?.text("SELECT pg_current_xact_id()").await?;
    cluster.proxy(0).signal(rustix::process::Signal::CONT)?;

    let outcomes = futures::future::try_join_all(commits).await?.into_iter().collect::<Result<Vec<_>>>()?;
    let client = cluster.client().await?;
    let status = client.text(&format!("SELECT pg_xact_status('{xid}')")).await?;
    ensure!(status == "committed", "the id was not given out again: it is {status}");
    let rows = client.text(ROWS).await?;
    ensure!(rows == "1", "{rows}");
    ensure!(outcomes == ["00000", "08007", "08007", "08007", "08007", "08007"], "{outcomes:?}");
    Ok(())
}

/// Creates the tables, and keeps `gate` locked until the result is dropped.
async fn close_gate(cluster: &ProxiedCluster) -> Result<SqlClient> {
    let owner = SqlClient::connect(cluster.direct()?, "app").await?;
    owner.batch_execute(TABLES).await?;
    owner.batch_execute("BEGIN; LOCK gate").await?;
    // The lock has taken a transaction id, which the next start must find in the WAL.
    cluster.admin().await?.batch_execute("SELECT pg_logical_emit_message(true, 'test', '')").await?;
    Ok(owner)
}

async fn begin_slow(cluster: &ProxiedCluster, row: u8) -> Result<SqlClient> {
    let client = cluster.client().await?;
    client.batch_execute("BEGIN").await?;
    client.batch_execute(&format!("INSERT INTO slow VALUES ({row})")).await?;
    Ok(client)
}

pub(crate) async fn wait_for_waits(admin: &SqlClient, event: &str, count: usize) -> Result<()> {
    let waiting = format!("SELECT count(*) >= {count} FROM pg_stat_activity WHERE wait_event = '{event}'");
    eventually(&format!("{count} waits for {event}"), async || Ok(admin.text(&waiting).await? == "t")).await
}

/// A process that is stopped until this is dropped.
struct Frozen(i32);

impl Frozen {
    fn new(pid: i32) -> Result<Self> {
        send(pid, rustix::process::Signal::STOP).map(|()| Self(pid))
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        let _ = send(self.0, rustix::process::Signal::CONT);
    }
}

fn send(pid: i32, signal: rustix::process::Signal) -> Result<()> {
    let pid = rustix::process::Pid::from_raw(pid).ok_or_else(|| anyhow::anyhow!("no process"))?;
    Ok(rustix::process::kill_process(pid, signal)?)
}
