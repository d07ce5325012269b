//! The messages between supervisor and agent: one JSON object in each packet of a `SOCK_SEQPACKET` pair.
//!
//! The agent's end is its standard input, so no descriptor has to be passed by number. The supervisor reports facts
//! ([`ToAgent`]), because it alone knows which processes run. The agent sends requests ([`ToSupervisor`]). The first
//! packet tells a restarted agent the present state ([`ToAgent::Hello`]).

use std::path::PathBuf;
use std::time::Duration;

use ha::{Boot, Instant};
use serde::{Deserialize, Serialize};

/// How often the agent sends a heartbeat.
pub const BEAT: Duration = Duration::from_millis(200);

/// If the agent is silent for this long, the supervisor kills every PostgreSQL process (§5).
pub const SILENCE: Duration = Duration::from_secs(2);

/// The longest packet either side sends or takes.
pub const MAX_PACKET: usize = 64 * 1024;

/// How Postgres is to be started. Its environment is [`postgres::environment::server_environment`] of the supervisor's
/// own: the variables of a container may be larger than a packet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StartCommand {
    /// The absolute path of the `postgres` binary.
    pub program: PathBuf,
    /// Its arguments, without the program.
    pub args: Vec<String>,
    /// PGDATA. Every PostgreSQL process has this working directory, which identifies leftover processes.
    pub cwd: PathBuf,
}

/// Signals to the postmaster alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PostmasterSignal {
    /// Read the configuration again (SIGHUP).
    Reload,
    /// Fast shutdown (SIGINT). Never for fencing (§5).
    Fast,
}

/// How a process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Exit {
    /// The process exited with this status.
    Code(i32),
    /// This signal killed the process.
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

/// Agent to supervisor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "say")]
pub enum ToSupervisor {
    /// The driver has made progress recently. `at` is the send time, so a late read does not make it look newer.
    Heartbeat {
        /// Counts from 1 in each agent process.
        seq: u64,
        /// The sender's boot-time clock, which both share.
        at: Instant,
    },
    /// Start Postgres; answered by `Started` or `Refused`.
    Start(StartCommand),
    /// SIGKILL every process of Postgres; answered by `AllGone`, even when there was none.
    Kill {
        /// Increases with each request. The answer repeats it, so that an older `AllGone` can be ignored.
        nonce: u64,
    },
    /// Signal the postmaster, if there is one.
    Signal(PostmasterSignal),
    /// The start of this agent's lease: the time just before it sent the renewal. The supervisor keeps it for a
    /// restarted agent, whose PostgreSQL may still be primary under this lease.
    LeaseFrom {
        /// By the boot-time clock, which all agent processes share.
        at: Instant,
    },
    /// The switchover is done: kill what is left and end the container.
    Finished,
}

/// Supervisor to agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "say")]
pub enum ToAgent {
    /// The first packet that each agent process receives.
    #[serde(rename_all = "camelCase")]
    Hello {
        /// Random per start of the supervisor (K3).
        boot: Boot,
        /// The volume's lock is held.
        holds_lock: bool,
        /// A postmaster that an earlier agent process started.
        postmaster: Option<u32>,
        /// Processes of Postgres without a postmaster are still being killed.
        ending: bool,
        /// SIGTERM has arrived already.
        terminating: bool,
        /// The start of the lease that an earlier agent process held.
        lease_from: Option<Instant>,
    },
    /// The volume's lock was obtained later.
    LockHeld,
    /// Postgres runs.
    Started {
        /// The postmaster.
        pid: u32,
    },
    /// PostgreSQL was not started.
    Refused { why: String },
    /// The postmaster ended; its remaining processes are being killed (P7).
    Exited {
        /// The postmaster.
        pid: u32,
        exit: Exit,
        /// Its errors if it never accepted connections; empty if it did.
        #[serde(default)]
        start_errors: String,
    },
    /// No process of Postgres is left.
    AllGone {
        /// The last `Kill` that this answers; 0 for none.
        nonce: u64,
    },
    /// SIGTERM has arrived: switch over, stop PostgreSQL, and send `Finished`.
    Terminating,
}
