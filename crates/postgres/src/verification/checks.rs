//! Runs users' SQL checks on a restored database. A check is a query that must return true.
//!
//! Checks log in as an ordinary role. `SET ROLE` in a superuser's session would not be enough, because SQL
//! there can always regain superuser rights. The gate is closed while checks run, so `pg_hba.conf` gets one
//! extra line that admits this role. Each check must be a single statement and runs in a read-only
//! transaction. Tested by `tests/servers/checks.rs`.

use std::time::Duration;

use tokio::task::JoinHandle;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Column, Config, NoTls};

use crate::command::stall::{Sample, Stalled, run_unless_stalled};
use crate::files::layout::Layout;
use crate::server::session::{APPLICATION_NAME, ConnectError, classify_connect_error, running_major};
use crate::settings::own_sessions::SessionSettings;

/// Why a check failed or could not be run.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    #[error("no session as {role:?}")]
    Connect { role: String, source: ConnectError },
    #[error(
        "the role {0:?} is a superuser, and checks run only as an ordinary role: ALTER ROLE … NOSUPERUSER"
    )]
    Superuser(String),
    /// The statement has parameters, PostgreSQL rejected it, or the connection failed.
    #[error("{0}")]
    Refused(String),
    #[error("it returns {0}, not one row whose first column is true")]
    NotTrue(&'static str),
    #[error(transparent)]
    Stalled(#[from] Stalled),
}

/// A session for running checks, logged in as an ordinary role.
#[derive(Debug)]
pub struct CheckSession {
    client: Client,
    driver: JoinHandle<()>,
    process: i32,
}

impl Drop for CheckSession {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

impl CheckSession {
    /// Logs in to the local server. Fails if that takes longer than `timeout` or if the role is a superuser.
    pub async fn open(
        layout: &Layout,
        database: &str,
        role: &str,
        timeout: Duration,
    ) -> Result<Self, CheckError> {
        let failed = |source| CheckError::Connect { role: role.to_owned(), source };
        let opened = tokio::time::timeout(timeout, Self::connect(layout, database, role, timeout)).await;
        let (session, is_superuser) =
            opened.map_err(|_| failed(ConnectError::Timeout(timeout)))?.map_err(failed)?;
        if is_superuser { Err(CheckError::Superuser(role.to_owned())) } else { Ok(session) }
    }

    async fn connect(
        layout: &Layout,
        database: &str,
        role: &str,
        timeout: Duration,
    ) -> Result<(Self, bool), ConnectError> {
        // Names are schema-qualified, because objects in the role's `search_path` could shadow them.
        const IDENTIFY: &str =
            "SELECT pg_catalog.pg_backend_pid(), pg_catalog.current_setting('is_superuser')";
        let mut config = Config::new();
        config
            .host_path(layout.socket_directory())
            .port(layout.port())
            .user(role)
            .dbname(database)
            .application_name(APPLICATION_NAME)
            .options(SessionSettings::for_users_sql(running_major(layout).await).options());
        let failed = |error| classify_connect_error(error, timeout);
        let (client, connection) = config.connect(NoTls).await.map_err(failed)?;
        let driver = tokio::spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "session ended");
            }
        });
        let mut session = Self { client, driver, process: 0 };
        let row = session.client.query_one(IDENTIFY, &[]).await.map_err(failed)?;
        session.process = row.try_get(0).map_err(failed)?;
        let is_superuser: String = row.try_get(1).map_err(failed)?;
        Ok((session, is_superuser != "off"))
    }

    /// The backend's pid, to measure progress with [`crate::command::process_work::ProcessWork::of_session`].
    pub fn process(&self) -> i32 {
        self.process
    }

    /// Runs one statement for as long as `sample` shows progress. Fails unless the statement returns true.
    pub async fn check(&mut self, sql: &str, sample: impl FnMut() -> Sample) -> Result<(), CheckError> {
        run_unless_stalled(self.evaluate(sql), sample).await?
    }

    async fn evaluate(&mut self, sql: &str) -> Result<(), CheckError> {
        // An early return drops the transaction, which rolls it back.
        let transaction = self.client.build_transaction().read_only(true).start().await?;
        // `prepare` rejects multiple statements, and returns the column types before anything runs.
        let statement = transaction.prepare(sql).await?;
        if !statement.params().is_empty() {
            return Err(CheckError::Refused("a check has no parameters such as $1".to_owned()));
        }
        if statement.columns().first().map(Column::type_) != Some(&Type::BOOL) {
            return Err(CheckError::NotTrue("no boolean"));
        }
        let answer = transaction.bind(&statement, &[]).await?;
        // Two rows are enough to detect that there is more than one.
        let rows = transaction.query_portal(&answer, 2).await?;
        let holds = match &rows[..] {
            [row] => row.try_get::<_, Option<bool>>(0)?,
            [] => return Err(CheckError::NotTrue("no row")),
            _ => return Err(CheckError::NotTrue("several rows")),
        };
        transaction.rollback().await?;
        match holds {
            Some(true) => Ok(()),
            Some(false) => Err(CheckError::NotTrue("false")),
            None => Err(CheckError::NotTrue("NULL")),
        }
    }
}

impl From<tokio_postgres::Error> for CheckError {
    fn from(error: tokio_postgres::Error) -> Self {
        let reported = error.as_db_error().map(|reported| reported.message().to_owned());
        Self::Refused(reported.unwrap_or_else(|| error.to_string()))
    }
}
