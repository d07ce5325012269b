//! The messages between supervisor and agent. Each is one JSON packet on a `SOCK_SEQPACKET` socket pair.
//!
//! The agent's socket is its standard input, so the agent needs no descriptor number. The agent sends
//! requests ([`ToSupervisor`]). Only the supervisor knows which processes run, so it reports their state
//! ([`ToAgent`]). The first report, [`ToAgent::Hello`], brings a restarted agent up to date.

use std::path::PathBuf;
use std::time::Duration;

use ha::{Boot, Instant};
use serde::{Deserialize, Serialize};

pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);

/// If the agent is silent for this long, the supervisor kills every PostgreSQL process (§5).
pub const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(2);

/// The largest packet that either side sends or accepts, in bytes.
pub const MAX_PACKET: usize = 64 * 1024;

/// The command that starts PostgreSQL. It carries no environment variables, because they might not fit into a
/// packet. The supervisor derives PostgreSQL's variables from its own environment
/// ([`postgres::command::environment::server_environment`]).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PostmasterCommand {
    pub program: PathBuf,
    pub args: Vec<String>,
    /// The working directory, PGDATA. The supervisor uses it to recognize leftover PostgreSQL processes.
    pub cwd: PathBuf,
    /// Where the pipes of the logging collector go. Without it, the program logs to its standard error.
    pub log_directory: Option<PathBuf>,
    /// The directory of the server's [`postgres::failover::outgoing_gate`], if it has one.
    pub outgoing_gate: Option<PathBuf>,
}

/// A signal that is sent only to the postmaster, not to its children.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PostmasterSignal {
    /// Reload the configuration (SIGHUP).
    Reload,
    /// Fast shutdown (SIGINT). To fence a primary, the agent sends [`ToSupervisor::Kill`] instead (§5).
    Fast,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Exit {
    Code(i32),
    Signal(i32),
}

impl std::fmt::Display for Exit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Code(code) => write!(f, "exit status {code}"),
            Self::Signal(signal) => write!(f, "signal {signal}"),
        }
    }
}

/// The state of the server of [`ToSupervisor::StartPrivate`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PrivateState {
    /// The supervisor has not answered yet.
    Requested,
    Running {
        pid: u32,
    },
    Stopped,
    Failed {
        why: String,
    },
}

impl PrivateState {
    pub(super) fn after(exit: Exit, start_errors: String) -> Self {
        match exit {
            Exit::Code(0) => Self::Stopped,
            _ if start_errors.is_empty() => Self::Failed { why: exit.to_string() },
            _ => Self::Failed { why: start_errors },
        }
    }

    pub fn is_gone(&self) -> bool {
        matches!(self, Self::Stopped | Self::Failed { .. })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "say")]
pub enum ToSupervisor {
    /// The agent's main loop has made progress recently.
    Heartbeat {
        /// Counts from 1 in each agent process.
        seq: u64,
        /// When the agent sent the heartbeat, on `CLOCK_BOOTTIME`, which both processes share. This timestamp
        /// keeps an old heartbeat from looking fresh when the supervisor reads it late.
        at: Instant,
    },
    /// Start PostgreSQL. The answer is `Started` or `Refused`.
    Start(PostmasterCommand),
    /// Send SIGKILL to every PostgreSQL process. The answer is `AllGone`, even if no process ran.
    Kill {
        /// Increases with each `Kill`. `AllGone` repeats it, so that the agent can ignore outdated answers.
        nonce: u64,
    },
    /// Signal the postmaster, if there is one.
    Signal(PostmasterSignal),
    /// Start PostgreSQL for `pg_upgrade` alone. The answers are `Private`. This server is stopped when the agent
    /// ends, so that the next agent does not take it for the member's primary.
    StartPrivate(PostmasterCommand),
    /// Request a fast shutdown, if the server is a private one.
    StopPrivate,
    /// Kill every process, if the server is a private one.
    KillPrivate,
    /// Keep the start time of the leader's lease for the next agent process, because the primary may outlive
    /// this one. In asynchronous mode, a primary may run only while the lease lasts. Each successful swap of
    /// the record renews the lease, which then counts from just before the agent sent that swap.
    LeaseFrom {
        /// A time on `CLOCK_BOOTTIME`, so that it stays valid for a restarted agent.
        at: Instant,
    },
    /// Whether `log_error_verbosity` is `terse`.
    TerseLog { on: bool },
    /// The agent is ready for the pod to end: kill the remaining processes and end the container.
    Finished,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "say")]
pub enum ToAgent {
    /// The first packet that each agent process receives.
    #[serde(rename_all = "camelCase")]
    Hello {
        /// The random number that identifies this life of the member (K3).
        boot: Boot,
        /// Whether the supervisor holds the volume's lock.
        holds_lock: bool,
        /// The PID of a running postmaster that an earlier agent process started.
        postmaster: Option<u32>,
        /// Whether the processes of a former postmaster are still being killed.
        ending: bool,
        /// Whether the supervisor has already received SIGTERM, which means that the pod is terminating.
        terminating: bool,
        /// The time in the last [`ToSupervisor::LeaseFrom`] from an earlier agent process.
        lease_from: Option<Instant>,
    },
    /// The supervisor obtained the volume's lock after it sent `Hello`.
    LockHeld,
    Started {
        pid: u32,
    },
    Refused {
        why: String,
    },
    /// The postmaster ended; its remaining processes are being killed (P7).
    Exited {
        pid: u32,
        exit: Exit,
        /// The errors that kept the postmaster from starting, or that ended it. May be empty.
        #[serde(default)]
        start_errors: String,
    },
    /// No PostgreSQL process is left.
    AllGone {
        /// The nonce of the last `Kill`, or 0 if there was none.
        nonce: u64,
    },
    /// A private server runs, was refused, or has no process left.
    Private {
        state: PrivateState,
    },
    /// The supervisor has dropped this many log lines since it started.
    DroppedLogLines {
        total: u64,
    },
    /// The supervisor received SIGTERM. The agent must switch over, stop PostgreSQL, and send `Finished`.
    Terminating,
}
