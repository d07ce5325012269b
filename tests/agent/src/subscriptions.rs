//! A subscription confirms only what every later primary has (S10), with its default options and without
//! `logicalReplication`.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use postgres::command::program::PgProgram;
use postgres::{Layout, Session};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use crate::member::LocalMember;
use crate::objects::LONG_TIMEOUT;
use crate::test_cluster::{TestCluster, postgres_binaries, until};

const TABLE: &str = "CREATE TABLE public.copied (i int PRIMARY KEY)";
const ROWS: &str = "SELECT array_agg(i ORDER BY i)::text FROM public.copied";
const TIMEOUTS: &str = "SELECT concat_ws(' ', current_setting('wal_sender_timeout'),
    current_setting('wal_receiver_timeout'), current_setting('wal_retrieve_retry_interval'))";

pub(crate) async fn scenario(cluster: &TestCluster) -> Result<()> {
    cluster.writer.stop();
    let (publisher, ()) = tokio::try_join!(Publisher::start(cluster), cluster.start_both())?;
    let (first, second) = (cluster.member("pg-0"), cluster.member("pg-1"));
    subscribe(first, &publisher).await?;
    wait_for(&first.layout, TIMEOUTS, "1min 1min 1s").await?;
    wait_for(&second.layout, TIMEOUTS, "1min 5s 100ms").await?;

    wait_for_event(cluster, first, "DurabilityLowered").await?;
    let log = first.log(true);
    ensure!(
        log.contains(r#"subscription \"lossy\" in database"#)
            && !log.contains(r#"subscription \"A copy\" in database"#),
        "a wrong warning"
    );

    cluster.change_settings(&json!({"durability": {"whenShort": "block"}}));
    wait_for(&first.layout, "SELECT (sync_state <> 'async')::text FROM pg_stat_replication", "true").await?;
    replicate(&publisher, [first, second], 1).await?;
    first.kill();
    // The promoted member keeps its gate closed while it has no standby. Another agent process must open it.
    cluster.change_settings(&json!({"failover": {"detectionMs": 2000}}));
    wait_for_log(second, r#"definition of service \"matriarch\" not found"#).await?;
    second.kill_agent();
    first.start();
    cluster.wait_for_roles("the former leader as a standby", "pg-1", Some("pg-0")).await?;
    replicate(&publisher, [first, second], 2).await?;

    die_with_unreplicated_row(&publisher, second, first, 3).await?;
    // With `block`, a restarted standby would wait for the leader's volume without a limit.
    cluster.change_settings(&json!({"durability": {"whenShort": "continue"}}));
    first.start();
    until("the failover", || cluster.status_from("pg-0").map(drop)).await?;
    publisher.insert(4).await?;
    wait_for(&first.layout, ROWS, "{1,2,3,4}").await?;
    wait_for(&first.layout, TIMEOUTS, "1min 1min 1s").await?;
    ensure!(
        cluster.members.iter().all(|it| !it.log(true).contains("somebody had changed")),
        "a false report"
    );
    Ok(())
}

async fn subscribe(leader: &LocalMember, publisher: &Publisher) -> Result<()> {
    let source = format!(
        "CONNECTION 'host={} user=postgres dbname=app' PUBLICATION copied",
        publisher.layout.socket_directory().display()
    );
    run(&leader.layout, TABLE).await?;
    for (name, options) in [
        ("A copy", "slot_name = copied, copy_data = false, disable_on_error"),
        ("lossy", "synchronous_commit = local, connect = false"),
    ] {
        run(&leader.layout, &format!(r#"CREATE SUBSCRIPTION "{name}" {source} WITH ({options})"#)).await?;
    }
    Ok(())
}

async fn replicate(publisher: &Publisher, members: [&LocalMember; 2], row: i32) -> Result<()> {
    publisher.insert(row).await?;
    for member in members {
        wait_for(&member.layout, "SELECT max(i)::text FROM public.copied", &row.to_string()).await?;
    }
    Ok(())
}

/// Afterwards both members are down, and only the leader has `row`.
async fn die_with_unreplicated_row(
    publisher: &Publisher,
    leader: &LocalMember,
    standby: &LocalMember,
    row: i32,
) -> Result<()> {
    standby.kill();
    publisher.insert(row).await?;
    let waits = "SELECT wait_event FROM pg_stat_activity JOIN pg_stat_subscription USING (pid)";
    wait_for(&leader.layout, waits, "SyncRep").await?;
    kill_only_postmaster(leader).await?;
    leader.kill();
    Ok(())
}

/// The frozen supervisor leaves the orphaned worker time to confirm its row.
async fn kill_only_postmaster(leader: &LocalMember) -> Result<()> {
    let lock_file = std::fs::read_to_string(leader.layout.data().join("postmaster.pid"))?;
    let postmaster = Pid::from_raw(lock_file.lines().next().unwrap().parse()?).unwrap();
    let supervisor = Pid::from_raw(leader.supervisor().unwrap().cast_signed()).unwrap();
    kill_process(supervisor, Signal::STOP)?;
    kill_process(postmaster, Signal::KILL)?;
    tokio::time::sleep(Duration::from_millis(500)).await;
    kill_process(supervisor, Signal::CONT)?;
    until("the end of the worker", || {
        leader.process("logical replication apply").map_or(Ok(()), |pid| Err(pid.to_string()))
    })
    .await
}

/// A plain server that listens only on its socket.
struct Publisher {
    layout: Layout,
    postmaster: Child,
}

impl Publisher {
    async fn start(cluster: &TestCluster) -> Result<Self> {
        let (binaries, directory) = (postgres_binaries(), cluster.root().join("publisher"));
        let layout = Layout::new(&directory).with_socket(&directory, api::names::ports::POSTGRES);
        let initdb = PgProgram::new(binaries.program("initdb")).option("-D", layout.data());
        initdb.option("-U", "postgres").arg("--no-sync").run(LONG_TIMEOUT, |_| {}).await?;
        let postmaster = Command::new(binaries.program("postgres"))
            .args(["--wal_level=logical", "--listen_addresses=", "--fsync=off", "-k"])
            .arg(directory)
            .env("PGDATA", layout.data())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        let publisher = Self { layout, postmaster };
        let session = retry(async || Ok(Session::open(&publisher.layout, LONG_TIMEOUT).await?)).await?;
        session.batch("create the database", "CREATE DATABASE app").await?;
        let publish = "CREATE PUBLICATION copied FOR TABLE public.copied";
        run(&publisher.layout, &format!("{TABLE}; {publish}")).await?;
        Ok(publisher)
    }

    async fn insert(&self, row: i32) -> Result<()> {
        run(&self.layout, &format!("INSERT INTO public.copied VALUES ({row})")).await
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        let _ = self.postmaster.kill();
        let _ = self.postmaster.wait();
    }
}

async fn run(server: &Layout, statement: &str) -> Result<()> {
    Ok(Session::open_database(server, "app", LONG_TIMEOUT).await?.batch("run a statement", statement).await?)
}

async fn retry<T>(attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        let outcome = attempt().await;
        if outcome.is_ok() || start.elapsed() > LONG_TIMEOUT {
            return outcome;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn wait_for(server: &Layout, query: &'static str, expected: &str) -> Result<()> {
    retry(async || {
        let session = Session::open_database(server, "app", LONG_TIMEOUT).await?;
        let found: String = session.value(query, query, &[]).await?;
        ensure!(found == expected, "{query}: {found} instead of {expected}");
        Ok(())
    })
    .await
}

async fn wait_for_log(member: &LocalMember, text: &str) -> Result<()> {
    until(text, || member.log(true).contains(text).then_some(()).ok_or_else(|| member.name.clone())).await
}

async fn wait_for_event(cluster: &TestCluster, member: &LocalMember, reason: &str) -> Result<()> {
    until(reason, || {
        cluster.api.has_event(&member.name, reason).then_some(()).ok_or_else(|| "no Event".to_owned())
    })
    .await
}
