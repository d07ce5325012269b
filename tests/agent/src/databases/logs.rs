//! Tests what a member's log says about clients, and that pgaudit and pgBadger work with it.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::names::ports;
use postgres::Session;
use serde_json::{Value, json};
use tokio_postgres::{Client, Config, NoTls};

use crate::objects;
use crate::test_cluster::{TestCluster, WAIT_TIMEOUT, until};

const MANUAL: &str = include_str!("../../../../docs/reference/logs.md");
/// Text that looks like the end of a field, and like a record in either of PostgreSQL's formats.
const AWKWARD: &str = "\",\"pid\":1}\n{\"pid\":1}\npg|1.0|1|1|x|00000|LOG:  x";

pub(crate) async fn records(cluster: &TestCluster) -> Result<()> {
    let client = start(cluster, &json!({"parameters": {"log_statement": "ddl"}})).await?;
    client.batch_execute("CREATE TABLE t (n int PRIMARY KEY)").await?;
    let twice = "INSERT INTO t\nVALUES (1), (1)";
    ensure!(client.batch_execute(twice).await.is_err());
    let error = find_of_client(cluster, "statement", twice).await?;
    ensure!(error["detail"] == "Key (n)=(1) already exists." && error["sqlstate"] == "23505", "{error}");
    ensure!(error["level"] == "ERROR" && error["severity"] == "ERROR", "{error}");

    ensure!(log_in(cluster, AWKWARD).await.is_err());
    ensure!(find(cluster, "user", AWKWARD).await?["severity"] == "FATAL");
    let send_long = async |n: usize| {
        let start = format!("CREATE TABLE long{n} ()");
        log_in(cluster, "app")
            .await?
            .batch_execute(&format!("{start} /* {} */", AWKWARD.repeat(6000)))
            .await?;
        ensure!(find_of_client(cluster, "message", &start).await?["truncated"] == true);
        Ok(())
    };
    futures::future::try_join_all((0..3).map(send_long)).await?;
    let is_invented =
        |it: &Value| it["logger"] == "postgres" && it["pid"].as_u64().is_none_or(|pid| pid == 1);
    ensure!(!read_log(cluster).iter().any(is_invented), "a client's text has become a record");

    let superuser = Session::open(&cluster.member("pg-0").layout, WAIT_TIMEOUT).await?;
    superuser.batch("print", r#"COPY (SELECT '{"user":"printed"}') TO PROGRAM 'cat >&2'"#).await?;
    ensure!(find(cluster, "message", "printed").await?["user"].is_null());
    let read = superuser.batch("read the log", "SELECT pg_read_file(pg_current_logfile())").await;
    ensure!(read.is_err_and(|error| error.code().is_some_and(|code| code.code() == "42501")));

    cluster.change_settings(&json!({"postgres": {"parameters": {"log_error_verbosity": "terse"}}}));
    find(cluster, "message", "log_error_verbosity").await?;
    ensure!(client.batch_execute("INSERT INTO t VALUES (2), (2)").await.is_err());
    ensure!(find_of_client(cluster, "statement", "(2), (2)").await?["detail"].is_null());
    let reloaded = Session::open(&cluster.member("pg-0").layout, WAIT_TIMEOUT).await?;
    let pending = postgres::settings::parameters::pending_restart(&reloaded).await?;
    ensure!(pending.is_empty(), "a reload asks for a restart: {pending:?}");

    cluster.member("pg-0").terminate();
    find(cluster, "message", "the supervisor ends").await?;
    let log = read_log(cluster);
    let last = log.iter().rfind(|it| it["logger"] == "postgres").context("no record")?;
    ensure!(last["message"] == "database system is shut down", "{last}");
    ensure!(!log.iter().any(|it| it["act"] == "slots" && it["level"] == "INFO"), "routine is logged");
    Ok(())
}

pub(crate) async fn tools(cluster: &TestCluster) -> Result<()> {
    let parameters = json!({
        "pgaudit.log": "all", "pgaudit.log_parameter": "on", "log_min_duration_statement": "0",
        "log_transaction_sample_rate": "1", "log_duration": "on", "auto_explain.log_min_duration": "0",
    });
    let libraries = ["pgaudit", "auto_explain"];
    let client =
        start(cluster, &json!({"parameters": parameters, "sharedPreloadLibraries": libraries})).await?;
    let member = cluster.member("pg-0");
    let superuser = Session::open_database(&member.layout, "app", WAIT_TIMEOUT).await?;
    superuser.batch("create the extension", "CREATE EXTENSION pgaudit SCHEMA public").await?;
    let applied = || member.log(true).matches("a Secret was applied").count();
    let before = applied();
    objects::put_app_secret(&cluster.api, "hunter2");
    until("the new password", || if applied() > before { Ok(()) } else { Err("not yet".into()) }).await?;

    client.batch_execute("SELECT pg_sleep(0.1),\n 2 AS slow_marker").await?;
    ensure!(client.batch_execute("SELECT error_marker").await.is_err());
    client.batch_execute("CREATE TABLE orders (); DROP TABLE orders").await?;
    find_of_client(cluster, "message", "DDL,DROP TABLE,TABLE,public.orders").await?;
    let log = member.log(true);
    ensure!(!log.contains("hunter2") && !log.contains("SCRAM-SHA-256$"), "a password is in the log");
    let is_own = |it: &Value| {
        it["application_name"] == postgres::server::session::APPLICATION_NAME && it["sqlstate"] == "00000"
    };
    let own = read_log(cluster).into_iter().find(is_own);
    ensure!(own.is_none(), "a statement of the agent is logged: {own:?}");

    std::fs::write(cluster.root().join("pod.log"), log)?;
    let commands =
        MANUAL.split("```").filter_map(|it| it.strip_prefix("sh\n")).find(|it| it.contains("pgbadger"));
    let script = format!("kubectl() {{ cat pod.log; }}\n{}", commands.context("the manual lacks pgBadger")?);
    let ran = Command::new("sh").args(["-ec", &script]).current_dir(cluster.root()).output()?;
    ensure!(ran.status.success(), "{ran:?}");
    let report = std::fs::read_to_string(cluster.root().join("report.html"))?;
    for expected in ["slow_marker", "error_marker", "web-shop", "42703"] {
        ensure!(report.contains(expected), "pgBadger's report lacks {expected}");
    }
    Ok(())
}

pub(crate) async fn idle(cluster: &TestCluster) -> Result<()> {
    cluster.writer.stop();
    cluster.start_both().await?;
    let count = || cluster.members.iter().map(|it| it.log(true).lines().count()).sum::<usize>();
    for _ in 0..4 {
        let before = count();
        // This is longer than the intervals of slot maintenance and inspection.
        tokio::time::sleep(Duration::from_secs(17)).await;
        if count() == before {
            return Ok(());
        }
    }
    anyhow::bail!("the members keep logging")
}

async fn start(cluster: &TestCluster, postgres: &Value) -> Result<Client> {
    cluster.writer.stop();
    cluster.change_settings(&json!({"postgres": {"hba": ["hostnossl app app 127.0.0.0/8 scram-sha-256"]}}));
    cluster.change_settings(&json!({"postgres": postgres}));
    cluster.member("pg-0").start();
    cluster.wait_for_roles("the first leader", "pg-0", None).await?;
    // The agent checks the passwords once it admits clients.
    find(cluster, "act", "passwords").await?;
    log_in(cluster, "app").await
}

async fn log_in(cluster: &TestCluster, user: &str) -> Result<Client> {
    let mut config = Config::new();
    config.host(cluster.member("pg-0").address.to_string()).port(ports::POSTGRES);
    config.user(user).password("secret").dbname("app").application_name("web-shop");
    let (client, connection) = config.connect(NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

fn read_log(cluster: &TestCluster) -> Vec<Value> {
    // The last line may be half written.
    cluster.member("pg-0").log(true).lines().map_while(|line| serde_json::from_str(line).ok()).collect()
}

async fn find(cluster: &TestCluster, field: &str, text: &str) -> Result<Value> {
    let search =
        || read_log(cluster).into_iter().find(|it| it[field].as_str().is_some_and(|it| it.contains(text)));
    until(text, || search().map(drop).ok_or_else(|| format!("no {field} contains it"))).await?;
    search().context("the record is gone")
}

async fn find_of_client(cluster: &TestCluster, field: &str, text: &str) -> Result<Value> {
    let record = find(cluster, field, text).await?;
    let who = ["user", "dbname", "remote_host", "application_name", "backend"].map(|it| record[it].as_str());
    ensure!(who == ["app", "app", "127.0.0.1", "web-shop", "client backend"].map(Some), "{text}: {who:?}");
    Ok(record)
}
