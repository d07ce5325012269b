//! PID 1 of the container `next`. It tells the agent its major version and limits, and starts a keeper for each program.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;
use postgres::Binaries;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;
use rustix::process::{WaitOptions, getpid, set_child_subreaper, wait};

use super::keeper::{KEEPER_COMMAND, kill_descendants};
use super::messages::{ImageVersion, send_blocking};
use super::{SharedPaths, forwarder};
use crate::configuration::agent_config::Directories;
use crate::configuration::memory_limit::read_container_limits;
use crate::supervisor::signals::Signals;

/// Flags and environment of `matriarch-agent next`.
#[derive(Debug, Clone, clap::Args)]
pub struct NextConfig {
    /// The directories of this pod.
    #[command(flatten)]
    pub places: Directories,
    /// The directory with `postgres` and its tools. By default, PATH and the usual directories are searched.
    #[arg(long, env = "MATRIARCH_PG_BIN")]
    pub pg_bin: Option<PathBuf>,
}

/// Runs until SIGTERM, even in an image without PostgreSQL: a container that exits would make its pod unready.
pub(crate) fn serve_agent(config: &NextConfig) -> anyhow::Result<()> {
    set_child_subreaper(Some(getpid()))?;
    let mut signals = Signals::register()?;
    let binaries = find_binaries(config.pg_bin.as_deref());
    let version: ImageVersion = binaries.clone().map(|binaries| binaries.major().0);
    let paths = SharedPaths::new(&config.places);
    let (programs, versions) =
        open_sockets(&paths).with_context(|| format!("cannot listen in {}", paths.directory.display()))?;
    match &version {
        Ok(major) => tracing::info!(major, "ready to run the programs of the new major version"),
        Err(why) => tracing::error!(why, "this image cannot upgrade the cluster"),
    }
    while !signals.termination_requested() {
        reap_keepers()?;
        if let Ok((agent, _)) = versions.accept() {
            // The agent asks again.
            let _ = send_blocking(&agent, &version)
                .and_then(|()| send_blocking(&agent, &read_container_limits()));
        }
        if let (Ok((agent, _)), Ok(binaries)) = (programs.accept(), &binaries)
            && let Err(error) = start_keeper(agent, binaries, &paths)
        {
            tracing::error!(%error, "cannot start a process");
        }
        let mut fds = vec![PollFd::new(&programs, PollFlags::IN), PollFd::new(&versions, PollFlags::IN)];
        signals.add_poll_fds(&mut fds);
        retry_on_intr(|| poll(&mut fds, None))?;
        signals.drain();
    }
    Ok(kill_descendants()?)
}

fn find_binaries(directory: Option<&Path>) -> Result<Binaries, String> {
    match directory {
        Some(directory) => Binaries::at(directory)
            .ok_or_else(|| format!("no PostgreSQL server programs in {}", directory.display())),
        None => Binaries::discover(None, None).map_err(|error| error.to_string()),
    }
}

/// The socket for the version comes last, because an answer there means that everything is ready.
fn open_sockets(paths: &SharedPaths) -> io::Result<(UnixListener, UnixListener)> {
    if paths.directory.exists() {
        fs::remove_dir_all(&paths.directory)?;
    }
    DirBuilder::new().mode(0o700).create(&paths.directory)?;
    forwarder::install(&paths.forwarders())?;
    let listen = |path: PathBuf| {
        let listener = UnixListener::bind(path)?;
        listener.set_nonblocking(true).map(|()| listener)
    };
    Ok((listen(paths.program_socket())?, listen(paths.version_socket())?))
}

fn start_keeper(agent: UnixStream, binaries: &Binaries, paths: &SharedPaths) -> io::Result<()> {
    let mut keeper = Command::new(std::env::current_exe()?);
    keeper.arg(KEEPER_COMMAND).arg(binaries.directory()).arg(&paths.lock);
    keeper.stdin(OwnedFd::from(agent)).spawn().map(drop)
}

/// A keeper that was killed leaves its program running, and nobody else would end that.
fn reap_keepers() -> io::Result<()> {
    while let Ok(Some((_, status))) = wait(WaitOptions::NOHANG) {
        if status.exit_status() != Some(0) {
            tracing::warn!("a process has died, perhaps for lack of memory: all programs are killed");
            kill_descendants()?;
        }
    }
    Ok(())
}
