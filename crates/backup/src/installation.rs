//! Locates pgBackRest and sets up the environment in which it runs.
//!
//! pgBackRest comes with its own dynamic loader and libraries, so that it runs in any PostgreSQL image.
//! pgBackRest's directory also holds the public CA certificates, because PostgreSQL images lack them.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};

use rustix::process::{Pid, Resource, Rlimit, prlimit, setpriority_process};
use tokio::process::{Child, Command};

use crate::error::Error;
use crate::remote::RemoteIdentity;

const PROGRAM: &str = "pgbackrest";
const PUBLIC_AUTHORITIES: &str = "ca-certificates.crt";

/// The environment that pgBackRest always gets. The container's variables are not passed on, because `LD_PRELOAD`
/// and similar variables are meant for the image's libraries. `OPENSSL_CONF` disables the image's OpenSSL
/// configuration, which may need modules that pgBackRest lacks.
const ENVIRONMENT: [(&str, &str); 4] =
    [("HOME", "/nonexistent"), ("LC_ALL", "C"), ("OPENSSL_CONF", "/dev/null"), ("TZ", "UTC")];

/// A directory that holds pgBackRest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Installation {
    directory: PathBuf,
    session_options: String,
    memory_limit: Option<u64>,
}

impl Installation {
    /// Returns `None` if the directory does not hold pgBackRest.
    pub fn at(directory: &Path) -> Option<Self> {
        directory.join(PROGRAM).is_file().then(|| Self {
            directory: directory.to_owned(),
            session_options: String::new(),
            memory_limit: None,
        })
    }

    /// Sets `PGOPTIONS` for pgBackRest's sessions. They must turn the user's timeouts off, because such a session
    /// waits for a checkpoint, and is then idle while the files are copied.
    #[must_use]
    pub fn with_session_options(&self, session_options: String) -> Self {
        Self { session_options, ..self.clone() }
    }

    /// Sets the memory limit of the container, of which a process of a backup may take half.
    #[must_use]
    pub fn within_memory(self, memory_limit: Option<u64>) -> Self {
        Self { memory_limit, ..self }
    }

    /// Makes a process that has just started, and its later children, yield the processor and memory to PostgreSQL.
    /// With cgroup v2 the kernel kills the whole container at its memory limit, so the backup must fail before that.
    pub(crate) fn make_yield(&self, child: &Child) {
        const NICE: i32 = 10;
        const LEAST_MEMORY: u64 = 256 << 20;
        let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) else { return };
        // A sandbox may refuse any of these, and the backup must run all the same.
        setpriority_process(Some(pid), NICE).ok();
        std::fs::write(format!("/proc/{}/oom_score_adj", pid.as_raw_nonzero()), "1000").ok();
        if let Some(most) = self.memory_limit.map(|limit| (limit / 2).max(LEAST_MEMORY)) {
            prlimit(Some(pid), Resource::Data, Rlimit { current: Some(most), maximum: Some(most) }).ok();
        }
    }

    /// Runs a pgBackRest server, through which clients can read this machine's files. The argument `client`
    /// is the common name that a client's certificate must have. Dropping the future kills the server.
    ///
    /// # Errors
    /// The TLS key and certificates cannot be written to `directory`, or pgBackRest does not start.
    pub async fn serve(
        &self,
        directory: &Path,
        address: SocketAddr,
        identity: &RemoteIdentity,
        client: &str,
    ) -> Result<ExitStatus, Error> {
        let options = identity.server_options(directory, address, client)?;
        let mut server = self.command("server");
        server.args(["--no-config", "--log-level-file=off"]);
        server.args(options.iter().map(|(name, value)| format!("--{name}={value}")));
        let mut server = server.spawn().map_err(Error::Run)?;
        self.make_yield(&server);
        server.wait().await.map_err(Error::Run)
    }

    pub(crate) fn command(&self, command: &str) -> Command {
        let mut program = Command::new(self.program());
        program.arg(command).env_clear().envs(ENVIRONMENT).stdin(Stdio::null()).kill_on_drop(true);
        program.env("PGOPTIONS", &self.session_options);
        program
    }

    pub(crate) fn program(&self) -> PathBuf {
        self.directory.join(PROGRAM)
    }

    pub(crate) fn authorities(&self) -> PathBuf {
        self.directory.join(PUBLIC_AUTHORITIES)
    }
}
