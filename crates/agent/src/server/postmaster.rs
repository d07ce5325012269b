//! Lets the agent control PostgreSQL's processes through the supervisor (PID 1).
//!
//! This module gives two guarantees, which `tests/supervisor` checks:
//! - It reports PostgreSQL's processes as gone only after the supervisor has confirmed that they are.
//! - It sends heartbeats to the supervisor only while the agent's main loop makes progress
//!   ([`LoopProgress`]).

mod loop_progress;
mod private_server;
mod state;
mod supervisor_link;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ha::{Boot, Instant};
use parking_lot::Mutex;
use postgres::steps::{self, StepKind};
use tokio::sync::watch;

pub use crate::supervisor::control::{Exit, PostmasterCommand, PostmasterSignal};
use crate::supervisor::control::{PrivateState, ToAgent, ToSupervisor};
use crate::supervisor::postgres_processes::kill_from_agent;
pub use loop_progress::LoopProgress;
pub use private_server::PrivateServer;
pub use state::PostmasterState;
pub use supervisor_link::LinkError;

/// How long the supervisor may take to start a process.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the supervisor may take to kill PostgreSQL before the agent does so too.
const KILL_PATIENCE: Duration = Duration::from_millis(500);

/// PostgreSQL could not be started or stopped.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PostmasterError {
    /// Possible causes: an old process still runs, another pod holds the volume's lock, or the binary is
    /// missing.
    #[error("the supervisor does not start PostgreSQL: {why}")]
    Refused { why: String },
    #[error("the supervisor does not answer within {timeout:?}")]
    Silent { timeout: Duration },
    /// The socket to the supervisor is closed: PID 1 is gone, and this process is about to end, too.
    #[error("the supervisor is gone")]
    SupervisorGone,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopOutcome {
    NotRunning,
    /// The postmaster exited in time. Status 0 is a clean shutdown.
    Ended(Exit),
    /// The shutdown took too long, so every process was killed. Also used if the exit status is unknown.
    Killed,
}

/// A handle to PostgreSQL under this pod's supervisor. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Postmaster {
    inner: Arc<PostmasterLink>,
}

#[derive(Debug)]
struct PostmasterLink {
    boot: Boot,
    to_supervisor: supervisor_link::SupervisorSender,
    state: watch::Receiver<PostmasterState>,
    /// The PID of the last postmaster. `state` may skip `Running` if the postmaster exits at once.
    started: watch::Receiver<u32>,
    private: watch::Sender<PrivateState>,
    start_errors: watch::Receiver<String>,
    refused: watch::Receiver<String>,
    terminating: watch::Receiver<bool>,
    lock: watch::Receiver<bool>,
    progress: LoopProgress,
    /// The nonce of the last `Kill` that the supervisor answered.
    killed: watch::Receiver<u64>,
    /// The nonce of the last `Kill` that was sent.
    kills: AtomicU64,
    dropped_log_lines: watch::Receiver<u64>,
    /// The last `TerseLog` that was sent.
    terse_log: Mutex<Option<bool>>,
    starting: tokio::sync::Mutex<()>,
    lease_from: Option<Instant>,
}

impl Postmaster {
    /// Connects to the supervisor over the socket that is this process's standard input. Waits at most 5 s
    /// for the supervisor's first message. Then sends heartbeats while the main loop keeps calling
    /// [`LoopProgress::touch`].
    pub async fn connect(progress: LoopProgress) -> Result<Self, LinkError> {
        let socket = supervisor_link::from_standard_input()?;
        let (mut link, hello) = supervisor_link::SupervisorLink::open(socket).await?;
        let ToAgent::Hello { boot, holds_lock, postmaster, ending, terminating, lease_from } = hello else {
            return Err(LinkError::NoHello);
        };
        let state = match postmaster {
            Some(pid) => PostmasterState::Running { pid },
            None if ending => PostmasterState::Ending { last: None },
            None => PostmasterState::Gone { last: None },
        };
        let senders = supervisor_link::StateSenders {
            state: watch::Sender::new(state),
            started: watch::Sender::default(),
            private: watch::Sender::new(PrivateState::Stopped),
            start_errors: watch::Sender::default(),
            refused: watch::Sender::default(),
            terminating: watch::Sender::new(terminating),
            lock: watch::Sender::new(holds_lock),
            killed: watch::Sender::new(0),
            dropped_log_lines: watch::Sender::new(0),
        };
        let inner = PostmasterLink {
            boot,
            to_supervisor: link.sender(),
            state: senders.state.subscribe(),
            started: senders.started.subscribe(),
            private: senders.private.clone(),
            start_errors: senders.start_errors.subscribe(),
            refused: senders.refused.subscribe(),
            terminating: senders.terminating.subscribe(),
            lock: senders.lock.subscribe(),
            progress: progress.clone(),
            killed: senders.killed.subscribe(),
            kills: AtomicU64::new(0),
            dropped_log_lines: senders.dropped_log_lines.subscribe(),
            terse_log: Mutex::default(),
            starting: tokio::sync::Mutex::new(()),
            lease_from,
        };
        tokio::spawn(async move { link.serve(senders, progress).await });
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Starts PostgreSQL and returns the postmaster's PID. Fails while any PostgreSQL process is left.
    ///
    /// # Errors
    /// After [`PostmasterError::Silent`], PostgreSQL may still start. Check [`Self::current_state`].
    pub async fn start(&self, command: PostmasterCommand) -> Result<u32, PostmasterError> {
        let _one_at_a_time = self.inner.starting.lock().await;
        let mut refused = self.inner.refused.clone();
        refused.mark_unchanged();
        let mut started = self.inner.started.clone();
        started.mark_unchanged();
        if !self.current_state().is_gone() {
            return Err(PostmasterError::Refused { why: "PostgreSQL is still running".to_owned() });
        }
        self.send(&ToSupervisor::Start(command))?;
        let answer = async {
            tokio::select! {
                changed = refused.changed() => {
                    changed.map_err(|_| PostmasterError::SupervisorGone)?;
                    let why = refused.borrow().clone();
                    Err(PostmasterError::Refused { why })
                }
                changed = started.changed() => {
                    changed.map_err(|_| PostmasterError::SupervisorGone)?;
                    Ok(*started.borrow())
                }
            }
        };
        tokio::time::timeout(START_TIMEOUT, answer)
            .await
            .unwrap_or(Err(PostmasterError::Silent { timeout: START_TIMEOUT }))
    }

    /// Sends SIGKILL to every PostgreSQL process and resolves when none is left. Only this method may be used
    /// to fence a server (§5). There is no timeout: the caller must wait even for a process in
    /// uninterruptible sleep, which SIGKILL cannot end at once.
    pub async fn kill_all(&self) -> Result<(), PostmasterError> {
        let nonce = self.inner.kills.fetch_add(1, Ordering::Relaxed) + 1;
        self.send(&ToSupervisor::Kill { nonce }).inspect_err(|_| self.kill_without_supervisor())?;
        let mut killed = self.inner.killed.clone();
        let is_answered = |answered: &u64| *answered >= nonce;
        if tokio::time::timeout(KILL_PATIENCE, killed.wait_for(is_answered)).await.is_err() {
            self.kill_without_supervisor();
        }
        killed.wait_for(is_answered).await.map_err(|_| PostmasterError::SupervisorGone)?;
        Ok(())
    }

    /// The kubelet may leave a hung supervisor alone for over half a minute, and fencing must not wait for that.
    fn kill_without_supervisor(&self) {
        let Some(pid) = self.current_state().pid() else { return };
        match kill_from_agent(pid.cast_signed()) {
            Ok(0) => {}
            Ok(killed) => {
                tracing::warn!(killed, "the supervisor is silent, so the agent has killed PostgreSQL");
            }
            Err(error) => {
                tracing::error!(%error, "the supervisor is silent, and the agent cannot kill PostgreSQL");
            }
        }
    }

    /// Requests a fast shutdown, and kills every process if `too_late` resolves first.
    pub async fn stop_fast(
        &self,
        too_late: impl Future<Output = ()>,
    ) -> Result<StopOutcome, PostmasterError> {
        if self.current_state().is_gone() {
            return Ok(StopOutcome::NotRunning);
        }
        self.send(&ToSupervisor::Signal(PostmasterSignal::Fast))?;
        tokio::select! {
            gone = self.gone() => return Ok(gone?.map_or(StopOutcome::Killed, StopOutcome::Ended)),
            () = too_late => {}
        }
        self.kill_all().await?;
        Ok(StopOutcome::Killed)
    }

    /// Makes PostgreSQL reload its configuration. Does nothing if no postmaster runs.
    pub fn reload(&self) -> Result<(), PostmasterError> {
        self.send(&ToSupervisor::Signal(PostmasterSignal::Reload))
    }

    /// Tells the supervisor that the pod may end: any switchover is done and PostgreSQL is stopped. The
    /// supervisor then kills the remaining processes and ends the container. The agent may exit after this.
    pub fn report_finished(&self) -> Result<(), PostmasterError> {
        self.send(&ToSupervisor::Finished)
    }

    /// In asynchronous mode, a leader may serve only while its lease lasts. This stores the lease's start in
    /// the supervisor, where a restarted agent can read it back ([`ha::Memory::lease_from`]).
    pub fn keep_lease(&self, from: Instant) -> Result<(), PostmasterError> {
        self.send(&ToSupervisor::LeaseFrom { at: from })
    }

    /// When the lease began, as stored by an earlier agent process with [`Self::keep_lease`].
    pub fn kept_lease(&self) -> Option<Instant> {
        self.inner.lease_from
    }

    /// The state that the supervisor last reported.
    pub fn current_state(&self) -> PostmasterState {
        *self.inner.state.borrow()
    }

    /// The errors that kept the last postmaster from starting, or that ended it. May be empty.
    pub fn start_errors(&self) -> String {
        self.inner.start_errors.borrow().clone()
    }

    pub fn dropped_log_lines(&self) -> u64 {
        *self.inner.dropped_log_lines.borrow()
    }

    /// Keeps the details of PostgreSQL's messages out of the log, or lets them in. The next call repeats a failed one.
    pub fn set_terse_log(&self, on: bool) {
        let mut sent = self.inner.terse_log.lock();
        if *sent != Some(on) && self.inner.to_supervisor.send(&ToSupervisor::TerseLog { on }).is_ok() {
            *sent = Some(on);
        }
    }

    pub fn watch_state(&self) -> watch::Receiver<PostmasterState> {
        self.inner.state.clone()
    }

    /// Becomes true when the pod is asked to end.
    pub fn terminating(&self) -> watch::Receiver<bool> {
        self.inner.terminating.clone()
    }

    /// The random number that identifies this life of the member (K3).
    pub fn boot(&self) -> Boot {
        self.inner.boot
    }

    pub fn holds_lock(&self) -> bool {
        *self.inner.lock.borrow()
    }

    pub fn progress(&self) -> &LoopProgress {
        &self.inner.progress
    }

    /// Resolves when the supervisor is gone. The agent should exit then.
    pub async fn supervisor_gone(&self) {
        let mut state = self.watch_state();
        while state.changed().await.is_ok() {}
    }

    async fn gone(&self) -> Result<Option<Exit>, PostmasterError> {
        let mut state = self.watch_state();
        let gone =
            state.wait_for(PostmasterState::is_gone).await.map_err(|_| PostmasterError::SupervisorGone)?;
        match *gone {
            PostmasterState::Gone { last } => Ok(last),
            _ => Ok(None),
        }
    }

    /// The message has been sent when this returns, so the agent may exit right afterwards.
    fn send(&self, request: &ToSupervisor) -> Result<(), PostmasterError> {
        self.inner.to_supervisor.send(request).map_err(|error| match error.kind() {
            std::io::ErrorKind::WouldBlock => PostmasterError::Silent { timeout: Duration::ZERO },
            _ => PostmasterError::SupervisorGone,
        })?;
        steps::report(StepKind::Supervisor, || {
            let request = match request {
                ToSupervisor::Heartbeat { .. } => "heartbeat",
                ToSupervisor::Start(_) => "start",
                ToSupervisor::Kill { .. } => "kill",
                ToSupervisor::Signal(PostmasterSignal::Reload) => "reload",
                ToSupervisor::Signal(PostmasterSignal::Fast) => "fast stop",
                ToSupervisor::StartPrivate(_) => "private start",
                ToSupervisor::StopPrivate => "private stop",
                ToSupervisor::KillPrivate => "private kill",
                ToSupervisor::LeaseFrom { .. } => "lease",
                ToSupervisor::TerseLog { .. } => "terse log",
                ToSupervisor::Finished => "finished",
            };
            request.to_owned()
        });
        Ok(())
    }
}
