//! Everything that one agent knows at one instant. The driver builds it.
//!
//! Unknown is a value: a failed probe, an unreadable object and a position that nobody measured are not zero,
//! absent or empty.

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
    /// It was never read since this agent started.
    Unknown { why: String },
    /// The API server answered that there is none. That means unknown, never free.
    Missing,
    /// It belongs to another cluster, does not parse, or contradicts the Lease's spec (K20).
    Tampered { why: String },
    /// It was read, and this is the newest snapshot.
    #[serde(rename_all = "camelCase")]
    Known {
        record: Box<Record>,
        /// The version that a compare-and-swap on this snapshot must name.
        version: Version,
        /// The Lease's UID.
        lease_uid: String,
        /// When the newest read of this version was sent. A watch does not count.
        confirmed_at: Instant,
        /// When this agent first saw this version.
        changed_at: Instant,
    },
}

/// The member that a standby streams from, in the life that was checked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Upstream {
    pub member: MemberId,
    pub boot: Boot,
    /// The pod's address.
    pub address: String,
    /// The epoch that it leads.
    pub epoch: Epoch,
}

/// A stopped server with data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Stopped {
    /// The timeline in the control file.
    pub timeline: Timeline,
    /// It was a standby when it last ran.
    pub was_standby: bool,
    /// It was stopped cleanly, by its control file.
    pub clean: bool,
    /// The end of a cleanly stopped primary's shutdown checkpoint (P23). None otherwise.
    pub end: Option<Position>,
}

/// A server in recovery whose log is known.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Standby {
    /// The timeline that it replays.
    pub timeline: Timeline,
    /// The upstream in its configuration. None when `primary_conninfo` is empty.
    pub upstream: Option<Upstream>,
    /// Its walreceiver is streaming.
    pub streaming: bool,
    /// How far its walreceiver has flushed since this start of PostgreSQL. None when unknown: after a restart a
    /// standby does not say (P8).
    pub received: Option<Lsn>,
    /// When `received` last grew, which is a sign of life of its sender. None when nobody saw it grow.
    pub received_at: Option<Instant>,
    /// How far it has replayed.
    pub replayed: Option<Lsn>,
    /// The end of the local log, found by reading the WAL files while it streams from nobody (§4 step 3). None
    /// until then.
    pub end: Option<Position>,
    /// Closed from just before its promotion (§4 step 6).
    #[serde(default)]
    pub gate: Gate,
    /// It accepts connections. Otherwise its state is known from its files and processes. That happens while a
    /// transaction with many savepoints is open (P29). Such a standby follows, seals itself and is promoted
    /// like any other.
    #[serde(default = "answers")]
    pub answers: bool,
}

fn answers() -> bool {
    true
}

impl Standby {
    /// Whether it has not replayed all of its log yet.
    pub fn has_backlog(&self) -> bool {
        self.end.is_some_and(|end| self.replayed.is_some_and(|replayed| replayed < end.lsn))
    }
}

/// Who may connect.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Gate {
    /// Only the agent and replication. No client session is left.
    Closed,
    /// Every client that the user admits.
    #[default]
    Open,
}

/// The `synchronous_standby_names` that are surely in force, which `SHOW` does not tell (P5).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "names")]
pub enum Names {
    Unknown,
    Placeholder,
    /// The setting is empty: the leader commits alone.
    Alone,
    /// So many of these standbys must have flushed a commit.
    Quorum {
        members: BTreeSet<Incarnation>,
        acks: u32,
    },
}

/// A row of `pg_stat_replication` whose role and application name agree (I10).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Walsender {
    /// Its state is `streaming`.
    pub streaming: bool,
    /// Its flush position. None when it is NULL (P14).
    pub flushed: Option<Lsn>,
    /// How far its standby has replayed, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replayed: Option<Lsn>,
}

/// A server out of recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Primary {
    pub timeline: Timeline,
    /// The timeline in the control file, which is the new one only after the first checkpoint of the promotion.
    pub control_timeline: Timeline,
    /// Who may connect.
    pub gate: Gate,
    pub names: Names,
    /// Its own flush position.
    pub flushed: Lsn,
    /// A position at or after the first record of this start as a primary: w members must have flushed it
    /// before the gate opens (I13).
    pub first_record: Lsn,
    /// The first transaction id that no earlier term used (§4 step 8). None when it was not read since this
    /// start.
    pub fence_xid: Option<u64>,
    /// Who streams from it.
    pub walsenders: BTreeMap<Incarnation, Walsender>,
    /// The members whose slot and replication role exist.
    pub prepared: BTreeSet<Incarnation>,
    /// Roles, passwords and the first database exist.
    pub provisioned: bool,
    /// Where the WAL begins that this server has without a gap. None when nobody has looked yet.
    #[serde(default)]
    pub wal_begins: Option<Lsn>,
}

/// What the agent knows of its own PostgreSQL.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "is")]
pub enum Postgres {
    /// Nothing is known: it may run or not, in any role.
    Unknown { why: String },
    /// There is no usable data directory.
    Absent,
    /// A long action uses the data directory: initdb, clone, rewind.
    Busy { with: String },
    /// It does not run.
    Stopped(Stopped),
    /// It runs and does not answer yet.
    Starting,
    /// It runs in recovery.
    Standby(Standby),
    /// It runs out of recovery.
    Primary(Box<Primary>),
}

/// What was last heard of a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Peer {
    pub announcement: Announcement,
    /// When it arrived.
    pub heard_at: Instant,
    /// The newest `sent_at` of this boot that the peer has echoed. The peer's announcement is newer than that,
    /// so deadlines count from here (§5).
    pub confirmed_at: Option<Instant>,
    /// Since it was last heard, its connections were reset and a new one was refused.
    pub refused: bool,
}

/// Where the write route points.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "route")]
pub enum Route {
    /// Not read yet.
    Unknown,
    /// At this boot of this pod.
    Here {
        /// The epoch under which it was written.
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
    /// The pod is being terminated, or somebody asked the member to leave.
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
    /// When that promotion last made progress. It may have much to replay.
    #[serde(default)]
    pub promotion_moved_at: Option<Instant>,
    /// Where the WAL files of a rewound directory end, while it neither accepts connections nor streams.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewound_wal_end: Option<Lsn>,
}
