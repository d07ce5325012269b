//! A database session that applies a timeout to every statement and collects all warnings.

pub(crate) mod target;
pub(crate) mod tls;

use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinHandle;
use tokio_postgres::error::Severity;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{AsyncMessage, Client, Connection, NoTls, Row};

use crate::outcome::Failure;
use target::{Resolver, Target};
use tls::Roots;

/// The timeouts of a session.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Bounds {
    /// Covers name resolution, TCP, TLS and authentication.
    pub(crate) connect: Duration,
    pub(crate) statement: Duration,
}

/// Makes sessions at one target.
pub(crate) struct Connector {
    pub(crate) target: Target,
    pub(crate) bounds: Bounds,
    tls: Option<Roots>,
    resolver: Resolver,
}

impl Connector {
    /// Fails if the URI requires TLS and `tls` is `None`.
    pub(crate) fn new(target: Target, tls: Option<Roots>, bounds: Bounds) -> anyhow::Result<Self> {
        anyhow::ensure!(!target.verify || tls.is_some(), "sslmode=verify-full needs --ca-file");
        Ok(Self { target, bounds, tls, resolver: Resolver::default() })
    }

    /// A copy that connects to another `host` or `host:port`.
    pub(crate) fn through(&self, host: &str) -> Self {
        Self {
            target: self.target.through(host),
            bounds: self.bounds,
            tls: self.tls.clone(),
            resolver: Resolver::default(),
        }
    }

    /// Like [`Self::through`], but keeps the first address that the name resolves to.
    pub(crate) fn pinned(&self, host: &str) -> Self {
        Self { resolver: Resolver::once(), ..self.through(host) }
    }

    /// Like [`Self::through`], but uses `address` instead of resolving the name.
    pub(crate) fn at(&self, host: &str, address: IpAddr) -> Self {
        let through = self.through(host);
        Self { resolver: Resolver::known(&through.target.host, address), ..through }
    }

    /// Sets both timeouts to `bound`.
    pub(crate) fn within(self, bound: Duration) -> Self {
        Self { bounds: Bounds { connect: bound, statement: bound }, ..self }
    }

    /// Where the next session would go.
    pub(crate) async fn address(&self) -> anyhow::Result<SocketAddr> {
        Ok(SocketAddr::new(self.resolver.resolve(&self.target).await?, self.target.port))
    }

    /// Opens a session within the bound.
    pub(crate) async fn open(&self) -> anyhow::Result<Session> {
        tokio::time::timeout(self.bounds.connect, self.connect())
            .await
            .with_context(|| format!("connect to {}: no session in time", self.target.host))?
            .with_context(|| format!("connect to {}", self.target.host))
    }

    async fn connect(&self) -> anyhow::Result<Session> {
        let config = self.target.at(self.resolver.resolve(&self.target).await?);
        let warnings = Warnings::default();
        let (client, driver) = match &self.tls {
            Some(roots) if self.target.verify => {
                let (client, connection) = config.connect(roots.now()?).await?;
                (client, tokio::spawn(drive(connection, warnings.clone())))
            }
            _ => {
                let (client, connection) = config.connect(NoTls).await?;
                (client, tokio::spawn(drive(connection, warnings.clone())))
            }
        };
        Ok(Session { client, driver, warnings, bound: self.bounds.statement })
    }
}

#[derive(Clone, Default)]
struct Warnings(Arc<Mutex<Vec<(String, String)>>>);

impl Warnings {
    fn take(&self) -> Vec<(String, String)> {
        self.0.lock().map(|mut texts| std::mem::take(&mut *texts)).unwrap_or_default()
    }
}

/// Polls the connection and collects warnings. A warning is stored before the caller gets the statement's result.
async fn drive<S, T>(mut connection: Connection<S, T>, warnings: Warnings)
where
    S: AsyncRead + AsyncWrite + Unpin,
    T: AsyncRead + AsyncWrite + Unpin,
{
    while let Some(Ok(message)) = poll_fn(|cx| connection.poll_message(cx)).await {
        if let AsyncMessage::Notice(notice) = message
            && notice.parsed_severity().is_none_or(|severity| severity == Severity::Warning)
            && let Ok(mut texts) = warnings.0.lock()
        {
            texts.push((notice.code().code().to_owned(), notice.message().to_owned()));
        }
    }
}

/// An open session. Dropping it closes the socket at once.
pub(crate) struct Session {
    client: Client,
    driver: JoinHandle<()>,
    warnings: Warnings,
    bound: Duration,
}

impl Session {
    /// Runs one autocommitted statement within the bound.
    ///
    /// After [`Failure::TimedOut`] the session is out of step and must be dropped.
    pub(crate) async fn run(
        &self,
        sql: &str,
        parameters: &[(&(dyn ToSql + Sync), Type)],
    ) -> Result<Vec<Row>, Failure> {
        self.warnings.take();
        let rows = tokio::time::timeout(self.bound, self.client.query_typed(sql, parameters))
            .await
            .map_err(|_| Failure::TimedOut)?
            .map_err(Failure::Answered)?;
        self.unless_warned(rows)
    }

    /// Like [`Session::run`], but sends several statements without parameters in one message.
    pub(crate) async fn batch(&self, sql: &str) -> Result<(), Failure> {
        self.warnings.take();
        tokio::time::timeout(self.bound, self.client.batch_execute(sql))
            .await
            .map_err(|_| Failure::TimedOut)?
            .map_err(Failure::Answered)?;
        self.unless_warned(())
    }

    fn unless_warned<T>(&self, answer: T) -> Result<T, Failure> {
        match self.warnings.take().pop() {
            Some((code, text)) => Err(Failure::Warned { code, text }),
            None => Ok(answer),
        }
    }

    /// Whether the connection is known to be gone.
    pub(crate) fn is_closed(&self) -> bool {
        self.client.is_closed()
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.driver.abort();
    }
}
