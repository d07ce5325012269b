//! The clients of the proxy's tests: a driver without TLS, and psql.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Deref;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, Result, bail};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::TcpSocket;
use tokio::process::{Child, ChildStdout, Command};
use tokio::task::JoinHandle;
use tokio_postgres::{Client, Config, Error, NoTls, SimpleQueryMessage};

use super::fixture::PASSWORD;

pub(crate) struct SqlClient {
    client: Client,
    connection: JoinHandle<Result<(), Error>>,
}

impl Deref for SqlClient {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl SqlClient {
    /// Logs in to the database `app`.
    pub(crate) async fn connect(to: SocketAddr, user: &str) -> Result<Self> {
        Self::connect_from(Ipv4Addr::LOCALHOST, to, Config::new().user(user).password(PASSWORD).dbname("app"))
            .await
    }

    pub(super) async fn connect_from(from: Ipv4Addr, to: SocketAddr, config: &Config) -> Result<Self> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((from, 0).into())?;
        socket.set_nodelay(true)?;
        let (client, connection) = config.connect_raw(socket.connect(to).await?, NoTls).await?;
        Ok(Self { client, connection: tokio::spawn(connection) })
    }

    /// The first column of the first row of a simple query.
    pub(crate) async fn text(&self, sql: &str) -> Result<String> {
        let first = |message: &SimpleQueryMessage| match message {
            SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
            _ => None,
        };
        self.simple_query(sql).await.context(sql.to_owned())?.iter().find_map(first).context("no value")
    }

    /// Runs a statement that must fail and end the session, unless it has ended already. Returns the SQLSTATE.
    pub(super) async fn last_error(self, sql: &str) -> Result<String> {
        let Err(error) = self.batch_execute(sql).await else { bail!("{sql} has succeeded") };
        let ended = tokio::time::timeout(crate::objects::LONG_TIMEOUT, self.connection).await;
        let ended = ended.with_context(|| format!("the session goes on after {error:?}"))??;
        let code = error.code().or_else(|| ended.as_ref().err()?.code());
        Ok(code.with_context(|| format!("no SQLSTATE in {error:?} or {ended:?}"))?.code().to_owned())
    }
}

/// The SQLSTATE of a failure, or `00000`.
pub(crate) fn sqlstate<T>(outcome: Result<T>) -> Result<String> {
    let Err(error) = outcome else { return Ok("00000".to_owned()) };
    let code = error.downcast_ref::<Error>().and_then(Error::code).map(|code| code.code().to_owned());
    code.ok_or(error)
}

/// A psql that reads from a pipe. It never reconnects, and exits at the first error.
pub(super) struct Psql {
    process: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Psql {
    pub(super) fn start(program: &Path, target: &str) -> Result<Self> {
        let mut command = Command::new(program);
        command.args(["-XAtqw", "--set=ON_ERROR_STOP=1", target]).kill_on_drop(true);
        let mut process =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let lines = BufReader::new(process.stdout.take().context("no output")?).lines();
        Ok(Self { process, lines })
    }

    /// Runs statements that print exactly one line, and returns it.
    pub(super) async fn line(&mut self, sql: &str) -> Result<String> {
        // If psql has exited, its error output says more than the broken pipe.
        let _ =
            self.process.stdin.as_mut().context("no input")?.write_all(format!("{sql};\n").as_bytes()).await;
        if let Some(line) = self.lines.next_line().await? {
            return Ok(line);
        }
        let mut errors = String::new();
        self.process.stderr.as_mut().context("no error output")?.read_to_string(&mut errors).await?;
        bail!("psql has exited at {sql}: {errors}")
    }
}
