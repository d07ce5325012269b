//! Where pgBackRest is, and the environment in which it runs.
//!
//! Its directory holds the program with its own loader and libraries, so that it runs beside any image of PostgreSQL, and the
//! certificates of public authorities, which such images lack.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};

use tokio::process::Command;

use crate::error::Error;
use crate::remote::Identity;

/// The program's file.
const PROGRAM: &str = "pgbackrest";
/// Certificates of the public authorities.
const AUTHORITIES: &str = "ca-certificates.crt";

/// All variables that pgBackRest gets. `LD_PRELOAD` and the like of the container are for other libraries than its own, and a
/// configuration of OpenSSL in the image may ask for modules that it does not have.
pub(crate) const ENVIRONMENT: [(&str, &str); 4] =
    [("HOME", "/nonexistent"), ("LC_ALL", "C"), ("OPENSSL_CONF", "/dev/null"), ("TZ", "UTC")];

/// An installed pgBackRest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Installation(PathBuf);

impl Installation {
    /// The one in this directory; none when it has no such program.
    pub fn at(directory: &Path) -> Option<Self> {
        directory.join(PROGRAM).is_file().then(|| Self(directory.to_owned()))
    }

    /// Runs a server through which clients with the common name `client` read this machine's files. It ends when the call
    /// is dropped. Its key is written into `directory`.
    ///
    /// # Errors
    /// The files cannot be written, or the program does not start.
    pub async fn serve(
        &self,
        directory: &Path,
        address: SocketAddr,
        identity: &Identity,
        client: &str,
    ) -> Result<ExitStatus, Error> {
        let options = identity.server_options(directory, address, client)?;
        let mut server = self.command("server");
        server.args(["--no-config", "--log-level-file=off"]);
        server.args(options.iter().map(|(name, value)| format!("--{name}={value}")));
        server.status().await.map_err(Error::Run)
    }

    pub(crate) fn command(&self, command: &str) -> Command {
        let mut program = Command::new(self.program());
        program.arg(command).env_clear().envs(ENVIRONMENT).stdin(Stdio::null()).kill_on_drop(true);
        program
    }

    pub(crate) fn program(&self) -> PathBuf {
        self.0.join(PROGRAM)
    }

    pub(crate) fn authorities(&self) -> PathBuf {
        self.0.join(AUTHORITIES)
    }
}
