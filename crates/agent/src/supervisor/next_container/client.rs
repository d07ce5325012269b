//! The agent's side: runs new programs in the container `next`, and makes sure that they have ended.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use postgres::command::container::ContainerLimits;
use postgres::steps::{self, StepKind};
use postgres::upgrade::{CodeTrust, Invocation, NewPrograms, UpgradeError};
use postgres::{Binaries, Layout, Major};
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::messages::{FromKeeper, ImageVersion, MessageStream};
use super::old_programs::{OldImage, OldPrograms};
use super::program_lock::{self, ProgramsEnded};
use super::{SharedPaths, forwarder};
use crate::configuration::agent_config::Directories;
use crate::server::postmaster::{Postmaster, PostmasterError, PrivateServer};

const VERSION_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a process may take to start or to die.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(30);
const LOCK_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug, thiserror::Error)]
pub enum NextError {
    #[error("the container `next` does not answer ({0}); `kubectl describe pod` shows its state")]
    Unreachable(io::Error),
    #[error("the container `next` has {0}; set spec.image to an image of the new version")]
    NoPrograms(String),
    #[error("{program} has failed in the container `next`: {why}")]
    Program { program: String, why: String },
    #[error("programs of the upgrade still run after {PROCESS_TIMEOUT:?}; if that lasts, delete the pod")]
    StillRunning,
    #[error("cannot take the lock of the upgrade's programs")]
    Lock(#[source] io::Error),
    #[error("cannot end the server that pg_upgrade has started")]
    OldServer(#[source] PostmasterError),
    #[error(transparent)]
    Refused(Box<UpgradeError>),
}

/// A handle to this pod's container `next`, which need not exist.
#[derive(Debug, Clone)]
pub struct NextContainer {
    paths: SharedPaths,
    log_directory: PathBuf,
}

impl NextContainer {
    pub fn new(places: &Directories) -> Self {
        Self { paths: SharedPaths::new(places), log_directory: places.log_pipes() }
    }

    /// The major version of its image. This is cheap, and does not disturb running programs.
    pub async fn major(&self) -> Result<Major, NextError> {
        Ok(self.read_major().await?.1)
    }

    async fn read_major(&self) -> Result<(MessageStream, Major), NextError> {
        let (stream, version) =
            connect::<ImageVersion>(&self.paths.version_socket(), VERSION_TIMEOUT).await?;
        Ok((stream, version.map(Major).map_err(NextError::NoPrograms)?))
    }

    /// Waits until the programs of former sessions are gone.
    pub async fn open(
        &self,
        old: &Binaries,
        postmaster: &Postmaster,
        layout: &Layout,
        trust: &CodeTrust,
    ) -> Result<NextSession, NextError> {
        let (mut stream, major) = self.read_major().await?;
        let limits = timeout(VERSION_TIMEOUT, stream.receive::<ContainerLimits>()).await;
        let limits = limits.unwrap_or_else(|late| Err(late.into())).map_err(NextError::Unreachable)?;
        self.end_programs(postmaster).await?;
        let old = OldImage {
            binaries: old.clone(),
            postmaster: postmaster.clone(),
            log_directory: self.log_directory.clone(),
            layout: layout.clone(),
            trust: trust.clone(),
        };
        Ok(NextSession { container: self.clone(), major, limits, old, end: watch::Sender::new(()) })
    }

    /// Waits until no process of a dropped session, or of a dead agent's, is left in either container. The
    /// member's ordinary server is not affected.
    pub async fn end_programs(&self, postmaster: &Postmaster) -> Result<ProgramsEnded, NextError> {
        let ended = async {
            let ended = self.take_lock().await.map_err(NextError::Lock)?;
            // Only now can no forwarder ask for another start.
            PrivateServer::end_any(postmaster).await.map_err(NextError::OldServer)?;
            Ok(ended)
        };
        timeout(PROCESS_TIMEOUT, ended).await.unwrap_or(Err(NextError::StillRunning))
    }

    async fn take_lock(&self) -> io::Result<ProgramsEnded> {
        loop {
            let path = self.paths.lock.clone();
            if let Some(ended) =
                tokio::task::spawn_blocking(move || program_lock::try_to_exclude(&path)).await??
            {
                return Ok(ended);
            }
            tokio::time::sleep(LOCK_INTERVAL).await;
        }
    }
}

/// Runs the programs of one trial or conversion. Each is killed when its future is dropped.
#[derive(Debug)]
pub struct NextSession {
    container: NextContainer,
    major: Major,
    limits: ContainerLimits,
    old: OldImage,
    end: watch::Sender<()>,
}

impl NewPrograms for NextSession {
    fn major(&self) -> Major {
        self.major
    }

    fn limits(&self) -> ContainerLimits {
        self.limits
    }

    fn forwarders(&self) -> PathBuf {
        self.container.paths.forwarders()
    }

    async fn run(&self, invocation: Invocation) -> io::Result<bool> {
        let program = run_program(self.container.paths.clone(), self.old.clone(), invocation);
        let mut end = self.end.subscribe();
        // A task closes the connection even while the caller does not poll this future.
        let task = tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = end.changed() => Ok(false),
                ended = program => ended.map_err(io::Error::other),
            }
        });
        AbortOnDropHandle::new(task).await?
    }

    async fn end_all(&self) -> io::Result<()> {
        self.end.send_replace(());
        self.container.end_programs(&self.old.postmaster).await.map(drop).map_err(io::Error::other)
    }
}

async fn run_program(
    paths: SharedPaths,
    old: OldImage,
    mut invocation: Invocation,
) -> Result<bool, NextError> {
    let program = invocation.program.clone();
    let (mut keeper, mut said) = connect::<FromKeeper>(&paths.program_socket(), PROCESS_TIMEOUT).await?;
    let mut old_programs = OldPrograms::listen(&paths.directory, old, invocation.may_start_old_server)
        .map_err(NextError::Unreachable)?;
    let socket = old_programs.socket().display().to_string();
    invocation.environment.push((forwarder::SOCKET_VARIABLE.to_owned(), socket));
    loop {
        match said {
            FromKeeper::Ready => {
                keeper.send(&invocation).await.map_err(NextError::Unreachable)?;
                steps::report(StepKind::Program, || format!("the new {program} has begun"));
            }
            FromKeeper::Ended { succeeded } => {
                steps::report(StepKind::Program, || format!("the new {program} has ended"));
                return Ok(succeeded);
            }
            FromKeeper::Failed { why } => return Err(NextError::Program { program, why }),
        }
        let received = tokio::select! {
            received = keeper.receive::<FromKeeper>() => received,
            error = old_programs.serve() => return Err(error),
        };
        said = received.map_err(NextError::Unreachable)?;
    }
}

/// Returns the connection and its first message.
async fn connect<T: DeserializeOwned>(
    socket: &Path,
    within: Duration,
) -> Result<(MessageStream, T), NextError> {
    let greeted = async {
        let mut stream = MessageStream::new(UnixStream::connect(socket).await?);
        let first: T = stream.receive().await?;
        io::Result::Ok((stream, first))
    };
    timeout(within, greeted).await.unwrap_or_else(|late| Err(late.into())).map_err(NextError::Unreachable)
}
