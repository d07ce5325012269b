//! The agent's connection to the supervisor. It carries requests, state reports and the agent's heartbeat.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use rustix::net::{SendFlags, send};
use tokio::net::UnixDatagram;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use super::loop_progress::LoopProgress;
use super::state::PostmasterState;
use crate::clock;
use crate::supervisor::control::{HEARTBEAT_INTERVAL, MAX_PACKET, PrivateState, ToAgent, ToSupervisor};

const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// The agent cannot talk to its supervisor.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// This happens if anything other than the supervisor starts `matriarch-agent run`.
    #[error("standard input is not the supervisor's control channel")]
    Open(#[source] io::Error),
    #[error("cannot read from the supervisor")]
    Read(#[source] io::Error),
    #[error("a message of the supervisor cannot be read")]
    Parse(#[source] serde_json::Error),
    #[error("the supervisor did not send its first message")]
    NoHello,
}

/// The channels that pass the supervisor's reports on to the other tasks of the agent.
pub(super) struct StateSenders {
    pub(super) state: watch::Sender<PostmasterState>,
    pub(super) started: watch::Sender<u32>,
    pub(super) private: watch::Sender<PrivateState>,
    pub(super) start_errors: watch::Sender<String>,
    pub(super) refused: watch::Sender<String>,
    pub(super) terminating: watch::Sender<bool>,
    pub(super) lock: watch::Sender<bool>,
    pub(super) killed: watch::Sender<u64>,
    pub(super) dropped_log_lines: watch::Sender<u64>,
}

pub(super) struct SupervisorLink {
    /// Despite its Rust type, this is a `SOCK_SEQPACKET` socket. It keeps packet boundaries, and reports end
    /// of file if the supervisor dies.
    socket: Arc<UnixDatagram>,
    buffer: Vec<u8>,
}

/// Returns the control socket, which the supervisor passes as standard input. Replaces standard input with
/// `/dev/null`, so that child processes do not inherit the socket.
#[allow(clippy::disallowed_methods, reason = "/dev/null")]
pub(super) fn from_standard_input() -> Result<OwnedFd, LinkError> {
    let take = || {
        let stdin = io::stdin();
        rustix::net::sockopt::socket_type(stdin.as_fd())?;
        let socket = stdin.as_fd().try_clone_to_owned()?;
        rustix::stdio::dup2_stdin(std::fs::File::open("/dev/null")?)?;
        Ok(socket)
    };
    take().map_err(LinkError::Open)
}

impl SupervisorLink {
    pub(super) async fn open(socket: OwnedFd) -> Result<(Self, ToAgent), LinkError> {
        let socket = std::os::unix::net::UnixDatagram::from(socket);
        socket.set_nonblocking(true).map_err(LinkError::Open)?;
        let socket = UnixDatagram::from_std(socket).map_err(LinkError::Open)?;
        let mut link = Self { socket: Arc::new(socket), buffer: vec![0; MAX_PACKET] };
        let hello =
            tokio::time::timeout(HELLO_TIMEOUT, link.read()).await.map_err(|_| LinkError::NoHello)??;
        Ok((link, hello))
    }

    async fn read(&mut self) -> Result<ToAgent, LinkError> {
        let length = self.socket.recv(&mut self.buffer).await.map_err(LinkError::Read)?;
        if length == 0 {
            return Err(LinkError::Read(io::ErrorKind::UnexpectedEof.into()));
        }
        serde_json::from_slice(self.buffer.get(..length).unwrap_or_default()).map_err(LinkError::Parse)
    }

    /// Applies the supervisor's messages and sends heartbeats, until the supervisor is gone.
    pub(super) async fn serve(&mut self, senders: StateSenders, progress: LoopProgress) {
        let to_supervisor = self.sender();
        let mut heartbeat = tokio::time::interval(HEARTBEAT_INTERVAL);
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut seq = 0;
        let mut stalled = false;
        loop {
            tokio::select! {
                received = self.read() => match received {
                    Ok(message) => senders.apply(message),
                    Err(LinkError::Parse(error)) => {
                        tracing::error!(%error, "a message of the supervisor cannot be read");
                    }
                    Err(error) => {
                        tracing::error!(error = telemetry::report(&error), "the supervisor is gone");
                        return;
                    }
                },
                _ = heartbeat.tick() => {
                    let stalled_now = progress.stalled();
                    if stalled_now != stalled {
                        stalled = stalled_now;
                        tracing::error!(stalled, "the main loop stalled or resumed; no heartbeat is sent while it is stalled");
                    }
                    if stalled {
                        continue;
                    }
                    seq += 1;
                    let message = ToSupervisor::Heartbeat { seq, at: clock::now() };
                    if let Err(error) = to_supervisor.send(&message) {
                        tracing::error!(%error, "the heartbeat cannot be sent");
                    }
                }
            }
        }
    }

    pub(super) fn sender(&self) -> SupervisorSender {
        SupervisorSender(Arc::clone(&self.socket))
    }
}

/// Sends packets without blocking. The socket has room as long as the supervisor keeps reading.
#[derive(Debug, Clone)]
pub(super) struct SupervisorSender(Arc<UnixDatagram>);

impl SupervisorSender {
    pub(super) fn send(&self, request: &ToSupervisor) -> io::Result<()> {
        let packet = serde_json::to_vec(request)?;
        if packet.len() > MAX_PACKET {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "the message exceeds the packet size limit",
            ));
        }
        send(&self.0, &packet, SendFlags::DONTWAIT | SendFlags::NOSIGNAL)?;
        Ok(())
    }
}

impl StateSenders {
    fn apply(&self, message: ToAgent) {
        tracing::debug!(said = ?message, "received a message of the supervisor");
        match message {
            ToAgent::Hello { .. } => tracing::error!("the supervisor sent its first message twice"),
            ToAgent::LockHeld => drop(self.lock.send_replace(true)),
            ToAgent::Started { pid } => {
                self.state.send_replace(PostmasterState::Running { pid });
                self.started.send_replace(pid);
            }
            ToAgent::Refused { why } => drop(self.refused.send_replace(why)),
            ToAgent::Exited { exit, start_errors, .. } => {
                self.start_errors.send_replace(start_errors);
                self.state.send_replace(PostmasterState::Ending { last: Some(exit) });
            }
            ToAgent::AllGone { nonce } => {
                self.state.send_modify(|state| {
                    let last = match *state {
                        PostmasterState::Ending { last } | PostmasterState::Gone { last } => last,
                        PostmasterState::Running { .. } => None,
                    };
                    *state = PostmasterState::Gone { last };
                });
                self.killed.send_replace(nonce);
            }
            ToAgent::Private { state } => drop(self.private.send_replace(state)),
            ToAgent::DroppedLogLines { total } => drop(self.dropped_log_lines.send_replace(total)),
            ToAgent::Terminating => drop(self.terminating.send_replace(true)),
        }
    }
}
