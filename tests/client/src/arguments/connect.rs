//! The options that say how to connect to the database.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;

use super::duration;
use crate::session::target::DatabaseUri;
use crate::session::tls::CaFile;
use crate::session::{Connector, SessionTimeouts};

/// How to reach the database.
#[derive(Args)]
pub(crate) struct ConnectOptions {
    /// The database's URI: `postgresql://user[:password]@host[:port]/database?…`. Arguments are visible in
    /// the process list, so pass the password in PGPASSWORD, or pass the entire URI through --uri-env.
    #[arg(long)]
    url: Option<String>,
    /// The environment variable that holds the URI if --url is not given.
    #[arg(long, default_value = "URI")]
    uri_env: String,
    /// A PEM file with the CA certificate. Defaults to the URI's sslrootcert, if its sslmode requires TLS.
    #[arg(long)]
    ca_file: Option<PathBuf>,
    /// Replaces the URI's host, both for connecting and for TLS verification. `host:port` also replaces the
    /// port.
    #[arg(long)]
    host: Option<String>,
    /// Timeout for connecting, including authentication.
    #[arg(long, default_value = "1s", value_parser = duration)]
    connect_timeout: Duration,
    /// Timeout for one statement.
    #[arg(long, default_value = "10s", value_parser = duration)]
    statement_timeout: Duration,
    /// The URI leads to session proxies. Each session asks which one it has, and the log names it.
    #[arg(long)]
    proxied: bool,
}

impl ConnectOptions {
    pub(super) fn connector(&self) -> Result<Connector> {
        let uri = match &self.url {
            Some(url) => url.clone(),
            None => std::env::var(&self.uri_env)
                .with_context(|| format!("give --url, or environment variable {}", self.uri_env))?,
        };
        let mut target = DatabaseUri::parse(&uri)?.or_password(std::env::var("PGPASSWORD").ok());
        if let Some(host) = &self.host {
            target = target.through(host);
        }
        let authority = self.ca_file.as_deref().or(target.authority.as_deref().filter(|_| target.verify));
        let tls = authority.map(CaFile::of).transpose()?;
        let timeouts = SessionTimeouts { connect: self.connect_timeout, statement: self.statement_timeout };
        let mut connector = Connector::new(target, tls, timeouts)?;
        connector.asks_for_proxy = self.proxied;
        Ok(connector)
    }
}
