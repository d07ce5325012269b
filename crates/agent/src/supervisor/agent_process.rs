//! Starts the agent as a child process, exchanges messages with it, and tracks its heartbeats (K8).

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use ha::Instant;
use rustix::event::{PollFd, PollFlags};
use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, socketpair};

use super::child_log::ChildLog;
use super::restart_backoff::RestartBackoff;
use crate::clock;
use crate::supervisor::control::{HEARTBEAT_TIMEOUT, MAX_PACKET, ToAgent, ToSupervisor};

/// While PostgreSQL is not running, the agent is killed after this long without a heartbeat. The timeout is
/// long because the agent may start slowly on a busy node.
const IDLE_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_PACKETS_PER_ITERATION: usize = 64;

/// The agent process, while it runs or waits for its restart.
#[derive(Debug)]
pub(super) struct AgentProcess {
    program: PathBuf,
    running: Option<RunningAgent>,
    /// When this agent process or an earlier one last sent a heartbeat or asked to start PostgreSQL.
    last_heartbeat: Instant,
    backoff: RestartBackoff,
    buffer: Vec<u8>,
}

#[derive(Debug)]
struct RunningAgent {
    pid: i32,
    socket: OwnedFd,
    since: Instant,
    /// Whether the agent has closed its end of the socket. A closed socket is not polled, because `poll`
    /// would always return at once.
    closed: bool,
}

impl AgentProcess {
    pub(super) fn new(program: Option<PathBuf>) -> Self {
        Self {
            program: program.unwrap_or_else(|| "/proc/self/exe".into()),
            running: None,
            last_heartbeat: Instant(0),
            backoff: RestartBackoff::default(),
            buffer: vec![0; MAX_PACKET],
        }
    }

    pub(super) fn pid(&self) -> Option<i32> {
        self.running.as_ref().map(|running| running.pid)
    }

    /// When the agent may be started, or `None` while it runs.
    pub(super) fn start_at(&self) -> Option<Instant> {
        self.running.is_none().then(|| self.backoff.due())
    }

    /// Starts the agent with the control socket as standard input. Then sends `hello`, which tells the agent
    /// the current state.
    pub(super) fn start(&mut self, log: &ChildLog, hello: &ToAgent) -> io::Result<u32> {
        let started = self.spawn(log);
        if started.is_err() {
            self.backoff.record_end(Duration::ZERO, clock::now());
        }
        let (pid, socket) = started?;
        self.running =
            Some(RunningAgent { pid: pid.cast_signed(), socket, since: clock::now(), closed: false });
        self.send(hello)?;
        Ok(pid)
    }

    fn spawn(&self, log: &ChildLog) -> io::Result<(u32, OwnedFd)> {
        let flags = SocketFlags::CLOEXEC;
        let (ours, theirs) = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?;
        let child = Command::new(&self.program)
            .arg0("matriarch-agent")
            .arg("run")
            .stdin(theirs)
            .stdout(log.stdio()?)
            .stderr(log.stdio()?)
            .process_group(0)
            .spawn()?;
        Ok((child.id(), ours))
    }

    /// Call this after the agent was reaped.
    pub(super) fn ended(&mut self) {
        let now = clock::now();
        let lasted = self.running.take().map_or(Duration::ZERO, |running| now.since(running.since));
        self.backoff.record_end(lasted, now);
    }

    pub(super) fn add_poll_fds<'a>(&'a self, fds: &mut Vec<PollFd<'a>>) {
        if let Some(running) = self.running.as_ref().filter(|running| !running.closed) {
            fds.push(PollFd::new(&running.socket, PollFlags::IN));
        }
    }

    /// Returns the agent's pending messages, and notes the time of its heartbeats.
    pub(super) fn receive(&mut self) -> Vec<Result<ToSupervisor, serde_json::Error>> {
        let mut messages = Vec::new();
        let Some(running) = &mut self.running else { return messages };
        for _ in 0..MAX_PACKETS_PER_ITERATION {
            let length = match recv(&running.socket, self.buffer.as_mut_slice(), RecvFlags::DONTWAIT) {
                Ok((0, _)) => {
                    running.closed = true;
                    break;
                }
                Ok((length, _)) => length,
                Err(Errno::INTR) => continue,
                Err(_) => break,
            };
            let packet = self.buffer.get(..length).unwrap_or_default();
            match serde_json::from_slice(packet) {
                Ok(heartbeat @ ToSupervisor::Heartbeat { at, .. }) => {
                    self.last_heartbeat = self.last_heartbeat.max(at.min(clock::now()));
                    messages.push(Ok(heartbeat));
                }
                other => {
                    if let Ok(ToSupervisor::Start(_) | ToSupervisor::StartPrivate(_)) = other {
                        self.last_heartbeat = clock::now();
                    }
                    messages.push(other);
                }
            }
        }
        messages
    }

    /// Sends a message without blocking. After an error the caller must restart the agent, because the agent
    /// has missed the message and would act on outdated state.
    pub(super) fn send(&self, message: &ToAgent) -> io::Result<()> {
        let Some(running) = &self.running else { return Ok(()) };
        let packet = serde_json::to_vec(message)?;
        match rustix::net::send(&running.socket, &packet, SendFlags::DONTWAIT | SendFlags::NOSIGNAL) {
            // `EPIPE` and `ECONNRESET` mean that the agent has exited. The supervisor's loop will reap it.
            Ok(_) | Err(Errno::PIPE | Errno::CONNRESET) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// The time at which the agent counts as silent unless another heartbeat arrives. While PostgreSQL runs,
    /// this is two seconds after the last heartbeat, even if no agent process is running (§5).
    pub(super) fn silent_at(&self, postgres_runs: bool) -> Option<Instant> {
        if postgres_runs {
            return Some(self.last_heartbeat.after(HEARTBEAT_TIMEOUT));
        }
        self.running
            .as_ref()
            .map(|running| self.last_heartbeat.max(running.since).after(IDLE_HEARTBEAT_TIMEOUT))
    }
}
