//! The agent's own SQL sessions over the Unix socket.
//!
//! The agent logs in as the superuser by peer authentication. Its settings are those of
//! [`SessionSettings::of_superuser`]. By default, statements have a timeout on the client and on the server.
//! Tested by `tests/servers/lifecycle.rs` and `tests/servers/session.rs`.

mod startup;
mod version;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio_postgres::error::{DbError, SqlState};
use tokio_postgres::types::{FromSql, ToSql};
use tokio_postgres::{AsyncMessage, Client, Config, NoTls, Row, SimpleQueryMessage, Statement};

use crate::files::layout::Layout;
use crate::settings::SUPERUSER;
use crate::settings::own_sessions::SessionSettings;
use crate::steps::{self, StepKind};
use startup::StartupSocket;
pub(crate) use version::running_major;

/// The `application_name` of the agent's connections. `synchronous_standby_names` must never match it.
pub const APPLICATION_NAME: &str = "matriarch";

/// How long a session in a user's database waits for a lock.
const LOCK_TIMEOUT: &str = "2s";

const UTF8: &str = "UTF8";
/// With this `client_encoding`, the server sends text as it is stored.
const NO_CONVERSION: &str = "SQL_ASCII";

/// Why a session could not be opened. Callers infer the state of the server from the variant.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// No process listens on the socket: the server is down, or is at the very start or end of its run.
    #[error("nobody listens on the socket")]
    Refused(#[source] io::Error),
    /// The server accepts no connections, because it is starting, recovering or stopping (SQLSTATE 57P03).
    #[error("the server does not accept connections yet or any more: {0}")]
    Starting(String),
    /// No answer in time. This proves nothing about the server.
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    /// Another error, such as too many connections or an invalid `pg_hba.conf`.
    #[error("the server refused the session")]
    Failed(#[source] tokio_postgres::Error),
    /// The socket cannot be used, for example because its queue is full. This proves nothing about the server.
    #[error("cannot connect to the socket")]
    Socket(#[source] io::Error),
}

impl ConnectError {
    /// The server's answer, unless that is about a conflict with recovery, a lack of resources, a lock or a
    /// shutdown.
    pub fn lasting_refusal(&self) -> Option<&DbError> {
        let Self::Failed(error) = self else { return None };
        let passes = |code: &str| ["40", "53", "55P03", "57"].iter().any(|class| code.starts_with(class));
        error.as_db_error().filter(|refusal| !passes(refusal.code().code()))
    }

    pub(crate) fn has_code(&self, code: &SqlState) -> bool {
        matches!(self, Self::Failed(error) if error.code() == Some(code))
    }
}

/// Why a statement got no usable answer. The statement may have taken effect anyway.
#[derive(Debug, thiserror::Error)]
pub enum SqlError {
    #[error("cannot {what}")]
    Failed {
        what: &'static str,
        #[source]
        source: tokio_postgres::Error,
    },
    #[error("cannot {what} within {timeout:?}")]
    Timeout { what: &'static str, timeout: Duration },
    #[error("unexpected answer to {what}: {value:?}")]
    Answer { what: &'static str, value: String },
}

impl SqlError {
    /// The SQLSTATE, if the error comes from the server.
    pub fn code(&self) -> Option<&SqlState> {
        match self {
            Self::Failed { source, .. } => source.code(),
            _ => None,
        }
    }
}

/// Dropping a session closes its connection.
#[derive(Debug)]
pub struct Session {
    client: Client,
    driver: JoinHandle<()>,
    timeout: Duration,
    /// The number of statements that have failed, have no answer yet, or were abandoned by their caller.
    unconfirmed: AtomicUsize,
    notices: Arc<AtomicUsize>,
    /// Every query that this session has run, with its prepared statement. `None` if it is not prepared yet.
    statements: Mutex<HashMap<&'static str, Option<Statement>>>,
}

#[derive(Debug, Clone)]
pub struct SessionOptions<'a> {
    pub database: &'a [u8],
    pub encoding: &'static str,
    /// `statement_timeout`; zero means none.
    pub statement_timeout: Duration,
    /// What differs from [`SessionSettings::of_superuser`].
    pub overrides: &'a [(&'static str, &'a str)],
    /// A walsender does not count towards `max_connections`. It runs only [`Session::batch`] and
    /// [`Session::backend_pid`].
    pub is_walsender: bool,
}

impl Default for SessionOptions<'_> {
    fn default() -> Self {
        Self {
            database: SUPERUSER.as_bytes(),
            encoding: UTF8,
            statement_timeout: Duration::from_secs(60),
            overrides: &[],
            is_walsender: false,
        }
    }
}

impl Session {
    /// Connects to the member's own server. `timeout` applies to connecting and to each later statement.
    pub async fn open(layout: &Layout, timeout: Duration) -> Result<Self, ConnectError> {
        let options = SessionOptions { statement_timeout: timeout, ..SessionOptions::default() };
        Self::open_with(layout, timeout, options).await
    }

    /// Like [`Session::open`], for a database in which users also work. The session waits only briefly for
    /// users' locks, and ignores timeouts and the database's parameters that users have configured.
    pub async fn open_database(
        layout: &Layout,
        database: &str,
        timeout: Duration,
    ) -> Result<Self, ConnectError> {
        match Self::open_with_encoding(layout, database.as_bytes(), UTF8, timeout).await {
            // PostgreSQL cannot convert between `MULE_INTERNAL` and UTF-8.
            Err(error) if error.has_code(&SqlState::FEATURE_NOT_SUPPORTED) => {
                Self::open_unconverted(layout, database.as_bytes(), timeout).await
            }
            other => other,
        }
    }

    /// Like [`Session::open_database`], for work that must succeed whatever bytes the names in a database have.
    /// Read them as [`super::raw_text::RawText`].
    pub(crate) async fn open_unconverted(
        layout: &Layout,
        database: &[u8],
        timeout: Duration,
    ) -> Result<Self, ConnectError> {
        Self::open_with_encoding(layout, database, NO_CONVERSION, timeout).await
    }

    async fn open_with_encoding(
        layout: &Layout,
        database: &[u8],
        encoding: &'static str,
        timeout: Duration,
    ) -> Result<Self, ConnectError> {
        // `RESET` would return to the database's value, so these parameters get their built-in defaults.
        const IGNORE_PARAMETERS: &str = "SELECT set_config(name, boot_val, false) FROM pg_settings
                                          WHERE source = 'database' AND context = 'user'";
        let options = SessionOptions {
            database,
            encoding,
            statement_timeout: timeout,
            overrides: &[("lock_timeout", LOCK_TIMEOUT)],
            ..SessionOptions::default()
        };
        let session = Self::open_with(layout, timeout, options).await?;
        match session.rows("ignore the database's parameters", IGNORE_PARAMETERS, &[]).await {
            Ok(_) => Ok(session),
            Err(SqlError::Failed { source, .. }) => Err(classify_connect_error(source, timeout)),
            Err(_) => Err(ConnectError::Timeout(timeout)),
        }
    }

    pub async fn open_with(
        layout: &Layout,
        timeout: Duration,
        options: SessionOptions<'_>,
    ) -> Result<Self, ConnectError> {
        let major = tokio::time::timeout(timeout, running_major(layout)).await;
        let settings = SessionSettings::of_superuser(major.map_err(|_| ConnectError::Timeout(timeout))?)
            .with("statement_timeout", &options.statement_timeout.as_millis().to_string())
            .with_all(options.overrides)
            .options();
        let mut parameters = vec![
            ("user", SUPERUSER.as_bytes()),
            ("database", options.database),
            ("application_name", APPLICATION_NAME.as_bytes()),
            ("client_encoding", options.encoding.as_bytes()),
            ("options", settings.as_bytes()),
        ];
        parameters.extend(options.is_walsender.then_some(("replication", b"database".as_slice())));
        let connect = async {
            let socket =
                StartupSocket::connect(&layout.socket(), &parameters).await.map_err(classify_socket_error)?;
            let connected = Config::new().user(SUPERUSER).connect_raw(socket, NoTls).await;
            connected.map_err(|error| classify_connect_error(error, timeout))
        };
        let (client, mut connection) =
            tokio::time::timeout(timeout, connect).await.map_err(|_| ConnectError::Timeout(timeout))??;
        let notices = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&notices);
        let driver = tokio::spawn(async move {
            while let Some(message) = std::future::poll_fn(|context| connection.poll_message(context)).await {
                match message {
                    Ok(AsyncMessage::Notice(_)) => drop(counted.fetch_add(1, Ordering::AcqRel)),
                    Ok(_) => {}
                    Err(error) => return tracing::debug!(%error, "session ended"),
                }
            }
        });
        let (unconfirmed, statements) = (AtomicUsize::new(0), Mutex::default());
        Ok(Self { client, driver, timeout, unconfirmed, notices, statements })
    }

    /// How many notices and warnings the server has sent.
    pub(crate) fn notices(&self) -> usize {
        self.notices.load(Ordering::Acquire)
    }

    pub fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// Whether the session can be reused: it is open, and every statement has succeeded. If a caller has
    /// stopped waiting for a statement, that statement may still be running and would block the next one.
    pub fn is_reusable(&self) -> bool {
        !self.is_closed() && self.unconfirmed.load(Ordering::Acquire) == 0
    }

    /// Changes the client-side timeout of later statements.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    pub async fn rows(
        &self,
        what: &'static str,
        sql: &'static str,
        parameters: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<Row>, SqlError> {
        let answer = async {
            match self.prepared(sql, !parameters.is_empty()).await? {
                Some(statement) => self.client.query(&statement, parameters).await,
                None => self.client.query_typed(sql, &[]).await,
            }
        };
        self.run_with_timeout(what, answer).await
    }

    pub async fn row(
        &self,
        what: &'static str,
        sql: &'static str,
        parameters: &[&(dyn ToSql + Sync)],
    ) -> Result<Row, SqlError> {
        let answer = async {
            match self.prepared(sql, !parameters.is_empty()).await? {
                Some(statement) => self.client.query_one(&statement, parameters).await,
                None => self.client.query_typed_one(sql, &[]).await,
            }
        };
        self.run_with_timeout(what, answer).await
    }

    /// Returns the prepared statement for `sql`, or `None` if the caller should run `sql` unprepared.
    /// Preparing lets PostgreSQL plan a query only once, but costs a round trip. So a query is prepared on
    /// its second use, or on its first if `at_once` is true.
    async fn prepared(
        &self,
        sql: &'static str,
        at_once: bool,
    ) -> Result<Option<Statement>, tokio_postgres::Error> {
        let before = self.statements.lock().get(sql).cloned();
        let statement = match before {
            Some(Some(statement)) => return Ok(Some(statement)),
            None if !at_once => None,
            Some(None) | None => Some(self.client.prepare(sql).await?),
        };
        self.statements.lock().insert(sql, statement.clone());
        Ok(statement)
    }

    /// The columns that `sql` would return. Does not run it.
    pub(crate) async fn describe(
        &self,
        what: &'static str,
        sql: &'static str,
    ) -> Result<Statement, SqlError> {
        self.run_with_timeout(what, self.client.prepare(sql)).await
    }

    /// The WAL position that `sql` returns as text.
    pub(crate) async fn lsn(&self, what: &'static str, sql: &'static str) -> Result<ha::Lsn, SqlError> {
        let lsn = lsn_column(what, &self.row(what, sql, &[]).await?, 0)?;
        lsn.ok_or_else(|| SqlError::Answer { what, value: "NULL".to_owned() })
    }

    /// The first column of exactly one row.
    pub async fn value<T>(
        &self,
        what: &'static str,
        sql: &'static str,
        parameters: &[&(dyn ToSql + Sync)],
    ) -> Result<T, SqlError>
    where
        T: for<'a> FromSql<'a>,
    {
        column(what, &self.row(what, sql, parameters).await?, 0)
    }

    pub(crate) async fn backend_pid(&self) -> Result<i32, SqlError> {
        const WHAT: &str = "find the session's process";
        let answer = self.run_with_timeout(WHAT, self.client.simple_query("SELECT pg_backend_pid()")).await?;
        let pid = answer.iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => row.try_get(0).ok()??.parse().ok(),
            _ => None,
        });
        pid.ok_or_else(|| SqlError::Answer { what: WHAT, value: format!("{answer:?}") })
    }

    /// Runs statements without parameters, such as DDL. Quote names and literals with [`crate::server::quoting`].
    pub async fn batch(&self, what: &'static str, sql: &str) -> Result<(), SqlError> {
        self.run_with_timeout(what, self.client.batch_execute(sql)).await
    }

    /// Like [`Session::batch`], for statements that contain a password verifier. Turns `track_activities` off
    /// for the rest of the session. Otherwise any role in `pg_monitor` could read the verifier in
    /// `pg_stat_activity`. The session also stops logging, whatever parameters and extensions ask for.
    pub async fn secret_batch(&self, what: &'static str, sql: &str) -> Result<(), SqlError> {
        self.batch("hide the next statement", "SET track_activities = off; SET log_min_messages = panic")
            .await?;
        self.batch(what, sql).await
    }

    async fn run_with_timeout<T>(
        &self,
        what: &'static str,
        work: impl Future<Output = Result<T, tokio_postgres::Error>>,
    ) -> Result<T, SqlError> {
        // Only success decrements the counter again, so it stays raised if this future is dropped.
        self.unconfirmed.fetch_add(1, Ordering::AcqRel);
        match tokio::time::timeout(self.timeout, work).await {
            Ok(Ok(value)) => {
                self.unconfirmed.fetch_sub(1, Ordering::AcqRel);
                steps::report(StepKind::Statement, || what.to_owned());
                Ok(value)
            }
            Ok(Err(source)) => Err(SqlError::Failed { what, source }),
            Err(_) => Err(SqlError::Timeout { what, timeout: self.timeout }),
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // The `driver` task closes the connection once `client` is dropped. But the task first waits for
        // outstanding answers, perhaps forever, so abort it after a second.
        let driver = self.driver.abort_handle();
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) if !self.driver.is_finished() => {
                runtime.spawn(async move {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    driver.abort();
                });
            }
            _ => driver.abort(),
        }
    }
}

pub fn column<T>(what: &'static str, row: &Row, index: usize) -> Result<T, SqlError>
where
    T: for<'a> FromSql<'a>,
{
    row.try_get(index).map_err(|source| SqlError::Failed { what, source })
}

/// Parses an LSN from a text column. `None` for NULL.
pub(crate) fn lsn_column(what: &'static str, row: &Row, index: usize) -> Result<Option<ha::Lsn>, SqlError> {
    let text: Option<String> = column(what, row, index)?;
    text.map(|t| t.parse().map_err(|_| SqlError::Answer { what, value: t })).transpose()
}

fn classify_socket_error(error: io::Error) -> ConnectError {
    match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => ConnectError::Refused(error),
        _ => ConnectError::Socket(error),
    }
}

pub(crate) fn classify_connect_error(error: tokio_postgres::Error, timeout: Duration) -> ConnectError {
    if let Some(db) = error.as_db_error() {
        if *db.code() == SqlState::CANNOT_CONNECT_NOW {
            return ConnectError::Starting(db.message().to_owned());
        }
        return ConnectError::Failed(error);
    }
    let mut cause: Option<&(dyn std::error::Error + 'static)> = std::error::Error::source(&error);
    while let Some(inner) = cause {
        if let Some(io) = inner.downcast_ref::<io::Error>() {
            match io.kind() {
                io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
                    return ConnectError::Refused(io::Error::new(io.kind(), io.to_string()));
                }
                io::ErrorKind::TimedOut => return ConnectError::Timeout(timeout),
                _ => {}
            }
        }
        cause = inner.source();
    }
    ConnectError::Failed(error)
}
