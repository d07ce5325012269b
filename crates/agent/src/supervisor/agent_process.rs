//! The agent as a child process: starts it, receives its messages, watches its heartbeat, and delays its restarts
//! (K8).

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use ha::{Boot, Instant};
use rustix::event::{PollFd, PollFlags};
use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, socketpair};

use super::child_log::ChildLog;
use super::restart_backoff::RestartBackoff;
use crate::clock;
use crate::control::{MAX_PACKET, SILENCE, ToAgent, ToSupervisor};

/// The variable that tells the agent its supervisor's boot.
pub const BOOT_VARIABLE: &str = "MATRIARCH_BOOT";

/// After this much silence an agent is killed while PostgreSQL does not run. It is long, because a start may be slow
/// on a busy node.
const IDLE_SILENCE: Duration = Duration::from_secs(10);
/// Packets taken in one turn.
const MAX_TURN: usize = 64;

/// The agent, running or to be started again.
#[derive(Debug)]
pub(super) struct AgentProcess {
    program: PathBuf,
    boot: Boot,
    running: Option<RunningAgent>,
    /// When the newest heartbeat of any agent was sent.
    heard: Instant,
    backoff: RestartBackoff,
    buffer: Vec<u8>,
}

#[derive(Debug)]
struct RunningAgent {
    pid: i32,
    socket: OwnedFd,
    since: Instant,
    /// The agent has closed its end, so polling the socket would always return at once.
    closed: bool,
}

impl AgentProcess {
    pub(super) fn new(program: Option<PathBuf>, boot: Boot) -> Self {
        Self {
            program: program.unwrap_or_else(|| "/proc/self/exe".into()),
            boot,
            running: None,
            heard: Instant(0),
            backoff: RestartBackoff::default(),
            buffer: vec![0; MAX_PACKET],
        }
    }

    pub(super) fn pid(&self) -> Option<i32> {
        self.running.as_ref().map(|running| running.pid)
    }

    /// When the agent may be started; `None` while it runs.
    pub(super) fn start_at(&self) -> Option<Instant> {
        self.running.is_none().then(|| self.backoff.due())
    }

    /// Starts the agent with the control channel as standard input, and sends it the current state.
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
            .env(BOOT_VARIABLE, self.boot.to_string())
            .stdin(theirs)
            .stdout(log.stdio()?)
            .stderr(log.stdio()?)
            .process_group(0)
            .spawn()?;
        Ok((child.id(), ours))
    }

    /// To be called when the agent was reaped.
    pub(super) fn ended(&mut self) {
        let now = clock::now();
        let lasted = self.running.take().map_or(Duration::ZERO, |running| now.since(running.since));
        self.backoff.record_end(lasted, now);
    }

    /// Adds the descriptors that the loop waits for.
    pub(super) fn interest<'a>(&'a self, fds: &mut Vec<PollFd<'a>>) {
        if let Some(running) = self.running.as_ref().filter(|running| !running.closed) {
            fds.push(PollFd::new(&running.socket, PollFlags::IN));
        }
    }

    /// Returns the agent's messages since the last turn. Heartbeats are handled here.
    pub(super) fn receive(&mut self) -> Vec<Result<ToSupervisor, serde_json::Error>> {
        let mut said = Vec::new();
        let Some(running) = &mut self.running else { return said };
        for _ in 0..MAX_TURN {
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
                // A heartbeat from the future counts as one from now.
                Ok(ToSupervisor::Heartbeat { at, .. }) => self.heard = self.heard.max(at.min(clock::now())),
                other => {
                    if let Ok(ToSupervisor::Start(_)) = other {
                        self.heard = clock::now();
                    }
                    said.push(other);
                }
            }
        }
        said
    }

    /// Sends a message to the agent. An agent that does not read must be restarted, because it would act on an outdated
    /// state.
    pub(super) fn send(&self, what: &ToAgent) -> io::Result<()> {
        let Some(running) = &self.running else { return Ok(()) };
        let packet = serde_json::to_vec(what)?;
        match rustix::net::send(&running.socket, &packet, SendFlags::DONTWAIT | SendFlags::NOSIGNAL) {
            // After these errors the agent has ended and will be reaped.
            Ok(_) | Err(Errno::PIPE | Errno::CONNRESET) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// When the agent counts as silent. While PostgreSQL runs, that is two seconds after the last heartbeat, even if no
    /// agent process runs (§5).
    pub(super) fn silent_at(&self, postgres: bool) -> Option<Instant> {
        if postgres {
            return Some(self.heard.after(SILENCE));
        }
        self.running.as_ref().map(|running| self.heard.max(running.since).after(IDLE_SILENCE))
    }
}
