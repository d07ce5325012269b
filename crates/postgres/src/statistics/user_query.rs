//! Runs a query that a user has written for metrics.
//!
//! The query logs in as a role of its own, because it could undo a `SET ROLE`. It gets a connection of its own,
//! so that it leaves nothing behind. Only a limited number of bytes is read from that connection, because a
//! single value or error message can have a gigabyte, and an agent without memory would cause a failover.
//! Tested by `tests/servers/statistics.rs`.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;
use tokio_postgres::{Config, NoTls, SimpleQueryMessage, SimpleQueryRow};

use super::Series;
use crate::layout::Layout;
use crate::settings::MONITOR_ROLE;

const MAX_ROWS: usize = 1000;
const MAX_ANSWER_KIB: u64 = 256;
const TIMEOUT: Duration = Duration::from_secs(6);
/// The server gives up a second before the agent does, and notices when the agent has.
const OPTIONS: &str = "-c statement_timeout=5s -c client_connection_check_interval=1s -c lock_timeout=1s \
                       -c search_path=pg_catalog,pg_temp -c default_transaction_read_only=on \
                       -c client_min_messages=error -c max_parallel_workers_per_gather=0 -c jit=off";
/// The classes of SQLSTATE whose messages name objects and limits. Others may quote a row.
const HARMLESS_CLASSES: [&str; 10] = ["0A", "25", "28", "3D", "3F", "40", "42", "53", "55", "57"];

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Usage {
    Label,
    Gauge,
    Counter,
    Discard,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserQuery {
    /// A metric's name is this, an underscore, and the name of the column.
    pub name: String,
    pub sql: String,
    pub columns: Vec<(String, Usage)>,
    pub databases: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum UserQueryError {
    #[error("PostgreSQL does not accept connections")]
    Unreachable(#[source] std::io::Error),
    #[error("in the database {database}: {message}")]
    Server { database: String, message: String },
    #[error("the connection was lost")]
    Lost,
    #[error("there was no answer within {TIMEOUT:?}; make it cheaper")]
    Timeout,
    #[error("the answer has over {MAX_ROWS} rows or {MAX_ANSWER_KIB} KiB; add a LIMIT, or group the rows")]
    TooLarge,
    #[error("the answer has no column {0}; correct the query or its metrics")]
    NoColumn(String),
    #[error("the column {0} is no number; make it a LABEL, or for a time write extract(epoch FROM {0})")]
    NotANumber(String),
    #[error(
        "two rows have the same labels; add a LABEL column that tells them apart, such as current_database()"
    )]
    SameLabels,
}

impl UserQuery {
    /// The metrics that the query gives, without samples, each with its column.
    pub fn metrics(&self) -> impl Iterator<Item = (&str, Series)> {
        let values = self.columns.iter().filter(|(_, usage)| matches!(usage, Usage::Gauge | Usage::Counter));
        values.map(|(column, usage)| {
            let series = Series {
                name: format!("{}_{column}", self.name),
                is_counter: *usage == Usage::Counter,
                label_names: self.labels().map(str::to_owned).collect(),
                samples: Vec::new(),
            };
            (column.as_str(), series)
        })
    }

    fn labels(&self) -> impl Iterator<Item = &str> {
        self.columns.iter().filter(|(_, usage)| *usage == Usage::Label).map(|(column, _)| column.as_str())
    }

    /// Calls `visit` with one metric after the other. After an error, discard what it got.
    pub async fn run(&self, layout: &Layout, mut visit: impl FnMut(Series)) -> Result<(), UserQueryError> {
        let (mut rows, mut bytes_left) = (Vec::new(), MAX_ANSWER_KIB << 10);
        for database in &self.databases {
            let read = tokio::time::timeout(TIMEOUT, read_rows(layout, database, &self.sql, &mut bytes_left));
            rows.extend(read.await.map_err(|_| UserQueryError::Timeout)??);
            if rows.len() > MAX_ROWS {
                return Err(UserQueryError::TooLarge);
            }
        }
        let mut labels = Vec::new();
        for row in &rows {
            let own = self.labels().map(|column| Ok(text(row, column)?.unwrap_or_default().to_owned()));
            labels.push(own.collect::<Result<Vec<_>, UserQueryError>>()?);
        }
        if labels.iter().collect::<BTreeSet<_>>().len() < labels.len() {
            return Err(UserQueryError::SameLabels);
        }
        for (column, mut series) in self.metrics() {
            for (row, labels) in rows.iter().zip(&labels) {
                // NULL is unknown, so it gives no sample.
                let value = match text(row, column)? {
                    None => continue,
                    Some("t") => 1.0,
                    Some("f") => 0.0,
                    Some(number) => {
                        number.parse().map_err(|_| UserQueryError::NotANumber(column.to_owned()))?
                    }
                };
                series.samples.push((labels.clone(), value));
            }
            visit(series);
        }
        Ok(())
    }
}

fn text<'a>(row: &'a SimpleQueryRow, column: &str) -> Result<Option<&'a str>, UserQueryError> {
    row.try_get(column).map_err(|_| UserQueryError::NoColumn(column.to_owned()))
}

async fn read_rows(
    layout: &Layout,
    database: &str,
    sql: &str,
    bytes_left: &mut u64,
) -> Result<Vec<SimpleQueryRow>, UserQueryError> {
    let socket = UnixStream::connect(layout.socket()).await.map_err(UserQueryError::Unreachable)?;
    let (reader, writer) = socket.into_split();
    let mut reader = reader.take(*bytes_left);
    let mut config = Config::new();
    config.user(MONITOR_ROLE).dbname(database).application_name(MONITOR_ROLE).options(OPTIONS);
    let answer = async {
        let (client, connection) = config.connect_raw(tokio::io::join(&mut reader, writer), NoTls).await?;
        let query = async move {
            // Only a single statement can be prepared, and that cannot end its read-only transaction.
            client.batch_execute("BEGIN READ ONLY").await?;
            let _statement = client.prepare(sql).await?;
            let answer = client.simple_query(sql).await?;
            client.batch_execute("ROLLBACK").await.map(|()| answer)
        };
        tokio::join!(query, connection).0
    };
    let answer = answer.await;
    *bytes_left = reader.limit();
    let messages = answer.map_err(|error| match error.as_db_error() {
        Some(error) => {
            let code = error.code().code();
            let message = if HARMLESS_CLASSES.iter().any(|class| code.starts_with(class)) {
                error.message().chars().take(200).collect()
            } else {
                format!("SQLSTATE {code}; PostgreSQL's log has the message")
            };
            UserQueryError::Server { database: database.to_owned(), message }
        }
        None if *bytes_left == 0 => UserQueryError::TooLarge,
        None => UserQueryError::Lost,
    })?;
    let row = |message| if let SimpleQueryMessage::Row(row) = message { Some(row) } else { None };
    Ok(messages.into_iter().filter_map(row).collect())
}
