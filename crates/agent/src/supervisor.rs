//! The supervisor (PID 1): the process of a member that must survive when the agent or PostgreSQL fails.
//!
//! The supervisor is one thread with one loop, which blocks only in `poll`. It starts the agent and, on the
//! agent's request, PostgreSQL. It reaps all processes, holds the volume's lock and answers the liveness
//! probe. It kills every PostgreSQL process when the agent has sent no heartbeat for two seconds (§5).
//!
//! The supervisor keeps running when PostgreSQL or the agent exits (K8), and never blocks on another process.
//! It reports PostgreSQL as gone only when no PostgreSQL process is left (P7). `tests/supervisor` tests this.

mod agent_process;
mod child_log;
mod collector;
pub mod control;
mod livez;
mod log_pipe;
pub mod next_container;
mod output;
pub(crate) mod postgres_processes;
mod processes;
mod restart_backoff;
mod signals;
mod start_errors;
mod termination;
mod volume_lock;

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use ha::{Boot, Instant};
use rustix::event::{PollFd, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{WaitOptions, getpid, set_child_subreaper, wait};
use serde_json::json;

use crate::clock;
use crate::configuration::agent_config::SupervisorConfig;
use agent_process::AgentProcess;
use child_log::{ChildLog, LogSource};
use control::{Exit, PostmasterCommand, PostmasterSignal, PrivateState, ToAgent, ToSupervisor};
use livez::Livez;
use output::{Level, Output};
use postgres_processes::{KillStatus, PostgresProcesses};
use processes::ServerMark;
use signals::Signals;
use termination::{Termination, TerminationStep};
use volume_lock::{LockAttempt, VolumeLock};

const MAX_POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a persistent error is logged again.
const ERROR_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Runs until the pod ends.
///
/// # Errors
/// Only at startup, if pipes or signal handlers cannot be set up.
pub fn run(config: SupervisorConfig) -> io::Result<()> {
    let mut supervisor = Supervisor::new(config)?;
    supervisor.run_loop();
    supervisor.agent_log.forward(&mut supervisor.output);
    supervisor.postgres_log.drain(&mut supervisor.output);
    supervisor.output.finish();
    Ok(())
}

struct Supervisor {
    config: SupervisorConfig,
    pid: i32,
    boot: Boot,
    started_at: Instant,
    output: Output,
    signals: Signals,
    livez: Livez,
    lock: VolumeLock,
    agent: AgentProcess,
    agent_log: ChildLog,
    postgres: PostgresProcesses,
    postgres_log: ChildLog,
    /// Set while `postgres` is the server of a [`ToSupervisor::StartPrivate`].
    private: Option<PrivateState>,
    /// A postmaster's PID and exit, until the agent is told.
    unreported_exit: Option<(i32, Exit)>,
    /// The number of dropped log lines that the running agent knows.
    reported_drops: u64,
    mark: Option<ServerMark>,
    /// When the leader's lease began (asynchronous mode only), as the agent last reported. The supervisor
    /// stores the time only to pass it to a restarted agent.
    lease_from: Option<Instant>,
    /// The nonce of the agent's last `Kill` request. The answer, `AllGone`, carries the same nonce.
    nonce: u64,
    /// Whether a dead agent's child processes are being killed. The next agent starts once they are gone.
    sweeping: bool,
    termination: Option<Termination>,
    logged_errors: BTreeMap<&'static str, Instant>,
}

impl Supervisor {
    fn new(config: SupervisorConfig) -> io::Result<Self> {
        let pid = getpid();
        if !pid.is_init() {
            set_child_subreaper(Some(pid))?;
        }
        let boot = Boot(rand::random());
        Ok(Self {
            pid: pid.as_raw_nonzero().get(),
            boot,
            started_at: clock::now(),
            output: Output::to_stdout()?,
            signals: Signals::register()?,
            livez: Livez::new(config.live_listen),
            lock: VolumeLock::new(config.places.lock()),
            agent: AgentProcess::new(config.agent_program.clone()),
            agent_log: ChildLog::new(LogSource::Agent)?,
            postgres: PostgresProcesses::Gone,
            postgres_log: ChildLog::new(LogSource::Postgres)?,
            private: None,
            unreported_exit: None,
            reported_drops: 0,
            mark: None,
            lease_from: None,
            nonce: 0,
            sweeping: false,
            termination: None,
            logged_errors: BTreeMap::new(),
            config,
        })
    }

    fn run_loop(&mut self) {
        let boot = self.boot.to_string();
        self.output.log(Level::Info, "the supervisor starts", json!({ "boot": boot, "pid": self.pid }));
        loop {
            self.try_volume_lock();
            self.reap();
            self.handle_agent_messages();
            self.kill_if_agent_is_silent();
            self.continue_kill();
            self.restart_agent_if_due();
            if self.continue_termination() {
                self.output.log(Level::Info, "the supervisor ends", json!({}));
                return;
            }
            self.agent_log.forward(&mut self.output);
            self.postgres_log.forward(&mut self.output);
            self.postgres.hold_death_pipe();
            if let Err(error) = self.livez.serve_ready() {
                self.log_error("cannot listen for the kubelet", &error);
            }
            self.output.write_ready();
            self.end_if_abandoned();
            self.wait_for_event();
        }
    }

    /// Ends the container if its shim has died. The shim is the process of the container runtime that manages
    /// this container. A container that outlived its shim would have no network but still hold the volume's
    /// lock, so a replacement container could never start PostgreSQL.
    ///
    /// The shim reads the supervisor's standard output through a pipe, so its death closes that pipe at once.
    /// A restart of the container runtime leaves the pipe open.
    fn end_if_abandoned(&mut self) {
        if self.is_finished() || !self.output.is_abandoned() {
            return;
        }
        self.termination.get_or_insert_with(|| Termination::new(&self.config)).finish();
        self.postgres.kill_all(true);
    }

    fn is_finished(&self) -> bool {
        self.termination.as_ref().is_some_and(Termination::finished)
    }

    fn wait_for_event(&mut self) {
        let now = clock::now();
        let dues = [
            self.agent.start_at().filter(|_| self.may_start_agent()),
            self.agent.silent_at(self.postgres.is_running()),
            self.postgres.due(),
            self.lock.due(),
            self.termination.as_ref().map(Termination::due).filter(|due| *due > now),
            self.sweeping.then(|| now.after(Duration::from_millis(20))),
        ];
        let due = dues.into_iter().flatten().min().map_or(MAX_POLL_TIMEOUT, |due| due.since(now));
        // A deadline can stay in the past while its work is blocked. Wait at least 1 ms to avoid a busy loop.
        let due = due.clamp(Duration::from_millis(1), MAX_POLL_TIMEOUT);
        let timeout = Timespec {
            tv_sec: i64::try_from(due.as_secs()).unwrap_or(1),
            tv_nsec: i64::from(due.subsec_nanos()),
        };
        let mut fds: Vec<PollFd<'_>> = Vec::new();
        self.signals.add_poll_fds(&mut fds);
        self.livez.add_poll_fds(&mut fds);
        self.agent.add_poll_fds(&mut fds);
        self.agent_log.add_poll_fds(&mut fds);
        self.postgres_log.add_poll_fds(&mut fds);
        self.output.add_poll_fds(&mut fds);
        // Errors can be ignored, because the next iteration does whatever is due.
        let _ = poll(&mut fds, Some(&timeout));
    }

    fn try_volume_lock(&mut self) {
        match self.lock.try_if_due() {
            LockAttempt::NotDue => {}
            LockAttempt::Obtained => {
                self.output.log(Level::Info, "the volume's lock is held", json!({}));
                self.send_to_agent(&ToAgent::LockHeld);
            }
            LockAttempt::Unsupported => {
                let message = "the volume's file system has no locks: a restarted leader cannot continue without an election";
                self.output.log(Level::Warn, message, json!({}));
            }
            LockAttempt::Failed(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.log_error("another process holds the volume's lock", &error);
            }
            LockAttempt::Failed(error) => self.log_error("cannot take the volume's lock", &error),
        }
    }

    fn reap(&mut self) {
        self.signals.drain();
        loop {
            let (pid, status) = match wait(WaitOptions::NOHANG) {
                Ok(Some(reaped)) => reaped,
                Err(Errno::INTR) => continue,
                Ok(None) | Err(_) => return,
            };
            let pid = pid.as_raw_nonzero().get();
            let exit = match (status.exit_status(), status.terminating_signal()) {
                (Some(code), _) => Exit::Code(code),
                (_, Some(signal)) => Exit::Signal(signal),
                _ => continue,
            };
            if Some(pid) == self.agent.pid() {
                // Handle the messages that the agent sent before it ended.
                self.handle_agent_messages();
                self.agent.ended();
                // If the stop is slow, the missing heartbeats get the server killed.
                self.stop_private_server();
                self.sweeping = true;
                let fields = json!({ "pid": pid, "exit": exit.to_string() });
                self.output.log(Level::Warn, "the agent ended", fields);
            } else if Some(pid) == self.postgres.pid() {
                self.postgres.postmaster_ended();
                self.unreported_exit = Some((pid, exit));
                self.report_exit();
            }
        }
    }

    /// After a failed start, this waits for the logging collector, which may still hold the reason.
    fn report_exit(&mut self) {
        let Some((pid, exit)) = self.unreported_exit else { return };
        if self.postgres_log.awaits_start_errors() {
            if self.postgres.spares_collector() {
                return;
            }
            self.postgres_log.drain(&mut self.output);
        }
        self.unreported_exit = None;
        // The postmaster's last log lines may still be in the pipe.
        self.postgres_log.forward(&mut self.output);
        let start_errors = self.postgres_log.start_errors();
        let fields = json!({ "pid": pid, "exit": exit.to_string() });
        self.output.log(Level::Info, "the postmaster ended", fields);
        match &mut self.private {
            Some(state) => *state = PrivateState::after(exit, start_errors),
            None => self.send_to_agent(&ToAgent::Exited { pid: pid.cast_unsigned(), exit, start_errors }),
        }
    }

    /// Call this only after a heartbeat, so that these messages cannot fill the agent's socket.
    fn report_dropped_lines(&mut self) {
        let total = self.output.dropped_lines();
        if total != self.reported_drops && self.agent.send(&ToAgent::DroppedLogLines { total }).is_ok() {
            self.reported_drops = total;
        }
    }

    fn handle_agent_messages(&mut self) {
        for message in self.agent.receive() {
            match message {
                Ok(ToSupervisor::Heartbeat { .. }) => self.report_dropped_lines(),
                Ok(ToSupervisor::TerseLog { on }) => self.postgres_log.set_terse(on),
                Ok(ToSupervisor::LeaseFrom { at }) => self.lease_from = Some(at),
                Ok(ToSupervisor::Start(command)) => match self.start_postgres(&command) {
                    Ok(pid) => self.send_to_agent(&ToAgent::Started { pid }),
                    Err(why) => self.send_to_agent(&ToAgent::Refused { why }),
                },
                Ok(ToSupervisor::Kill { nonce }) => {
                    self.nonce = nonce;
                    self.postgres.kill_all(false);
                }
                Ok(ToSupervisor::Signal(signal)) => self.signal_postmaster(signal),
                Ok(ToSupervisor::StartPrivate(command)) => self.start_private_server(&command),
                Ok(ToSupervisor::StopPrivate) => self.stop_private_server(),
                Ok(ToSupervisor::KillPrivate) => self.kill_private_server(),
                Ok(ToSupervisor::Finished) => {
                    self.output.log(Level::Info, "the agent has finished", json!({}));
                    self.termination.get_or_insert_with(|| Termination::new(&self.config)).finish();
                    self.postgres.kill_all(false);
                }
                Err(error) => self.log_error("a message of the agent cannot be read", &error),
            }
        }
    }

    fn start_postgres(&mut self, command: &PostmasterCommand) -> Result<u32, String> {
        let refuse = if !self.lock.permits_start() {
            Some("another process holds the volume's lock".to_owned())
        } else if !self.postgres.is_gone() {
            Some("processes of the previous postmaster are still running".to_owned())
        } else if self.is_finished() {
            Some("the pod is terminating".to_owned())
        } else {
            None
        };
        let started = match refuse {
            Some(why) => Err(why),
            None => ServerMark::of(&command.program, &command.cwd)
                .and_then(|mark| {
                    self.mark = Some(mark);
                    self.postgres_log.begin_start(command.log_directory.as_deref(), &mut self.output)?;
                    self.postgres.start(command, &self.postgres_log)
                })
                .map_err(|error| error.to_string()),
        };
        match &started {
            Ok(pid) => self.output.log(Level::Info, "the postmaster starts", json!({ "pid": pid })),
            Err(why) => self.output.log(Level::Warn, "Postgres is not started", json!({ "why": why })),
        }
        started
    }

    fn signal_postmaster(&mut self, signal: PostmasterSignal) {
        if let Err(error) = self.postgres.signal(signal) {
            self.log_error("cannot signal the postmaster", &error);
        }
    }

    fn start_private_server(&mut self, command: &PostmasterCommand) {
        let state = match self.start_postgres(command) {
            Ok(pid) => self.private.insert(PrivateState::Running { pid }).clone(),
            Err(why) => PrivateState::Failed { why },
        };
        self.send_to_agent(&ToAgent::Private { state });
    }

    fn stop_private_server(&mut self) {
        if self.private.is_some() {
            self.signal_postmaster(PostmasterSignal::Fast);
        }
    }

    fn kill_private_server(&mut self) {
        if self.private.is_some() {
            self.postgres.kill_all(false);
        }
    }

    /// Kills PostgreSQL and the agent if heartbeats have stopped. An agent that hangs or is dead cannot fence
    /// its primary, so the supervisor has to (§5).
    fn kill_if_agent_is_silent(&mut self) {
        let running = self.postgres.is_running();
        let now = clock::now();
        if self.agent.silent_at(running).is_none_or(|at| now < at) {
            return;
        }
        if running {
            self.output.log(
                Level::Error,
                "the agent is silent: every process of Postgres is killed",
                json!({}),
            );
        } else if self.postgres.is_gone() {
            self.output.log(Level::Error, "the agent is silent and is killed", json!({}));
        }
        self.postgres.kill_all(true);
    }

    fn continue_kill(&mut self) {
        let status =
            self.postgres.continue_kill(self.pid, self.agent.pid(), self.mark, self.postgres_log.collector());
        self.report_exit();
        match status {
            Ok(KillStatus::NotDue) => {}
            Ok(KillStatus::Left(left)) => {
                let what = "processes of Postgres are being killed";
                if self.is_error_due(what) {
                    self.output.log(Level::Info, what, json!({ "left": left }));
                }
            }
            Ok(KillStatus::AllGone { took, killed }) => {
                let millis = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
                let fields = json!({ "signals": killed, "millis": millis });
                self.output.log(Level::Info, "no process of Postgres is left", fields);
                self.send_to_agent(&ToAgent::AllGone { nonce: self.nonce });
                if let Some(state) = self.private.take() {
                    self.send_to_agent(&ToAgent::Private { state });
                }
            }
            Err(error) => self.log_error("cannot kill every process of Postgres", &error),
        }
    }

    fn may_start_agent(&self) -> bool {
        let waited = clock::now().since(self.started_at).as_secs() >= self.config.lock_wait_seconds;
        let ending = self.termination.as_ref().is_some_and(|t| t.finished() || self.postgres.is_gone());
        let has_leftovers = self.sweeping || self.private.is_some();
        (self.lock.permits_start() || waited) && !ending && !has_leftovers && !self.postgres.ends_agent()
    }

    fn restart_agent_if_due(&mut self) {
        if self.sweeping {
            match postgres_processes::sweep_orphans(self.pid, self.postgres.pid()) {
                Ok(left) => self.sweeping = left,
                Err(error) => self.log_error("cannot kill the processes that a dead agent left", &error),
            }
        }
        let due = self.agent.start_at().is_some_and(|at| clock::now() >= at);
        if !due || !self.may_start_agent() {
            return;
        }
        let hello = ToAgent::Hello {
            boot: self.boot,
            holds_lock: self.lock.held(),
            postmaster: self.postgres.pid().filter(|_| self.postgres.is_running()).map(i32::cast_unsigned),
            ending: matches!(self.postgres, PostgresProcesses::Ending(_)),
            terminating: self.termination.is_some(),
            lease_from: self.lease_from,
        };
        self.nonce = 0;
        self.reported_drops = 0;
        match self.agent.start(&self.agent_log, &hello) {
            Ok(pid) => self.output.log(Level::Info, "the agent starts", json!({ "pid": pid })),
            Err(error) => self.log_error("cannot start the agent", &error),
        }
    }

    /// Takes the next step of the pod's termination. Returns whether the supervisor may exit.
    fn continue_termination(&mut self) -> bool {
        if self.signals.termination_requested() && self.termination.is_none() {
            self.output.log(Level::Info, "the pod is asked to end", json!({}));
            self.termination = Some(Termination::new(&self.config));
            self.send_to_agent(&ToAgent::Terminating);
        }
        let (gone, agent) = (self.postgres.is_gone(), self.agent.pid().is_some());
        let Some(termination) = &mut self.termination else { return false };
        match termination.step(gone, agent) {
            TerminationStep::Wait => {}
            TerminationStep::Fast => {
                self.output.log(Level::Warn, "no switchover within the time limit: fast stop", json!({}));
                self.signal_postmaster(PostmasterSignal::Fast);
            }
            TerminationStep::Kill => {
                self.output.log(
                    Level::Warn,
                    "no clean stop within the time limit: immediate stop",
                    json!({}),
                );
                self.postgres.kill_all(true);
            }
            TerminationStep::End => return true,
        }
        false
    }

    fn send_to_agent(&mut self, what: &ToAgent) {
        if let Err(error) = self.agent.send(what) {
            self.log_error("the agent does not read its messages and is killed", &error);
            self.postgres.kill_all(true);
        }
    }

    /// Whether to log this error now. An error is logged immediately, and then every [`ERROR_LOG_INTERVAL`].
    fn is_error_due(&mut self, what: &'static str) -> bool {
        let now = clock::now();
        let due = self.logged_errors.get(what).is_none_or(|logged| now >= logged.after(ERROR_LOG_INTERVAL));
        if due {
            self.logged_errors.insert(what, now);
        }
        due
    }

    fn log_error(&mut self, what: &'static str, error: &dyn std::error::Error) {
        if self.is_error_due(what) {
            self.output.log(Level::Error, what, json!({ "error": telemetry::report(error) }));
        }
    }
}
