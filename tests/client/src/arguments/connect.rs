//! How to reach the database.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use clap::Args;

use super::duration;
use crate::session::target::Target;
use crate::session::tls::Roots;
use crate::session::{Bounds, Connector};

/// How to reach the database.
#[derive(Args)]
pub(crate) struct Connect {
    /// The database, `postgresql://user[:password]@host[:port]/database?…`. Arguments are visible in the process list,
    /// so pass the password in PGPASSWORD, or the entire URI through --uri-env.
    #[arg(long)]
    url: Option<String>,
    /// The environment variable that holds the URI if --url is not given.
    #[arg(long, default_value = "URI")]
    uri_env: String,
    /// The certificate authority, as PEM. Defaults to the URI's sslrootcert.
    #[arg(long)]
    ca_file: Option<PathBuf>,
    /// Overrides the URI's host, also for TLS verification; `host:port` overrides the port too.
    #[arg(long)]
    host: Option<String>,
    /// Timeout for connecting, including authentication.
    #[arg(long = "connect-timeout", default_value = "1s", value_parser = duration)]
    patience: Duration,
    /// Timeout for one statement.
    #[arg(long, default_value = "10s", value_parser = duration)]
    statement_timeout: Duration,
}

impl Connect {
    pub(super) fn connector(&self) -> anyhow::Result<Connector> {
        let uri = match &self.url {
            Some(url) => url.clone(),
            None => std::env::var(&self.uri_env)
                .with_context(|| format!("give --url, or environment variable {}", self.uri_env))?,
        };
        let mut target = Target::parse(&uri)?.or_password(std::env::var("PGPASSWORD").ok());
        if let Some(host) = &self.host {
            target = target.through(host);
        }
        let authority = self.ca_file.as_deref().or(target.authority.as_deref().filter(|_| target.verify));
        let tls = authority.map(Roots::of).transpose()?;
        Connector::new(target, tls, Bounds { connect: self.patience, statement: self.statement_timeout })
    }
}
