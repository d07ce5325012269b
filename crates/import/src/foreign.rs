//! Connects to a server that does not belong to the cluster.
//!
//! The image's `psql` and `pg_dump` make all connections, so that the check and the copy treat TLS and logins
//! alike. They get the password in a file, never in an argument or a variable.

mod psql;
mod remedies;
mod same_server;
mod session;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use postgres::server::quoting::IdentifierError;
use postgres::settings::conninfo::quote_pair;

pub(super) use remedies::with_remedy;
pub(super) use same_server::until_snapshot_is_found;
pub(crate) use session::{ForeignDatabase, ForeignSession, ServerSetting};

/// How long a session waits for a lock on the source.
pub(super) const LOCK_PATIENCE: Duration = Duration::from_secs(60);

/// Where Debian and Red Hat keep the public authorities. libpq finds them by itself only since version 16.
const SYSTEM_AUTHORITIES: [&str; 2] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"];

/// Settings that all supported versions know. They override those of the source's roles and databases. The
/// keepalives make the source release our locks if the member's node disappears.
const OPTIONS: &str = "-c default_transaction_read_only=on -c default_transaction_isolation=read\\ committed \
    -c matriarch.has_options=on -c standard_conforming_strings=on -c quote_all_identifiers=off \
    -c client_min_messages=error -c jit=off \
    -c statement_timeout=0 -c idle_in_transaction_session_timeout=0 \
    -c tcp_keepalives_idle=10 -c tcp_keepalives_interval=5 -c tcp_keepalives_count=10 -c tcp_user_timeout=60000";

/// For all sessions but the one that reads the source's own values. `money` keeps its stored value only if both
/// servers use the same `lc_monetary`.
const PINNED: &str = "-c search_path=pg_catalog,pg_temp -c lc_monetary=C";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SslMode {
    Disable,
    Require,
    VerifyCa,
    VerifyFull,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientCertificate {
    pub certificate: PathBuf,
    /// libpq refuses a key file that other users can read.
    pub key: PathBuf,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForeignServer {
    pub host: String,
    pub port: u16,
    pub user: String,
    pub ssl_mode: SslMode,
    /// A file of mode 0600 with [`password_file_content`].
    pub password_file: Option<PathBuf>,
    /// The trusted CA certificates. Without them, [`SslMode::VerifyFull`] trusts those of the image.
    pub authority: Option<PathBuf>,
    pub client_certificate: Option<ClientCertificate>,
}

#[derive(Debug, thiserror::Error)]
pub enum ForeignError {
    #[error("cannot run psql, which an import needs in the image")]
    Run(#[source] io::Error),
    #[error("cannot {what} on the source: {}", with_remedy(.message))]
    Failed {
        what: &'static str,
        /// The SQLSTATE, if the server has refused a statement.
        code: Option<String>,
        message: String,
    },
    #[error("cannot {what} on the source: no answer for {timeout:?}. Check its load and the network")]
    Silent { what: &'static str, timeout: Duration },
    #[error(
        "the source ignores the options of a connection, as a connection pooler does. A dump would change the \
         settings of its other clients, so set host and port to the server itself"
    )]
    Pooler,
    #[error(
        "host no longer leads to the server on which the copy began. That server has restarted, or has left its \
         Service. If this recurs, set host to a single server"
    )]
    ServerLost,
    /// Does not show the answer, which may contain password hashes.
    #[error("cannot {what} on the source: its answer has an unexpected form")]
    Answer { what: &'static str },
    #[error(transparent)]
    Parameter(#[from] IdentifierError),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the password contains a line break or a NUL byte, which PostgreSQL's programs cannot read from a file"
)]
pub struct UnusablePassword;

/// The content of a libpq password file. Ignores line breaks at the end, which `echo` and editors add.
pub fn password_file_content(mut password: &[u8]) -> Result<Vec<u8>, UnusablePassword> {
    while let [rest @ .., b'\n' | b'\r'] = password {
        password = rest;
    }
    let mut content = b"*:*:*:*:".to_vec();
    for &byte in password {
        match byte {
            b'\n' | b'\r' | 0 => return Err(UnusablePassword),
            b':' | b'\\' => content.extend([b'\\', byte]),
            _ => content.push(byte),
        }
    }
    content.push(b'\n');
    Ok(content)
}

impl ForeignServer {
    /// Trusts the public authorities in `bundle` where neither the user nor the image has any.
    #[must_use]
    pub fn or_public_authorities(mut self, bundle: PathBuf) -> Self {
        if self.ssl_mode == SslMode::VerifyFull && self.trusted_authorities().is_none() && bundle.exists() {
            self.authority = Some(bundle);
        }
        self
    }

    /// `settings` are further startup options of the form `-c name=value`.
    fn conninfo(&self, database: &str, client_encoding: &str, settings: &[&str]) -> String {
        let mut pairs = Vec::new();
        let mut set = |key: &str, value: &str| pairs.push(quote_pair(key, value));
        set("host", &self.host);
        set("port", &self.port.to_string());
        set("user", &self.user);
        set("dbname", database);
        set("application_name", "matriarch_import");
        set("client_encoding", client_encoding);
        // The container's `PGPASSFILE` is meant for other servers.
        set(
            "passfile",
            &self.password_file.as_deref().unwrap_or(Path::new("/nonexistent")).to_string_lossy(),
        );
        let ssl_mode = match self.ssl_mode {
            SslMode::Disable => "disable",
            SslMode::Require => "require",
            SslMode::VerifyCa => "verify-ca",
            SslMode::VerifyFull => "verify-full",
        };
        set("sslmode", ssl_mode);
        if let Some(authority) = self.trusted_authorities() {
            set("sslrootcert", &authority.to_string_lossy());
        }
        if let Some(client) = &self.client_certificate {
            set("sslcert", &client.certificate.to_string_lossy());
            set("sslkey", &client.key.to_string_lossy());
        }
        set("gssencmode", "disable");
        set("connect_timeout", "15");
        set("keepalives_idle", "10");
        set("keepalives_interval", "5");
        set("keepalives_count", "10");
        set("tcp_user_timeout", "60000");
        let lock_timeout = LOCK_PATIENCE.as_millis();
        set("options", &format!("{OPTIONS} -c lock_timeout={lock_timeout} {}", settings.join(" ")));
        pairs.join(" ")
    }

    /// Anybody can get a certificate from a public authority, so those count only if the name is checked too.
    fn trusted_authorities(&self) -> Option<&Path> {
        match (&self.authority, self.ssl_mode) {
            (Some(authority), _) => Some(authority),
            (None, SslMode::VerifyFull) => {
                SYSTEM_AUTHORITIES.into_iter().map(Path::new).find(|it| it.exists())
            }
            (None, _) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_stays_one_field() {
        assert_eq!(password_file_content(b"a:b\\ \r\n").unwrap(), b"*:*:*:*:a\\:b\\\\ \n");
        assert_eq!(password_file_content(b"a\nb"), Err(UnusablePassword));
    }
}
