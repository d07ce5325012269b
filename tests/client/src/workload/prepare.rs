//! Creates missing tables, and checks whether the server can report its timeline.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_postgres::error::Severity;

use super::{Dialect, INITIAL_BALANCE, TIMELINE};
use crate::attempt::Workload;
use crate::outcome::Failure;
use crate::session::{ClientSession, Connector};

/// Creates the tables, retrying until `timeout`. `workloads` pairs each workload with its number of accounts
/// or lists.
pub(crate) async fn prepare(
    connector: &Connector,
    table: &str,
    workloads: &[(Workload, i32)],
    timeout: Duration,
) -> anyhow::Result<Dialect> {
    let deadline = Instant::now() + timeout;
    loop {
        let error = match try_prepare(connector, table, workloads).await {
            Ok(dialect) => return Ok(dialect),
            Err(error) => error,
        };
        if Instant::now() >= deadline {
            return Err(error.context(format!("make the table {table}")));
        }
        eprintln!("make the table {table}: {error:#}; trying again");
        sleep(Duration::from_millis(200)).await;
    }
}

async fn try_prepare(
    connector: &Connector,
    table: &str,
    workloads: &[(Workload, i32)],
) -> anyhow::Result<Dialect> {
    let session = connector.open().await?;
    for (workload, size) in workloads {
        for statement in statements(*workload, table, *size) {
            match session.run(&statement, &[]).await {
                Ok(_) => {}
                // Despite `IF NOT EXISTS`, creating a table concurrently can raise a unique violation.
                Err(Failure::Answered(error)) if error.code().is_some_and(|code| code.code() == "23505") => {}
                Err(failure) => anyhow::bail!("{}", failure.text()),
            }
        }
    }
    dialect(&session).await
}

/// Checks whether the server reports its timeline. Some PostgreSQL-compatible servers have no timelines, or
/// refuse the query.
async fn dialect(session: &ClientSession) -> anyhow::Result<Dialect> {
    match session.run(&format!("SELECT {TIMELINE}"), &[]).await {
        Ok(_) => Ok(Dialect { timeline: true }),
        Err(Failure::Answered(error))
            if error.as_db_error().and_then(tokio_postgres::error::DbError::parsed_severity)
                == Some(Severity::Error) =>
        {
            eprintln!("this server reports no timeline, so timelines are not checked: {error}");
            Ok(Dialect { timeline: false })
        }
        Err(failure) => anyhow::bail!("{}", failure.text()),
    }
}

fn statements(workload: Workload, table: &str, size: i32) -> Vec<String> {
    const ROW: &str = "writer text NOT NULL, n bigint NOT NULL";
    const AT: &str = "at timestamptz NOT NULL DEFAULT clock_timestamp()";
    let last = size - 1;
    match workload {
        Workload::Rows => vec![format!("CREATE TABLE IF NOT EXISTS {table} ({ROW}, {AT})")],
        Workload::Transfers => vec![
            format!(
                "CREATE TABLE IF NOT EXISTS {table}_accounts (id int PRIMARY KEY, balance bigint NOT NULL)"
            ),
            format!(
                "INSERT INTO {table}_accounts SELECT id, {INITIAL_BALANCE} FROM generate_series(0, {last}) AS id \
                 ON CONFLICT DO NOTHING"
            ),
            format!(
                "CREATE TABLE IF NOT EXISTS {table}_transfers \
                 ({ROW}, source int NOT NULL, target int NOT NULL, amount bigint NOT NULL, {AT})"
            ),
        ],
        Workload::Appends => vec![
            format!("CREATE TABLE IF NOT EXISTS {table}_lists (id int PRIMARY KEY, length bigint NOT NULL)"),
            format!(
                "INSERT INTO {table}_lists SELECT id, 0 FROM generate_series(0, {last}) AS id ON CONFLICT DO NOTHING"
            ),
            format!(
                "CREATE TABLE IF NOT EXISTS {table}_appends \
                 ({ROW}, list int NOT NULL, position bigint NOT NULL, {AT})"
            ),
        ],
        Workload::Deletes => vec![
            format!("CREATE TABLE IF NOT EXISTS {table}_deletes ({ROW}, {AT})"),
            format!("CREATE INDEX IF NOT EXISTS {table}_deletes_row ON {table}_deletes (writer, n)"),
        ],
    }
}
