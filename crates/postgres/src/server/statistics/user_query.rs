//! Runs a query that a user has written for metrics.
//!
//! The query logs in as a role of its own, because it could undo a `SET ROLE`. It gets a connection of its own,
//! so that it leaves nothing behind. Only a limited number of bytes is read from that connection, because a
//! single value or error message can have a gigabyte, and an agent without memory would cause a failover.
//! Tested by `tests/servers/statistics.rs`.

mod values;

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;
use tokio_postgres::error::{DbError, SqlState};
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Config, NoTls, SimpleQueryMessage, SimpleQueryRow};

pub use self::values::{Metric, Reading};
use super::Series;
use crate::files::layout::Layout;
use crate::server::session::running_major;
use crate::settings::MONITOR_ROLE;
use crate::settings::own_sessions::SessionSettings;

const MAX_ROWS: usize = 1000;
const MAX_ANSWER_KIB: u64 = 256;
const TIMEOUT: Duration = Duration::from_secs(6);
/// The server gives up a second before the agent does, and notices when the agent has.
const OPTIONS: &[(&str, &str)] = &[
    ("statement_timeout", "5s"),
    ("client_connection_check_interval", "1s"),
    ("lock_timeout", "1s"),
    ("search_path", "pg_catalog,pg_temp"),
    ("default_transaction_read_only", "on"),
    ("client_min_messages", "error"),
    ("max_parallel_workers_per_gather", "0"),
    ("jit", "off"),
];
/// The classes of SQLSTATE whose messages name objects and limits. Others may quote a row.
const HARMLESS_CLASSES: [&str; 10] = ["0A", "25", "28", "3D", "3F", "40", "42", "53", "55", "57"];

#[derive(Debug, Clone, PartialEq)]
pub struct UserQuery {
    pub sql: String,
    /// `sql` runs only in the databases where this query returns true.
    pub predicate: Option<String>,
    /// The columns that become labels.
    pub labels: Vec<String>,
    pub metrics: Vec<Metric>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    pub database: String,
    /// Whether the other databases still give their metrics if this one refuses the query.
    pub is_optional: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum UserQueryError {
    #[error("PostgreSQL does not accept connections")]
    Unreachable(#[source] std::io::Error),
    #[error("in the database {database}: {message}")]
    Server { database: String, code: SqlState, message: String },
    #[error("the connection was lost")]
    Lost,
    #[error("there was no answer within {TIMEOUT:?}; make it cheaper")]
    Timeout,
    #[error("the answer has over {MAX_ROWS} rows or {MAX_ANSWER_KIB} KiB; add a LIMIT, or group the rows")]
    TooLarge,
    #[error("the answer has no column {0}; correct the query or its metrics")]
    NoColumn(String),
    #[error("the column {0} is no number; make it a LABEL, or for an interval write extract(epoch FROM {0})")]
    NotANumber(String),
    #[error("the column {0} is no duration such as 1h30m or 200ms; return a number, and make it a GAUGE")]
    NotADuration(String),
    #[error("the column {0} has a value that its metric_mapping lacks; add it there")]
    NotMapped(String),
    #[error(
        "the columns {0} and {0}_bucket are no histogram; return an array of rising bounds, and one of as many counts"
    )]
    NotAHistogram(String),
    #[error("predicate_query does not answer yes or no; return one boolean column, in at most one row")]
    NotAPredicate,
    #[error(
        "two rows have the same labels; add a LABEL column that tells them apart, such as current_database()"
    )]
    SameLabels,
}

impl UserQuery {
    /// Calls `visit` with one metric after the other. After an error, discard what it got. Returns the refusals
    /// of optional targets.
    pub async fn run(
        &self,
        layout: &Layout,
        targets: &[Target],
        mut visit: impl FnMut(Series),
    ) -> Result<Vec<UserQueryError>, UserQueryError> {
        let (mut rows, mut refusals, mut bytes_left) = (Vec::new(), Vec::new(), MAX_ANSWER_KIB << 10);
        for target in targets {
            let read =
                tokio::time::timeout(TIMEOUT, self.read_rows(layout, &target.database, &mut bytes_left));
            match read.await.map_err(|_| UserQueryError::Timeout)? {
                Ok(more) => rows.extend(more),
                Err(error) if target.is_optional && error.is_refusal() => refusals.push(error),
                Err(error) => return Err(error),
            }
            if rows.len() > MAX_ROWS {
                return Err(UserQueryError::TooLarge);
            }
        }
        let mut labels = Vec::new();
        for row in &rows {
            let own = self.labels.iter().map(|column| Ok(text(row, column)?.unwrap_or_default().to_owned()));
            labels.push(own.collect::<Result<Vec<_>, UserQueryError>>()?);
        }
        if labels.iter().collect::<BTreeSet<_>>().len() < labels.len() {
            return Err(UserQueryError::SameLabels);
        }
        for metric in &self.metrics {
            visit(metric.read_series(&self.labels, rows.iter().zip(&labels))?);
        }
        Ok(refusals)
    }

    async fn read_rows(
        &self,
        layout: &Layout,
        database: &str,
        bytes_left: &mut u64,
    ) -> Result<Vec<SimpleQueryRow>, UserQueryError> {
        let socket = UnixStream::connect(layout.socket()).await.map_err(UserQueryError::Unreachable)?;
        let (reader, writer) = socket.into_split();
        let mut reader = reader.take(*bytes_left);
        let options = SessionSettings::for_users_sql(running_major(layout).await).with_all(OPTIONS).options();
        let mut config = Config::new();
        config.user(MONITOR_ROLE).dbname(database).application_name(MONITOR_ROLE).options(options);
        let answer = async {
            let (client, connection) =
                config.connect_raw(tokio::io::join(&mut reader, writer), NoTls).await?;
            let query = async move {
                client.batch_execute("BEGIN READ ONLY").await?;
                let answer = match self.ask_predicate(&client).await? {
                    Some(true) => Ok(self.ask(&client).await?),
                    Some(false) => Ok(Vec::new()),
                    None => Err(UserQueryError::NotAPredicate),
                };
                client.batch_execute("ROLLBACK").await.map(|()| answer)
            };
            tokio::join!(query, connection).0
        };
        let answer = answer.await;
        *bytes_left = reader.limit();
        answer.map_err(|error| match error.as_db_error() {
            Some(error) => UserQueryError::of_server(database, error),
            None if *bytes_left == 0 => UserQueryError::TooLarge,
            None => UserQueryError::Lost,
        })?
    }

    /// `None` if the answer has another form. So a statement that would end the transaction never runs.
    async fn ask_predicate(&self, client: &Client) -> Result<Option<bool>, tokio_postgres::Error> {
        let Some(sql) = &self.predicate else { return Ok(Some(true)) };
        if !matches!(client.prepare(sql).await?.columns(), [only] if *only.type_() == Type::BOOL) {
            return Ok(None);
        }
        let rows = query_as_text(client, sql).await?;
        Ok((rows.len() <= 1).then(|| rows.iter().any(|row| matches!(row.try_get(0), Ok(Some("t"))))))
    }

    async fn ask(&self, client: &Client) -> Result<Vec<SimpleQueryRow>, tokio_postgres::Error> {
        // Only a single statement can be prepared, and that cannot end its read-only transaction.
        let statement = client.prepare(&self.sql).await?;
        let has_time = statement.columns().iter().any(|column| {
            [Type::TIMESTAMPTZ, Type::TIMESTAMP, Type::DATE].contains(column.type_())
                && self.metrics.iter().any(|it| it.column == column.name())
        });
        // Other queries keep the server's style, which shows in their labels.
        if has_time {
            client.batch_execute("SET LOCAL DateStyle = ISO").await?;
        }
        query_as_text(client, &self.sql).await
    }
}

impl UserQueryError {
    fn of_server(database: &str, error: &DbError) -> Self {
        let code = error.code().clone();
        let mut message = if HARMLESS_CLASSES.iter().any(|class| code.code().starts_with(class)) {
            error.message().chars().take(200).collect()
        } else {
            format!("SQLSTATE {}; PostgreSQL's log has the message", code.code())
        };
        if [SqlState::UNDEFINED_TABLE, SqlState::UNDEFINED_FUNCTION].contains(&code) {
            message.push_str("; write its schema, because search_path has only the catalog");
        } else if code == SqlState::INSUFFICIENT_PRIVILEGE {
            message.push_str("; grant the right to pg_monitor");
        }
        Self::Server { database: database.to_owned(), code, message }
    }

    /// A timeout is none, because it might repeat in each database and hold up the other queries.
    fn is_refusal(&self) -> bool {
        matches!(self, Self::Server { code, .. } if *code != SqlState::QUERY_CANCELED)
    }
}

async fn query_as_text(client: &Client, sql: &str) -> Result<Vec<SimpleQueryRow>, tokio_postgres::Error> {
    let row = |message| if let SimpleQueryMessage::Row(row) = message { Some(row) } else { None };
    Ok(client.simple_query(sql).await?.into_iter().filter_map(row).collect())
}

fn text<'a>(row: &'a SimpleQueryRow, column: &str) -> Result<Option<&'a str>, UserQueryError> {
    row.try_get(column).map_err(|_| UserQueryError::NoColumn(column.to_owned()))
}
