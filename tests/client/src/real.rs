//! Tests the client against real PostgreSQL servers, which each test starts. The client logs its writes, and
//! its `check` command compares the logs with the database. The check must pass on intact data, and must
//! detect every kind of damage.
//!
//! The tests use the PostgreSQL installations listed in `MATRIARCH_POSTGRES`.

mod server;

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

use crate::arguments::ClientCommand;
use server::{HANG_TIMEOUT, ThrowawayServer, programs};

struct RunningClient {
    task: JoinHandle<anyhow::Result<ExitCode>>,
    port: u16,
}

impl RunningClient {
    fn start(logs: &Path, server: &ThrowawayServer, more: &str) -> Self {
        let port = loopback::port().unwrap();
        let line = format!(
            "matriarch-client write --url {} --log-dir {} --listen 127.0.0.1:{port} {LONG_TIMEOUTS} {more}",
            server.url(),
            logs.display()
        );
        let command = ClientCommand::try_parse_from(line.split_whitespace()).unwrap();
        Self { task: tokio::spawn(command.run()), port }
    }

    async fn page(&self, page: &str) -> std::io::Result<Value> {
        Ok(serde_json::from_str(&self.text(page).await?).unwrap())
    }

    async fn text(&self, page: &str) -> std::io::Result<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).await?;
        stream.write_all(format!("GET /{page} HTTP/1.1\r\n\r\n").as_bytes()).await?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await?;
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.starts_with("HTTP/1.1 200 "), "{page}: {text}");
        Ok(body.to_owned())
    }

    /// Waits until every log has at least `wanted` attempts with this outcome.
    async fn until(&self, outcome: &str, wanted: u64) {
        let start = Instant::now();
        loop {
            let logs = self.page("summary").await;
            let enough = |log: &Value| log[outcome].as_u64().unwrap() >= wanted;
            if logs.as_ref().is_ok_and(|logs| logs.as_array().unwrap().iter().all(enough)) {
                return;
            }
            assert!(
                start.elapsed() < HANG_TIMEOUT && !self.task.is_finished(),
                "{wanted} {outcome}: {logs:?}"
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn end(self) -> Value {
        self.page("stop").await.unwrap();
        let report = self.page("report").await.unwrap();
        self.task.abort();
        report
    }
}

async fn check(logs: &Path, server: &ThrowawayServer) -> ExitCode {
    let line =
        format!("matriarch-client check --url {} --log-dir {} --format text", server.url(), logs.display());
    ClientCommand::try_parse_from(line.split_whitespace()).unwrap().run().await.unwrap()
}

/// Like [`check`], but returns the full report.
async fn report(logs: &Path, server: &ThrowawayServer) -> Value {
    use crate::arguments::check::{gather, logs_in};
    let connector = crate::session::Connector::for_test(&server.url(), HANG_TIMEOUT);
    let logs = gather(&logs_in(logs).unwrap(), Duration::ZERO).unwrap();
    serde_json::to_value(logs.judge(&connector).await.unwrap()).unwrap()
}

fn writer<'a>(report: &'a Value, prefix: &str) -> &'a Value {
    let named = |log: &&Value| log["writer"].as_str().unwrap().starts_with(prefix);
    report["writers"].as_array().unwrap().iter().find(named).unwrap()
}

/// Long timeouts, so that a slow machine does not fail the tests.
const LONG_TIMEOUTS: &str = "--connect-timeout 60s --statement-timeout 60s --observe-timeout 60s";
const ALL_WORKLOADS: &str =
    "--kept 20ms --fresh 100ms --transfers 20ms --appends 20ms --lists 1 --deletes 20ms";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
async fn timed_every_workload_is_clean_and_each_broken_promise_is_seen() {
    for programs in programs() {
        let (server, logs) = (ThrowawayServer::new(&programs).await, tempfile::tempdir().unwrap());
        let members = format!("--observe 127.0.0.1:{},127.0.0.1:{}", server.port, loopback::port().unwrap());
        let pinned = format!("--pin 127.0.0.1:{} --sync 100ms", server.port);
        let client =
            RunningClient::start(logs.path(), &server, &format!("{ALL_WORKLOADS} {pinned} {members}"));
        client.until("ok", 15).await;
        // A second client runs serializable transfers on the same accounts as the first client.
        let options = "--id b --transfers 10ms --isolation serializable --connections both";
        let serializable = RunningClient::start(logs.path(), &server, options);
        serializable.until("ok", 10).await;
        serializable.page("stop").await.unwrap();
        serializable.task.abort();
        let appends = client.text("log?workload=appends").await.unwrap();
        let heads = appends.lines().filter(|line| line.contains("\"writer\"")).count();
        assert!(heads == 1 && appends.contains("\"position\":15"), "{appends}");
        assert!(client.text("log").await.unwrap().contains("\"observer\""));
        let own = client.end().await;
        assert_eq!(own["clean"], true, "{own}");
        assert_eq!(own["writers"].as_array().unwrap().len(), 6);
        assert_eq!(own["unjudged"].as_array().unwrap().len(), 0, "{own}");
        let seen = |at: usize| &own["observed"][at]["runs"][0];
        assert_eq!((seen(0)["role"].as_str(), seen(0)["timeline"].as_u64()), (Some("primary"), Some(1)));
        assert_eq!(seen(1)["role"], "unknown");
        assert_eq!(seen(1)["listener"], "refused");
        assert_eq!(check(logs.path(), &server).await, ExitCode::SUCCESS);

        // Damage the data in each way that the check must detect.
        let resurrect = "INSERT INTO t_deletes SELECT writer, 3 FROM t_deletes GROUP BY writer";
        let reverse = "UPDATE t_appends SET position = 1000 - position WHERE position BETWEEN 4 AND 9";
        for (broken, count, sql) in [
            ("kept_", "lost", "DELETE FROM t WHERE n = 7"),
            ("kept_", "duplicated", "INSERT INTO t SELECT * FROM t WHERE n = 8"),
            ("kept_", "phantom", "INSERT INTO t SELECT writer, 1000000 FROM t GROUP BY writer"),
            ("deletes_", "resurrected", resurrect),
            ("transfers_", "lost", "DELETE FROM t_transfers WHERE n = 7"),
            ("transfers_", "unbalanced", "UPDATE t_accounts SET balance = balance + 1 WHERE id = 0"),
            ("appends_", "holes", "DELETE FROM t_appends WHERE position = 2"),
            ("appends_", "moved", "UPDATE t_appends SET position = -position WHERE position = 3"),
            ("appends_", "reordered", reverse),
        ] {
            server.app(sql).await;
            let found = report(logs.path(), &server).await;
            assert!(writer(&found, broken)[count].as_u64().unwrap() > 0, "{broken} {count}: {found}");
        }
        assert_eq!(check(logs.path(), &server).await, ExitCode::FAILURE);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
async fn timed_a_cancelled_wait_for_a_standby_is_acknowledged_and_its_loss_is_seen_p2() {
    for programs in programs() {
        let (server, logs) = (ThrowawayServer::new(&programs).await, tempfile::tempdir().unwrap());
        let options = "--cancel-after 50ms --kept 20ms --transfers 20ms --appends 20ms --deletes 20ms";
        let client = RunningClient::start(logs.path(), &server, options);
        client.until("ok", 1).await;
        let standby = server.standby().await;
        standby.sql("SELECT pg_promote()").await;
        server.sql("ALTER SYSTEM SET synchronous_standby_names = 'nobody'").await;
        server.sql("SELECT pg_reload_conf()").await;
        server.until("SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'SyncRep'", "t").await;

        // From now on, only a cancel request ends a commit.
        let summary = client.page("summary").await.unwrap();
        let so_far = summary.as_array().unwrap().iter().map(|log| log["ok"].as_u64().unwrap()).max().unwrap();
        client.until("ok", so_far + 3).await;
        let own = client.end().await;
        assert_eq!(own["clean"], true, "{own}");
        let failed_over = report(logs.path(), &standby).await;
        for prefix in ["kept_", "transfers_", "appends_", "deletes_"] {
            assert_eq!(writer(&own, prefix)["unknown"], 0, "{own}");
            assert!(writer(&failed_over, prefix)["lost"].as_u64().unwrap() >= 2, "{prefix}: {failed_over}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL: cargo xtask test postgres"]
async fn timed_a_superseded_primary_that_goes_on_is_seen_and_what_it_acknowledged_is_lost() {
    for programs in programs() {
        let (old, logs) = (ThrowawayServer::new(&programs).await, tempfile::tempdir().unwrap());
        let client = RunningClient::start(logs.path(), &old, "--kept 20ms --fresh 100ms");
        client.until("ok", 5).await;
        let new = old.standby().await;
        let pin = format!("--id b --pin-every 20ms --pin 127.0.0.1:{}", old.port);
        let observe = format!("--observe 127.0.0.1:{},127.0.0.1:{}", old.port, new.port);
        let pinned = RunningClient::start(logs.path(), &old, &format!("{pin} {observe}"));
        pinned.until("ok", 10).await;
        client.page("stop").await.unwrap();
        client.task.abort();

        // Promote the standby without fencing the old primary.
        new.sql("SELECT pg_promote()").await;
        new.until("SELECT pg_is_in_recovery()", "f").await;
        let after =
            RunningClient::start(logs.path(), &new, "--id c --kept 20ms --fresh 100ms --appends 20ms");
        after.until("ok", 10).await;
        let so_far = pinned.page("summary").await.unwrap()[0]["ok"].as_u64().unwrap();
        pinned.until("ok", so_far + 10).await;
        assert_eq!(after.end().await["clean"], true, "by itself it is clean");
        pinned.end().await;

        let report = report(logs.path(), &new).await;
        let stale = writer(&report, "pin1_");
        assert!(stale["stale"].as_u64().unwrap() >= 9 && stale["lost"].as_u64().unwrap() >= 9, "{stale}");
        assert_eq!(writer(&report, "kept_c_")["stale"], 0, "{report}");
        assert!(report["primaries"]["two_ms"].as_u64().unwrap() > 0, "{}", report["primaries"]);
        let timelines: Vec<_> =
            report["members"]["reigns"].as_array().unwrap().iter().map(|reign| &reign["timeline"]).collect();
        assert_eq!(timelines, [1, 2], "{}", report["members"]);
        assert_eq!(check(logs.path(), &new).await, ExitCode::FAILURE);
    }
}
