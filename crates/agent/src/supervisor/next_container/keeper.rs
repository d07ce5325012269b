//! Runs one new program for the agent, whose connection is the standard input.
//!
//! `pg_upgrade` starts servers that detach from it. The keeper adopts them, and kills them all when the program or
//! the connection ends.

use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use postgres::Binaries;
use postgres::upgrade::Invocation;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{Errno, retry_on_intr};
use rustix::process::{Pid, WaitOptions, getpid, set_child_subreaper, wait};

use super::messages::{FromKeeper, receive_blocking, send_blocking};
use super::program_lock;
use crate::supervisor::postgres_processes::sweep_orphans;
use crate::supervisor::signals::Signals;

pub(crate) const KEEPER_COMMAND: &str = "next-program";
const SCAN_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Debug, Clone, clap::Args)]
pub struct KeeperConfig {
    /// The directory with the new programs.
    pub binaries: PathBuf,
    /// The file to lock.
    pub lock: PathBuf,
}

/// # Errors
/// Processes may be left. All other errors go to the agent.
pub(crate) fn keep_program(config: &KeeperConfig) -> io::Result<()> {
    set_child_subreaper(Some(getpid()))?;
    let agent = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let lock = program_lock::share_with_descendants(&config.lock);
    let ended = match &lock {
        Ok(_) => serve_request(config, &agent).map_err(|error| format!("{error:#}")),
        Err(error) => Err(format!("cannot lock {}: {error}", config.lock.display())),
    };
    kill_descendants()?;
    drop(lock);
    let answer = match ended {
        Ok(succeeded) => FromKeeper::Ended { succeeded },
        Err(why) => FromKeeper::Failed { why },
    };
    // An agent that has closed the connection wants no answer.
    let _ = send_blocking(&agent, &answer);
    Ok(())
}

fn serve_request(config: &KeeperConfig, agent: &UnixStream) -> anyhow::Result<bool> {
    let binaries = Binaries::at(&config.binaries).context("`postgres --version` fails")?;
    send_blocking(agent, &FromKeeper::Ready)?;
    let invocation: Invocation = receive_blocking(agent)?;
    run_while_connected(invocation.command(&binaries)?, agent)
}

/// Returns whether the program has succeeded.
fn run_while_connected(mut command: Command, agent: &UnixStream) -> anyhow::Result<bool> {
    let mut signals = Signals::register()?;
    let program = Pid::from_child(&command.spawn().context("it cannot be started")?);
    loop {
        signals.drain();
        while let Some((pid, status)) = wait(WaitOptions::NOHANG)? {
            if pid != program {
                continue;
            }
            if let Some(signal) = status.terminating_signal() {
                bail!("signal {signal} has ended it; see whether the container has run out of memory");
            }
            return Ok(status.exit_status() == Some(0));
        }
        ensure!(!signals.termination_requested(), "the container is asked to end");
        let mut fds = vec![PollFd::new(agent, PollFlags::IN)];
        signals.add_poll_fds(&mut fds);
        retry_on_intr(|| poll(&mut fds, None))?;
        // The agent sends nothing after its request.
        ensure!(fds[0].revents().is_empty(), "the agent has closed the connection");
    }
}

/// The caller must be a subreaper. It then has a child for as long as it has any descendant.
pub(super) fn kill_descendants() -> io::Result<()> {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some(_)) => {}
            Ok(None) => {
                sweep_orphans(getpid().as_raw_nonzero().get(), None)?;
                std::thread::sleep(SCAN_INTERVAL);
            }
            Err(Errno::CHILD) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
}
