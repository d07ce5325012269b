//! Connects to a test member and runs SQL on it.

use postgres::Session;
use postgres::catalog::roles::{Application, ensure_application};
use postgres::command::process_work::ProcessWork;
use postgres::command::stall::Sample;
use postgres::server::checkpoint::checkpoint;
use tokio_postgres::types::FromSqlOwned;
use tokio_postgres::{Client, Config, NoTls};

use super::{PATIENCE, PgMember, TIMEOUT, wait_until};

pub(crate) const INSERT: &str = "INSERT INTO public.t VALUES (1)";

pub(crate) type WaitingCommit = tokio::task::JoinHandle<Result<u64, tokio_postgres::Error>>;

/// Shorthands for statements that must succeed.
pub(crate) trait TestQueries {
    async fn sql(&self, statements: &str);
    /// The first column of the only row.
    async fn get<T: FromSqlOwned>(&self, query: &'static str) -> T;
}

impl TestQueries for Session {
    async fn sql(&self, statements: &str) {
        self.batch("run a test's SQL", statements).await.expect(statements);
    }

    async fn get<T: FromSqlOwned>(&self, query: &'static str) -> T {
        self.value("run a test's query", query, &[]).await.expect(query)
    }
}

pub(crate) async fn connect(config: &Config) -> Result<Client, tokio_postgres::Error> {
    let (client, connection) = config.connect(NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

impl PgMember {
    /// Opens a session as the agent does. Its commits do not wait for standbys.
    pub(crate) async fn session(&self) -> Session {
        Session::open(&self.layout, TIMEOUT).await.unwrap()
    }

    pub(crate) async fn session_in(&self, database: &str) -> Session {
        Session::open_database(&self.layout, database, TIMEOUT).await.unwrap()
    }

    /// Runs statements in a new session of the agent, so that their commit does not wait for standbys.
    pub(crate) async fn sql(&self, statements: &str) {
        self.session().await.sql(statements).await;
    }

    /// Runs statements as a client, so that their commit waits for the synchronous standbys.
    pub(crate) async fn commit(&self, statements: &str) {
        self.client().await.batch_execute(statements).await.unwrap();
    }

    /// Opens a client session over the Unix socket, with the server's `synchronous_commit`.
    pub(crate) async fn client(&self) -> Client {
        connect(&self.client_config()).await.unwrap()
    }

    pub(crate) fn client_config(&self) -> Config {
        let mut config = Config::new();
        config.host_path(self.layout.socket_directory()).port(self.layout.port());
        config.user("postgres").application_name("client");
        config
    }

    pub(crate) fn tcp_config(&self, role: &str) -> Config {
        let mut config = Config::new();
        config.host("127.0.0.1").port(self.layout.port()).user(role).connect_timeout(TIMEOUT / 2);
        config
    }

    /// Logs in over TCP. The error is the SQLSTATE of the refusal, or a message if there is no SQLSTATE.
    pub(crate) async fn login(
        &self,
        role: &str,
        database: &str,
        password: Option<&str>,
    ) -> Result<(), String> {
        let mut config = self.tcp_config(role);
        config.dbname(database);
        if let Some(password) = password {
            config.password(password);
        }
        let Err(error) = config.connect(NoTls).await else { return Ok(()) };
        Err(error.code().map_or_else(|| error.to_string(), |code| code.code().to_owned()))
    }

    /// Waits until a client's commit waits for synchronous standbys.
    pub(crate) async fn wait_for_waiting_commit(&self) {
        let session = self.session().await;
        let seen = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND application_name <> 'matriarch'";
        wait_until("a commit waits", async || session.get::<i64>(seen).await != 0).await;
    }

    /// Inserts a row as a client, and returns once the commit waits for a standby.
    pub(crate) async fn waiting_commit(&self) -> WaitingCommit {
        let client = self.client().await;
        let waiting = tokio::spawn(async move { client.execute(INSERT, &[]).await });
        self.wait_for_waiting_commit().await;
        waiting
    }

    pub(crate) async fn checkpoint(&self) {
        checkpoint(&self.layout, || Sample::fixed(TIMEOUT)).await.unwrap();
    }

    /// Makes the checkpoint after a promotion slow, so that a test can act before that checkpoint ends.
    ///
    /// This primary writes many pages, and its standbys replay them. When one of the standbys is promoted,
    /// its checkpoint takes a minute to write those pages, unless somebody requests a fast checkpoint.
    ///
    /// A test cannot freeze the checkpointer instead. On PostgreSQL 19 a promotion can wait for every process
    /// of the server, so the promotion itself would hang.
    pub(crate) async fn write_many_pages(&self) {
        let pages =
            "CREATE TABLE public.pages AS SELECT repeat('x', 1000) AS x FROM generate_series(1, 5000)";
        self.sql(pages).await;
    }

    pub(crate) async fn make_table(&self) {
        self.sql("CREATE TABLE public.t (x int)").await;
    }

    pub(crate) async fn count(&self, table: &str) -> i64 {
        let query = format!("SELECT count(*) FROM public.{table}").leak();
        self.session().await.get(query).await
    }

    pub(crate) async fn create_application(&self, name: &str, password: &str) {
        let application = Application { owner: name.to_owned(), database: name.to_owned() };
        ensure_application(&self.session().await, &application, password).await.unwrap();
    }

    /// Samples the progress of a backend and its parallel workers.
    pub(crate) fn backend_progress(&self, backend: i32) -> impl Fn() -> Sample + Copy + use<> {
        let postmaster = self.pid().cast_signed();
        move || {
            let work = ProcessWork::of_session(postmaster, backend);
            Sample { position: work.map(|work| work.run_time), patience: PATIENCE }
        }
    }
}
