//! The view: everything that one agent knows at one instant. The driver builds it for each decision.
//!
//! Unknown is a separate value. A failed probe, an unreadable object or an unmeasured position is never
//! represented as zero, absent or empty.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::announcement::Announcement;
use crate::promise::Promise;
use crate::record::Record;
use crate::settings::Settings;
use crate::types::{
    Boot, Epoch, Incarnation, Instant, Lsn, MemberId, MemberName, Position, Timeline, Version,
};

/// What the agent knows of the record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "state")]
pub enum RecordView {
    /// The record has not been read since this agent started.
    Unknown { why: String },
    /// The API server answered that there is no record. A leader may still exist.
    Missing,
    /// The record belongs to another cluster, does not parse, or contradicts the Lease's spec (K20).
    Tampered { why: String },
    /// The newest snapshot of the record.
    #[serde(rename_all = "camelCase")]
    Known {
        record: Box<Record>,
        /// The version that a compare-and-swap on this snapshot must name.
        version: Version,
        lease_uid: String,
        /// When the agent sent the latest read request that returned this version. Watch events do not count.
        confirmed_at: Instant,
        /// When this agent first saw this version.
        changed_at: Instant,
    },
}

/// The member and life that a standby streams from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Upstream {
    pub member: MemberId,
    pub boot: Boot,
    pub address: String,
    /// The epoch that the member leads.
    pub epoch: Epoch,
}

/// A stopped server with data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Stopped {
    /// The timeline in the control file.
    pub timeline: Timeline,
    /// The server was a standby when it last ran.
    pub was_standby: bool,
    /// The control file shows a clean shutdown.
    pub clean: bool,
    /// The end of a cleanly stopped primary's shutdown checkpoint (P23). None otherwise.
    pub end: Option<Position>,
}

/// A server in recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Standby {
    /// The timeline that the server is replaying.
    pub timeline: Timeline,
    /// The upstream in its configuration. None when `primary_conninfo` is empty.
    pub upstream: Option<Upstream>,
    /// The walreceiver is streaming.
    pub streaming: bool,
    /// How far the walreceiver has flushed. Unknown (`None`) right after a restart of PostgreSQL (P8).
    pub received: Option<Lsn>,
    /// When `received` was last seen to grow, which is a sign of life of the upstream.
    pub received_at: Option<Instant>,
    pub replayed: Option<Lsn>,
    /// The end of the local log, found by reading the WAL files while the server is not streaming (§4 step
    /// 3). `None` until then.
    pub end: Option<Position>,
    /// A standby closes its gate just before its promotion (§4 step 6).
    #[serde(default)]
    pub gate: Gate,
    /// The server accepts connections. A standby may reject them while a transaction with many savepoints is
    /// open (P29). The agent then reads the standby's state from files and processes, and the standby still
    /// follows, seals itself and is promoted like any other.
    #[serde(default = "answers")]
    pub answers: bool,
}

fn answers() -> bool {
    true
}

impl Standby {
    /// Whether part of the local log is still to be replayed.
    pub fn has_backlog(&self) -> bool {
        self.end.is_some_and(|end| self.replayed.is_some_and(|replayed| replayed < end.lsn))
    }
}

/// Which connections `pg_hba.conf` admits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Gate {
    /// Only the agent and replication. No client session is left.
    Closed,
    /// Every client that the user admits.
    #[default]
    Open,
}

/// The `synchronous_standby_names` that are certainly in effect. `SHOW` reports a new value earlier (P5).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "names")]
pub enum Names {
    Unknown,
    /// The setting names a standby that does not exist, so every commit waits.
    Placeholder,
    /// The setting is empty: the leader commits alone.
    Alone,
    /// `acks` of these standbys must flush a commit.
    Quorum {
        members: BTreeSet<Incarnation>,
        acks: u32,
    },
}

/// A row of `pg_stat_replication` whose role and application name agree (I10).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Walsender {
    /// The `state` column is `streaming`.
    pub streaming: bool,
    /// The flush position, or `None` if it is NULL (P14).
    pub flushed: Option<Lsn>,
    /// The replay position, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replayed: Option<Lsn>,
}

/// A server out of recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Primary {
    pub timeline: Timeline,
    /// The timeline in the control file. After a promotion, it changes only at the first checkpoint.
    pub control_timeline: Timeline,
    pub gate: Gate,
    pub names: Names,
    /// The primary's own flush position.
    pub flushed: Lsn,
    /// A position at or after the first WAL record written since the server became primary. Enough standbys
    /// must flush it before the gate opens (I13).
    pub first_record: Lsn,
    /// The first transaction id that no earlier term used (§4 step 8). `None` until read after this start.
    pub fence_xid: Option<u64>,
    /// The connected standbys.
    pub walsenders: BTreeMap<Incarnation, Walsender>,
    /// The members whose slot and replication role exist.
    pub prepared: BTreeSet<Incarnation>,
    /// Roles, passwords and the first database exist.
    pub provisioned: bool,
    /// The start of this server's contiguous WAL. `None` if it has not been determined yet.
    #[serde(default)]
    pub wal_begins: Option<Lsn>,
}

/// What the agent knows of its own PostgreSQL.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "is")]
pub enum Postgres {
    /// PostgreSQL may or may not be running, in any role.
    Unknown { why: String },
    /// There is no usable data directory.
    Absent,
    /// A long action uses the data directory: initdb, clone, rewind.
    Busy { with: String },
    /// PostgreSQL has data but is not running.
    Stopped(Stopped),
    /// PostgreSQL is running but does not accept connections yet.
    Starting,
    /// PostgreSQL is running in recovery.
    Standby(Standby),
    /// PostgreSQL is running and has left recovery.
    Primary(Box<Primary>),
}

/// The latest information about a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Peer {
    pub announcement: Announcement,
    /// When the announcement, the message in which the peer regularly reports its state, arrived.
    pub heard_at: Instant,
    /// The newest `sent_at` of our own announcements in this boot that the peer has echoed back. The peer
    /// heard us after that instant, so deadlines can safely count from it (§5).
    pub confirmed_at: Option<Instant>,
    /// Since the last announcement, the connections to the peer were reset and a new one was refused.
    pub refused: bool,
}

/// Where the write route (the Service `pgwrite`) points.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "route")]
pub enum Route {
    /// Not read yet.
    Unknown,
    /// The route points at this boot of this pod.
    Here {
        /// The epoch under which the route was written.
        epoch: Epoch,
    },
    /// Elsewhere or nowhere.
    Elsewhere,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[allow(clippy::struct_excessive_bools, reason = "what is seen: each is a fact of its own")]
pub struct View {
    pub member: MemberId,
    pub pod_uid: String,
    pub boot: Boot,
    pub node: String,
    /// The supervisor holds the volume's lock.
    pub holds_volume_lock: bool,
    /// The pod is terminating, or the member was asked to leave.
    pub terminating: bool,
    pub settings: Settings,
    pub record: RecordView,
    /// The promise as it is on disk.
    pub promise: Promise,
    pub postgres: Postgres,
    pub peers: BTreeMap<MemberName, Peer>,
    pub route: Route,
    /// A swap of this member is under way, or its outcome is unknown until the record is read again.
    pub swapping: bool,
    /// A promotion is under way, and PostgreSQL does not show it yet.
    #[serde(default)]
    pub promoting: bool,
    /// When that promotion last made progress. A promotion may have a lot of WAL to replay.
    #[serde(default)]
    pub promotion_moved_at: Option<Instant>,
    /// The end of the WAL in a rewound directory, while its server neither accepts connections nor streams.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewound_wal_end: Option<Lsn>,
}
