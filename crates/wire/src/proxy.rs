//! The messages between a proxy and an agent, on the agent's port for proxies.
//!
//! A proxy keeps one connection to every member. Both sides send their whole state every [`STATE_INTERVAL`] and
//! at each change, and requests share the connection. The two sides may run different versions, so each skips
//! a frame that it cannot read.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ha::{Boot, Epoch, Lsn, Timeline};
use serde::{Deserialize, Serialize};

pub const STATE_INTERVAL: Duration = Duration::from_millis(200);
/// The agent revision of this source, which a proxy reports as its own.
pub const REVISION: u32 = 6;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::large_enum_variant, reason = "nearly all messages are events")]
pub enum FromAgent {
    Event(RoleEvent),
    Reply {
        id: u64,
        reply: Reply,
    },
    /// Another proxy has sent [`FromProxy::Defined`].
    Defined {
        database: String,
    },
    /// Another proxy has sent [`FromProxy::LimitReached`].
    LimitReached(ConnectionLimit),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum FromProxy {
    State(ProxyState),
    Request {
        id: u64,
        request: Request,
    },
    /// A client has defined a function, or something that leads to one. The leader tells the other proxies.
    Defined {
        database: String,
    },
    /// The process ids of the proxy's connections to the receiver's PostgreSQL, whenever they have changed.
    /// The agent ends them if the proxy vanishes.
    Backends(Vec<i32>),
    /// The receiver's PostgreSQL has refused a login. The other proxies are told, and close idle connections.
    LimitReached(ConnectionLimit),
}

/// A limit on the number of connections. PostgreSQL reports all three with the same SQLSTATE.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ConnectionLimit {
    Server,
    Role(String),
    Database(String),
}

impl fmt::Display for ConnectionLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server => f.write_str("the server"),
            Self::Role(name) => write!(f, "role \"{name}\""),
            Self::Database(name) => write!(f, "database \"{name}\""),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RoleEvent {
    pub cluster_uid: String,
    /// The sender's pod.
    pub member: String,
    /// Where the members that the sender knows listen for proxies.
    pub members: Vec<SocketAddr>,
    /// Where the proxies that the sender hears listen for clients, and so for cancel requests.
    pub proxies: Vec<SocketAddr>,
    /// Only the leader sends this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<Leader>,
    /// `None` while the agent cannot tell, as right after its restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server: Option<Server>,
    /// When the leader's `pg_hba.conf` was written, in microseconds since 1970. Agents before revision 5 omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hba_written: Option<u64>,
}

/// The sender's PostgreSQL, as the sessions of the read Service see it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Server {
    /// `None` if it does not run, or is not ready for connections.
    pub run: Option<Run>,
    /// A promotion keeps `run` and changes this.
    pub is_standby: bool,
    pub phase: Phase,
    /// See [`Leader::port`].
    pub port: u16,
    /// See [`Leader::host`].
    pub host: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Leader {
    pub epoch: Epoch,
    /// `None` while the agent knows of no primary, for example right after the agent has restarted.
    pub run: Option<Run>,
    pub timeline: Timeline,
    pub phase: Phase,
    /// PostgreSQL listens on this port, at the address of the agent.
    pub port: u16,
    /// The name that PostgreSQL's certificate must have.
    pub host: String,
    /// The members that belong in `pgread`, as in [`RoleEvent::members`]. `None` until the leader serves clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readers: Option<Vec<SocketAddr>>,
    /// The UIDs of the proxies that the leader has last written into their Services.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routed: Vec<String>,
    #[serde(default)]
    pub lineage: Lineage,
}

/// Tells a proxy whether a run can lack commits of the one before it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Lineage {
    /// Commits wait for no standby.
    pub is_asynchronous: bool,
    /// The epoch of the last forced promotion.
    pub forced_in: Option<Epoch>,
    /// The epoch in which the run began, if its WAL ended with a shutdown checkpoint then.
    pub began_cleanly_in: Option<Epoch>,
}

/// What decides whether a client can use server connections that are open already.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LoginFacts {
    /// A digest of the memberships, attributes, limits and defaults of the role and the database.
    pub rights: i64,
    pub has_login_trigger: bool,
    /// The role may use reserved connections, so it can get in while others wait for a place.
    pub is_privileged: bool,
    /// About how many more connections the server, the role and the database allow. `None` if no limit is known.
    pub free_places: [Option<i32>; 3],
}

/// One postmaster's time as primary, or as standby.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Run {
    pub boot: Boot,
    /// `pg_postmaster_start_time()`, in microseconds since 1970.
    pub started: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Phase {
    Closed,
    Open,
    /// The number tells one attempt to stop from the next, since a stop can fail.
    Stopping(u64),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ProxyState {
    pub pod: String,
    pub pod_uid: String,
    pub node: String,
    /// Where the proxy listens for clients.
    pub address: SocketAddr,
    /// The pod's addresses in both IP families, because a dual-stack Service has a slice for each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pod_ips: Vec<IpAddr>,
    /// Whether the proxy wants new clients. False once it is terminating.
    pub serving: bool,
    /// The number of the receiver's [`Phase::Stopping`], if the proxy has no open transaction left there, and begins none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quiet_for: Option<u64>,
    /// The sender's [`REVISION`], or 0 if it is too old to say.
    #[serde(default)]
    pub revision: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Request {
    /// Gets [`Reply::Challenge`]. The proxy sends it when it has the client's first SCRAM message, and also
    /// to find out whether the client of an open session could still log in.
    BeginLogin {
        user: String,
        database: String,
        client: IpAddr,
        tls: bool,
        /// The `client-first-message-bare` of RFC 5802.
        client_first_bare: String,
    },
    /// Gets [`Reply::Admitted`]. The proxy has checked the channel binding in `client_final`.
    FinishLogin {
        /// The id of [`Request::BeginLogin`] on the same connection. It is good for one attempt.
        login: u64,
        /// The whole `client-final-message`, with the proof.
        client_final: String,
    },
    /// Gets [`Reply::Confirmed`] if a query that begins after this request finds the run open.
    ConfirmRun(Run),
    /// Like [`Request::ConfirmRun`], for a standby.
    ConfirmStandby(Run),
    /// Gets [`Reply::Committed`], [`Reply::NotCommitted`] or [`Reply::OutcomeUnknown`].
    Judge(Ticket),
}

/// A transaction whose commit was sent to `run`, and not acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Ticket {
    pub run: Run,
    pub epoch: Epoch,
    pub timeline: Timeline,
    pub xid: u64,
    pub lsn: Lsn,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Reply {
    Challenge {
        server_first: String,
    },
    Admitted {
        server_final: String,
        client_key: Key,
        server_key: Key,
        #[serde(default)]
        facts: LoginFacts,
    },
    /// The client gets this as a FATAL error.
    Refused {
        sqlstate: String,
        message: String,
        hint: Option<String>,
    },
    Confirmed,
    Committed,
    NotCommitted,
    /// Asking again does not help.
    OutcomeUnknown,
    /// The member is no open leader, or cannot tell now. The proxy asks again.
    Unavailable,
}

/// A SCRAM key. It is never printed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Key(pub [u8; 32]);

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(..)")
    }
}
