//! Exchanges packets with the supervisor, and sends the heartbeat.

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
use crate::control::{BEAT, MAX_PACKET, ToAgent, ToSupervisor};

/// How long the supervisor may take for its first packet.
const HELLO_BOUND: Duration = Duration::from_secs(5);

/// There is no supervisor to talk to.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// Standard input is not a control channel: only the supervisor may start this mode.
    #[error("standard input is not the supervisor's control channel")]
    Open(#[source] io::Error),
    /// The channel broke before the first message.
    #[error("cannot read from the supervisor")]
    Read(#[source] io::Error),
    /// A packet cannot be parsed.
    #[error("a message of the supervisor cannot be read")]
    Parse(#[source] serde_json::Error),
    /// Another packet came first, or none.
    #[error("the supervisor did not send its first message")]
    NoHello,
}

/// The state that the supervisor reports, for its readers in this process.
pub(super) struct StateSenders {
    pub(super) state: watch::Sender<PostmasterState>,
    pub(super) start_errors: watch::Sender<String>,
    pub(super) refused: watch::Sender<(u64, String)>,
    pub(super) terminating: watch::Sender<bool>,
    pub(super) lock: watch::Sender<bool>,
    pub(super) killed: watch::Sender<u64>,
}

pub(super) struct SupervisorLink {
    /// A `SOCK_SEQPACKET` socket: it keeps packet boundaries, and reports end of file when the other side is gone.
    socket: Arc<UnixDatagram>,
    buffer: Vec<u8>,
}

/// Takes the channel from file descriptor 0 and leaves `/dev/null` there, for our own children.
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
            tokio::time::timeout(HELLO_BOUND, link.read()).await.map_err(|_| LinkError::NoHello)??;
        Ok((link, hello))
    }

    async fn read(&mut self) -> Result<ToAgent, LinkError> {
        let length = self.socket.recv(&mut self.buffer).await.map_err(LinkError::Read)?;
        if length == 0 {
            return Err(LinkError::Read(io::ErrorKind::UnexpectedEof.into()));
        }
        serde_json::from_slice(self.buffer.get(..length).unwrap_or_default()).map_err(LinkError::Parse)
    }

    /// Returns when the supervisor is gone.
    pub(super) async fn serve(&mut self, senders: StateSenders, progress: LoopProgress) {
        let to_supervisor = self.sender();
        let mut beat = tokio::time::interval(BEAT);
        beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut seq = 0;
        let mut stalled = false;
        loop {
            tokio::select! {
                said = self.read() => match said {
                    Ok(said) => senders.apply(said),
                    Err(LinkError::Parse(error)) => {
                        tracing::error!(%error, "a message of the supervisor cannot be read");
                    }
                    Err(error) => {
                        tracing::error!(error = telemetry::report(&error), "the supervisor is gone");
                        return;
                    }
                },
                _ = beat.tick() => {
                    let still = progress.stalled();
                    if still != stalled {
                        stalled = still;
                        tracing::error!(stalled, "the driver hangs, or works again: the heartbeat stops or goes on");
                    }
                    if stalled {
                        continue;
                    }
                    seq += 1;
                    if let Err(error) = to_supervisor.send(&ToSupervisor::Heartbeat { seq, at: clock::now() }) {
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

/// Sends packets to the supervisor, at once or not at all. The supervisor always reads, so there is always room.
#[derive(Debug, Clone)]
pub(super) struct SupervisorSender(Arc<UnixDatagram>);

impl SupervisorSender {
    pub(super) fn send(&self, wish: &ToSupervisor) -> io::Result<()> {
        let packet = serde_json::to_vec(wish)?;
        if packet.len() > MAX_PACKET {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "too long for the supervisor"));
        }
        send(&self.0, &packet, SendFlags::DONTWAIT | SendFlags::NOSIGNAL)?;
        Ok(())
    }
}

impl StateSenders {
    fn apply(&self, said: ToAgent) {
        tracing::debug!(?said, "received a message of the supervisor");
        match said {
            ToAgent::Hello { .. } => tracing::error!("the supervisor sent its first message twice"),
            ToAgent::LockHeld => drop(self.lock.send_replace(true)),
            ToAgent::Started { pid } => drop(self.state.send_replace(PostmasterState::Running { pid })),
            ToAgent::Refused { why } => self.refused.send_modify(|(count, last)| {
                *count += 1;
                *last = why;
            }),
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
            ToAgent::Terminating => drop(self.terminating.send_replace(true)),
        }
    }
}
