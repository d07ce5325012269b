//! The old server while `pg_upgrade` reads its catalogs. It serves nobody else, so it never shows in
//! [`Postmaster::current_state`]: the agent must neither probe it nor take it for a primary.

use std::path::Path;
use std::time::Duration;

use anyhow::{bail, ensure};

use super::{Postmaster, PostmasterCommand, PostmasterError};
use crate::supervisor::control::{PrivateState, ToSupervisor};

const READY_INTERVAL: Duration = Duration::from_millis(10);
/// How long an unwanted server may take to stop. A kill would look like a crash of the leader, and start an election.
const STOP_GRACE: Duration = Duration::from_secs(3);

/// Dropping this asks the server to stop. `start` and `stop` have no timeout, because `maxPause` bounds them.
#[derive(Debug)]
pub struct PrivateServer {
    postmaster: Postmaster,
}

impl PrivateServer {
    /// Returns when the server accepts connections.
    pub async fn start(postmaster: &Postmaster, command: PostmasterCommand) -> anyhow::Result<Self> {
        let (state, data) = (&postmaster.inner.private, command.cwd.clone());
        ensure!(state.borrow().is_gone(), "the server runs already");
        // The agent has one thread, so the supervisor's answer is applied only after these three lines.
        postmaster.send(&ToSupervisor::StartPrivate(command))?;
        state.send_replace(PrivateState::Requested);
        let server = Self { postmaster: postmaster.clone() };
        loop {
            let now = state.borrow().clone();
            match now {
                PrivateState::Running { pid } if is_ready(&data, pid).await => return Ok(server),
                PrivateState::Stopped => bail!("the server was stopped during its start"),
                PrivateState::Failed { why } => bail!("the server does not start: {why}"),
                _ => tokio::time::sleep(READY_INTERVAL).await,
            }
        }
    }

    /// Fails unless the server stops cleanly.
    pub async fn stop(self) -> anyhow::Result<()> {
        self.postmaster.send(&ToSupervisor::StopPrivate)?;
        match wait_until_gone(&self.postmaster).await? {
            PrivateState::Failed { why } => bail!("the server has not stopped cleanly: {why}"),
            _ => Ok(()),
        }
    }

    /// Returns when no process of a private server is left.
    pub async fn end_any(postmaster: &Postmaster) -> Result<(), PostmasterError> {
        request_stop(postmaster)?;
        if tokio::time::timeout(STOP_GRACE, wait_until_gone(postmaster)).await.is_err() {
            postmaster.send(&ToSupervisor::KillPrivate)?;
        }
        wait_until_gone(postmaster).await.map(drop)
    }
}

impl Drop for PrivateServer {
    fn drop(&mut self) {
        // Whoever needs the data directory next calls `end_any`, which repeats this.
        let _ = request_stop(&self.postmaster);
    }
}

fn request_stop(postmaster: &Postmaster) -> Result<(), PostmasterError> {
    let is_gone = postmaster.inner.private.borrow().is_gone();
    if is_gone { Ok(()) } else { postmaster.send(&ToSupervisor::StopPrivate) }
}

async fn wait_until_gone(postmaster: &Postmaster) -> Result<PrivateState, PostmasterError> {
    let mut state = postmaster.inner.private.subscribe();
    let gone = state.wait_for(PrivateState::is_gone).await.map_err(|_| PostmasterError::SupervisorGone)?;
    Ok(gone.clone())
}

/// Like `pg_ctl`, reads the PID and the status from the first and the eighth line of `postmaster.pid`.
async fn is_ready(data: &Path, pid: u32) -> bool {
    let text = tokio::fs::read_to_string(data.join("postmaster.pid")).await.unwrap_or_default();
    let line = |index| text.lines().nth(index).unwrap_or_default().trim();
    line(0).parse() == Ok(pid) && line(7) == "ready"
}
