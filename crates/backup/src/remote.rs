//! Configures mutual TLS to a pgBackRest server, which runs on a standby or in the pod that serves a
//! repository volume.

use std::net::SocketAddr;
use std::path::Path;

use crate::error::Error;
use crate::private_files::{Secret, write_private};

/// The TLS credentials that client and server share: a certificate, its key and the trusted CA. All are PEM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteIdentity {
    pub certificate: String,
    pub key: Secret,
    pub authority: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Remote {
    /// The server's certificate must be valid for this host name.
    pub host: String,
    pub port: u16,
    pub identity: RemoteIdentity,
}

pub(crate) type Options = Vec<(String, String)>;

impl RemoteIdentity {
    fn install(&self, directory: &Path, prefix: &str) -> Result<Options, Error> {
        let files = [("ca", &self.authority), ("cert", &self.certificate), ("key", &self.key.0)];
        let install = |(kind, pem): (&str, &String)| {
            let path = write_private(directory, &format!("{prefix}-{kind}.pem"), pem)?;
            Ok((format!("{prefix}-{kind}-file"), path.display().to_string()))
        };
        files.into_iter().map(install).collect()
    }

    /// Writes the PEM files, and returns the options for a pgBackRest server. `client` is the common name
    /// that the server requires in the certificates of its clients.
    pub(crate) fn server_options(
        &self,
        directory: &Path,
        address: SocketAddr,
        client: &str,
    ) -> Result<Options, Error> {
        let mut options = self.install(directory, "tls-server")?;
        options.extend([
            ("tls-server-address".to_owned(), address.ip().to_string()),
            ("tls-server-port".to_owned(), address.port().to_string()),
            ("tls-server-auth".to_owned(), format!("{client}=*")),
        ]);
        Ok(options)
    }
}

impl Remote {
    /// Writes the PEM files, and returns the options with which a client connects to this server. Each
    /// option's name starts with `option`, which is `repo1-host` or `pg2-host`.
    pub(crate) fn client_options(&self, directory: &Path, option: &str) -> Result<Options, Error> {
        let mut options = self.identity.install(directory, option)?;
        options.extend([
            (option.to_owned(), self.host.clone()),
            (format!("{option}-port"), self.port.to_string()),
            (format!("{option}-type"), "tls".to_owned()),
        ]);
        Ok(options)
    }
}
