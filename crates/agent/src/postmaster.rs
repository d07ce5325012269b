//! PostgreSQL's processes, as the agent controls them through its supervisor (PID 1).
//!
//! Must never report that no process is left before the supervisor said so, and never send the heartbeat for a driver
//! that hangs ([`LoopProgress`]). The test is `tests/supervisor.rs`.

mod loop_progress;
mod state;
mod supervisor_link;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ha::{Boot, Instant};
use postgres::steps::{self, StepKind};
use tokio::sync::watch;

pub use crate::control::{Exit, PostmasterSignal, StartCommand};
use crate::control::{ToAgent, ToSupervisor};
pub use loop_progress::{LoopProgress, STALL};
pub use state::PostmasterState;
pub use supervisor_link::LinkError;

/// How long the supervisor may take to start a process.
const START_BOUND: Duration = Duration::from_secs(10);

/// Postgres could not be started or stopped.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PostmasterError {
    /// For example, a PostgreSQL process is left, another pod holds the lock, or the binary is missing.
    #[error("the supervisor does not start PostgreSQL: {why}")]
    Refused { why: String },
    /// The supervisor did not answer in time.
    #[error("the supervisor does not answer within {bound:?}")]
    Silent {
        /// The bound.
        bound: Duration,
    },
    /// The control channel is closed: PID 1 is gone, and this process is about to end, too.
    #[error("the supervisor is gone")]
    SupervisorGone,
}

/// How a stop has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopOutcome {
    /// There was nothing to stop.
    NotRunning,
    /// The postmaster ended by itself; status 0 is a clean shutdown.
    Ended(Exit),
    /// It took too long: every process was killed.
    Killed,
}

/// Postgres under this pod's supervisor. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Postmaster {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    boot: Boot,
    to_supervisor: supervisor_link::SupervisorSender,
    state: watch::Receiver<PostmasterState>,
    start_errors: watch::Receiver<String>,
    refused: watch::Receiver<(u64, String)>,
    terminating: watch::Receiver<bool>,
    lock: watch::Receiver<bool>,
    progress: LoopProgress,
    killed: watch::Receiver<u64>,
    kills: AtomicU64,
    starting: tokio::sync::Mutex<()>,
    lease_from: Option<Instant>,
}

impl Postmaster {
    /// Takes the control channel from standard input, waits for the supervisor's first message (at most 5 s) and
    /// starts the heartbeat, which is sent as long as `progress` is touched.
    pub async fn connect(progress: LoopProgress) -> Result<Self, LinkError> {
        Self::connect_over(supervisor_link::from_standard_input()?, progress).await
    }

    /// As [`Self::connect`], over this end of a `SOCK_SEQPACKET` pair.
    pub async fn connect_over(
        socket: std::os::fd::OwnedFd,
        progress: LoopProgress,
    ) -> Result<Self, LinkError> {
        let (mut link, hello) = supervisor_link::SupervisorLink::open(socket).await?;
        let ToAgent::Hello { boot, holds_lock, postmaster, ending, terminating, lease_from } = hello else {
            return Err(LinkError::NoHello);
        };
        let state = match postmaster {
            Some(pid) => PostmasterState::Running { pid },
            None if ending => PostmasterState::Ending { last: None },
            None => PostmasterState::Gone { last: None },
        };
        let to_supervisor = link.sender();
        let (tell_state, state) = watch::channel(state);
        let (tell_start_errors, start_errors) = watch::channel(String::new());
        let (tell_refused, refused) = watch::channel((0, String::new()));
        let (tell_terminating, terminating) = watch::channel(terminating);
        let (tell_lock, lock) = watch::channel(holds_lock);
        let (tell_killed, killed) = watch::channel(0);
        let senders = supervisor_link::StateSenders {
            state: tell_state,
            start_errors: tell_start_errors,
            refused: tell_refused,
            terminating: tell_terminating,
            lock: tell_lock,
            killed: tell_killed,
        };
        let beat = progress.clone();
        tokio::spawn(async move { link.serve(senders, beat).await });
        let starting = tokio::sync::Mutex::new(());
        let kills = AtomicU64::new(0);
        let inner = Inner {
            boot,
            to_supervisor,
            state,
            start_errors,
            refused,
            terminating,
            lock,
            progress,
            killed,
            kills,
            starting,
            lease_from,
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Starts Postgres. Refused while any process of it is left.
    ///
    /// # Errors
    /// [`PostmasterError`]. After `Silent`, the state shows whether PostgreSQL started later.
    pub async fn start(&self, command: StartCommand) -> Result<u32, PostmasterError> {
        let _one_at_a_time = self.inner.starting.lock().await;
        let mut refused = self.inner.refused.clone();
        refused.mark_unchanged();
        let mut state = self.watch_state();
        state.mark_unchanged();
        if !self.current_state().is_gone() {
            return Err(PostmasterError::Refused { why: "it still runs".to_owned() });
        }
        self.send(&ToSupervisor::Start(command))?;
        let answer = async {
            tokio::select! {
                changed = refused.changed() => {
                    changed.map_err(|_| PostmasterError::SupervisorGone)?;
                    let why = refused.borrow().1.clone();
                    Err(PostmasterError::Refused { why })
                }
                running = state.wait_for(|state| state.pid().is_some()) => {
                    let state = *running.map_err(|_| PostmasterError::SupervisorGone)?;
                    state.pid().ok_or(PostmasterError::SupervisorGone)
                }
            }
        };
        tokio::time::timeout(START_BOUND, answer)
            .await
            .unwrap_or(Err(PostmasterError::Silent { bound: START_BOUND }))
    }

    /// SIGKILL to every process of Postgres; resolves when none is left. The only way to fence (§5).
    /// It has no bound of its own: a process in uninterruptible sleep cannot be killed, and must be waited for.
    pub async fn kill_all(&self) -> Result<(), PostmasterError> {
        let nonce = self.inner.kills.fetch_add(1, Ordering::Relaxed) + 1;
        self.send(&ToSupervisor::Kill { nonce })?;
        let mut killed = self.inner.killed.clone();
        killed.wait_for(|answered| *answered >= nonce).await.map_err(|_| PostmasterError::SupervisorGone)?;
        Ok(())
    }

    /// Fast shutdown; once `too_late` resolves every process is killed.
    pub async fn stop_fast(
        &self,
        too_late: impl Future<Output = ()>,
    ) -> Result<StopOutcome, PostmasterError> {
        if self.current_state().is_gone() {
            return Ok(StopOutcome::NotRunning);
        }
        self.signal(PostmasterSignal::Fast)?;
        tokio::select! {
            gone = self.gone() => return Ok(gone?.map_or(StopOutcome::Killed, StopOutcome::Ended)),
            () = too_late => {}
        }
        self.kill_all().await?;
        Ok(StopOutcome::Killed)
    }

    /// Signals the postmaster; nothing happens when there is none.
    pub fn signal(&self, signal: PostmasterSignal) -> Result<(), PostmasterError> {
        self.send(&ToSupervisor::Signal(signal))
    }

    /// Makes Postgres read its configuration again.
    pub fn reload(&self) -> Result<(), PostmasterError> {
        self.signal(PostmasterSignal::Reload)
    }

    /// Tells the supervisor that the switchover is done and PostgreSQL is stopped. It kills what is left and ends the
    /// container. This process may end.
    pub fn report_finished(&self) -> Result<(), PostmasterError> {
        self.send(&ToSupervisor::Finished)
    }

    /// Stores the start of the lease with the supervisor, for a restarted agent ([`ha::Memory::lease_from`]).
    pub fn keep_lease(&self, from: Instant) -> Result<(), PostmasterError> {
        self.send(&ToSupervisor::LeaseFrom { at: from })
    }

    /// The start of the lease that an earlier agent process stored with [`Self::keep_lease`].
    pub fn kept_lease(&self) -> Option<Instant> {
        self.inner.lease_from
    }

    /// The state that the supervisor last reported.
    pub fn current_state(&self) -> PostmasterState {
        *self.inner.state.borrow()
    }

    /// The errors of the last postmaster that ended, if it never accepted connections; otherwise empty.
    pub fn start_errors(&self) -> String {
        self.inner.start_errors.borrow().clone()
    }

    /// Reports changes of the state.
    pub fn watch_state(&self) -> watch::Receiver<PostmasterState> {
        self.inner.state.clone()
    }

    /// Becomes true when the pod is asked to end.
    pub fn terminating(&self) -> watch::Receiver<bool> {
        self.inner.terminating.clone()
    }

    /// Random per start of the supervisor (K3).
    pub fn boot(&self) -> Boot {
        self.inner.boot
    }

    /// Whether the supervisor holds the volume's lock.
    pub fn holds_lock(&self) -> bool {
        *self.inner.lock.borrow()
    }

    /// The driver's progress, without which no heartbeat is sent.
    pub fn progress(&self) -> &LoopProgress {
        &self.inner.progress
    }

    /// Resolves when the supervisor is gone; this process should end then.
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

    /// The message is sent when this returns, even if this process ends right after.
    fn send(&self, wish: &ToSupervisor) -> Result<(), PostmasterError> {
        self.inner.to_supervisor.send(wish).map_err(|error| match error.kind() {
            std::io::ErrorKind::WouldBlock => PostmasterError::Silent { bound: Duration::ZERO },
            _ => PostmasterError::SupervisorGone,
        })?;
        steps::report(StepKind::Supervisor, || {
            let wish = match wish {
                ToSupervisor::Heartbeat { .. } => "heartbeat",
                ToSupervisor::Start(_) => "start",
                ToSupervisor::Kill { .. } => "kill",
                ToSupervisor::Signal(PostmasterSignal::Reload) => "reload",
                ToSupervisor::Signal(PostmasterSignal::Fast) => "fast stop",
                ToSupervisor::LeaseFrom { .. } => "lease",
                ToSupervisor::Finished => "finished",
            };
            wish.to_owned()
        });
        Ok(())
    }
}
