//! A database session in which every statement has a timeout.

pub(crate) mod target;
pub(crate) mod tls;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::task::JoinHandle;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, NoTls, Row};

use crate::outcome::Failure;
use target::{DatabaseUri, Resolver};
use tls::CaFile;

pub(crate) type SqlParameter<'a> = (&'a (dyn ToSql + Sync), Type);

#[derive(Debug, Clone, Copy)]
pub(crate) struct SessionTimeouts {
    /// Covers name resolution, TCP, TLS and authentication.
    pub(crate) connect: Duration,
    pub(crate) statement: Duration,
}

pub(crate) struct Connector {
    pub(crate) target: DatabaseUri,
    pub(crate) timeouts: SessionTimeouts,
    /// Whether each session asks for [`ClientSession::via`].
    pub(crate) asks_for_proxy: bool,
    tls: Option<CaFile>,
    resolver: Resolver,
}

impl Connector {
    pub(crate) fn new(target: DatabaseUri, tls: Option<CaFile>, timeouts: SessionTimeouts) -> Result<Self> {
        anyhow::ensure!(!target.verify || tls.is_some(), "sslmode=verify-full needs --ca-file");
        Ok(Self { target, timeouts, asks_for_proxy: false, tls, resolver: Resolver::default() })
    }

    #[cfg(test)]
    pub(crate) fn for_test(uri: &str, timeout: Duration) -> Self {
        let timeouts = SessionTimeouts { connect: timeout, statement: timeout };
        Self::new(DatabaseUri::parse(uri).unwrap(), None, timeouts).unwrap()
    }

    /// A copy that connects to another `host` or `host:port`.
    pub(crate) fn through(&self, host: &str) -> Self {
        Self {
            target: self.target.through(host),
            timeouts: self.timeouts,
            asks_for_proxy: false,
            tls: self.tls.clone(),
            resolver: Resolver::default(),
        }
    }

    /// Like [`Self::through`], but resolves the name only once and reuses that address.
    pub(crate) fn pinned(&self, host: &str) -> Self {
        Self { resolver: Resolver::once(), ..self.through(host) }
    }

    /// Like [`Self::through`], but uses `address` instead of resolving the name.
    pub(crate) fn at(&self, host: &str, address: IpAddr) -> Self {
        Self { resolver: Resolver::known(address), ..self.through(host) }
    }

    pub(crate) fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeouts: SessionTimeouts { connect: timeout, statement: timeout }, ..self }
    }

    /// Makes all later sessions use `address`. Only the first call counts.
    pub(crate) fn redirect(&self, address: IpAddr) {
        self.resolver.redirected.get_or_init(|| address);
    }

    /// The address that the next session would connect to.
    pub(crate) async fn address(&self) -> Result<SocketAddr> {
        Ok(SocketAddr::new(self.resolver.resolve(&self.target).await?, self.target.port))
    }

    pub(crate) async fn open(&self) -> Result<ClientSession> {
        tokio::time::timeout(self.timeouts.connect, self.connect())
            .await
            .with_context(|| format!("connect to {}: no session in time", self.target.host))?
            .with_context(|| format!("connect to {}", self.target.host))
    }

    pub(crate) async fn reuse_or_open(&self, kept: Option<ClientSession>) -> Result<ClientSession> {
        match kept {
            Some(session) if !session.client.is_closed() => Ok(session),
            _ => self.open().await,
        }
    }

    /// Sends a cancel request for whatever the session runs, on a connection of its own.
    pub(crate) async fn cancel(&self, session: &ClientSession) -> Result<()> {
        let token = session.client.cancel_token();
        match &self.tls {
            Some(roots) if self.target.verify => token.cancel_query(roots.reload()?).await?,
            _ => token.cancel_query(NoTls).await?,
        }
        Ok(())
    }

    async fn connect(&self) -> Result<ClientSession> {
        let config = self.target.at(self.resolver.resolve(&self.target).await?);
        let (client, driver) = match &self.tls {
            Some(roots) if self.target.verify => {
                let (client, connection) = config.connect(roots.reload()?).await?;
                (client, tokio::spawn(connection))
            }
            _ => {
                let (client, connection) = config.connect(NoTls).await?;
                (client, tokio::spawn(connection))
            }
        };
        let mut session = ClientSession { client, driver, timeout: self.timeouts.statement, via: None };
        if self.asks_for_proxy {
            let rows = session.client.query_typed("SELECT inet_client_addr()", &[]).await?;
            session.via = rows.first().and_then(|row| row.try_get(0).ok());
        }
        Ok(session)
    }
}

/// An open session. Dropping it closes the socket at once.
pub(crate) struct ClientSession {
    client: Client,
    driver: JoinHandle<Result<(), tokio_postgres::Error>>,
    timeout: Duration,
    /// The address of the proxy that serves the session, if that was asked for.
    pub(crate) via: Option<IpAddr>,
}

impl ClientSession {
    /// Runs one autocommitted statement within the statement timeout.
    ///
    /// After [`Failure::TimedOut`], the statement may still be running, so the session must be dropped.
    pub(crate) async fn run(&self, sql: &str, parameters: &[SqlParameter<'_>]) -> Result<Vec<Row>, Failure> {
        self.execute(self.client.query_typed(sql, parameters)).await
    }

    /// Like [`ClientSession::run`], but sends several statements without parameters in one message.
    pub(crate) async fn batch(&self, sql: &str) -> Result<(), Failure> {
        self.execute(self.client.batch_execute(sql)).await
    }

    pub(crate) async fn wait_until_closed(mut self) {
        // The task ends with the connection, for whatever reason.
        let _ = (&mut self.driver).await;
    }

    async fn execute<T>(
        &self,
        statement: impl Future<Output = Result<T, tokio_postgres::Error>>,
    ) -> Result<T, Failure> {
        let result = tokio::time::timeout(self.timeout, statement).await;
        result.map_err(|_| Failure::TimedOut)?.map_err(Failure::Answered)
    }
}

impl Drop for ClientSession {
    fn drop(&mut self) {
        self.driver.abort();
    }
}
