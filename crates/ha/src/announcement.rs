//! The message that each member sends to its peers every 200 ms and at every change (§4 step 1).
//!
//! The message is both heartbeat and vote. It carries the sender's whole state, so lost, repeated and
//! reordered messages do no harm. Within one boot, the receiver uses `sent_at` to drop outdated messages.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::types::{Boot, Epoch, Instant, Lsn, MemberId, MemberName, Position, Timeline};

/// How often an agent sends its announcement when nothing changes.
pub const HEARTBEAT: std::time::Duration = std::time::Duration::from_millis(200);

/// Reports a durable seal and the end of the sealed log. The report stays valid if its member dies (I2).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SealReport {
    /// The member acknowledges nothing of an epoch below this one.
    pub sealed_below: Epoch,
    /// The end of the member's local log.
    pub position: Position,
}

/// The state of a member's PostgreSQL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Condition {
    Unknown,
    /// There is no data directory yet.
    Empty,
    /// The agent is running initdb, a clone or a rewind.
    Cloning,
    /// PostgreSQL has data but is not running.
    Stopped,
    /// PostgreSQL is recovering and accepts no connections yet. If the member also announces a timeline, its
    /// log is known, so it can report a seal and be elected.
    Starting,
    /// A hot standby.
    Standby,
    /// Out of recovery with a closed gate.
    Promoted,
    /// Out of recovery with an open gate.
    Leading,
}

/// Confirms the receipt of an announcement by returning its sender's boot and timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Echo {
    pub boot: Boot,
    /// The `sent_at` of the newest announcement that was received from that boot.
    pub sent_at: Instant,
}

/// The state of one member, as far as its peers need it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[allow(clippy::struct_excessive_bools, reason = "a statement of state: each is a fact of its own")]
pub struct Announcement {
    pub member: MemberId,
    pub pod_uid: String,
    pub boot: Boot,
    /// The pod's address, where PostgreSQL and the agent listen. It is sent because DNS may lag (K5).
    pub address: String,
    /// The send time by the sender's clock. It orders the announcements of one boot, and peers echo it.
    pub sent_at: Instant,
    /// The epoch of the newest record that the sender has seen.
    pub record_epoch: Epoch,
    /// The generation (write counter) of that record, or 0 if unknown.
    #[serde(default)]
    pub record_generation: u64,
    pub condition: Condition,
    /// The epoch that the sender leads. Set when the record names this boot and PostgreSQL is a primary.
    pub leads: Option<Epoch>,
    /// The epoch for which the sender is being promoted. Only older agents send it, and no decision uses it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promotes: Option<Epoch>,
    /// When the sender's promotion last made progress, by its own clock. Only the recorded leader sends it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promotion_moved_at: Option<Instant>,
    /// The sender has not replayed all of its log, so clients would have to wait if it became the leader.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub backlog: bool,
    pub timeline: Option<Timeline>,
    /// The sender has promised to acknowledge nothing of an epoch below this one.
    pub sealed_below: Epoch,
    /// Set once the sender has sealed and found the end of its log. Cleared when it follows a leader again.
    pub report: Option<SealReport>,
    /// The epoch whose leader the sender suspects. The sender seals once enough peers agree (pre-vote).
    pub suspects: Option<Epoch>,
    /// The sender is the recorded leader, but its PostgreSQL is down, so the peers may elect without waiting
    /// for a timeout. Set only if no older life of the sender can still run on this volume. While it is set,
    /// an election also counts the sender's seal towards the electorates whose leader is the sender (§2).
    pub released: bool,
    /// The sender's pod is terminating, so the sender cannot be a successor.
    pub terminating: bool,
    pub streams_from: Option<MemberId>,
    pub flushed: Option<Lsn>,
    /// Peers may rewind to the sender: it leads, and its control file has the recorded timeline (§4 step 10).
    pub rewind_source: bool,
    /// The start of the WAL that the leader can still send. A standby whose log ends earlier can never stream
    /// from this leader. `None` if unknown or if the sender is not the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wal_begins: Option<Lsn>,
    /// Confirms the newest announcement that the sender has received from each peer.
    pub echoes: BTreeMap<MemberName, Echo>,
    /// An older life of the sender may still lead somewhere. The sender's seal then counts only for
    /// electorates in which it is a standby, not for those in which it was the leader (§2).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub older_life: bool,
    /// For display only: some parameters take effect only after a restart of PostgreSQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_restart: Option<bool>,
    /// For the operator only: the generation of the last settings that PostgreSQL applied or refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// For display only: the error with which PostgreSQL refused the newest parameters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parameters_refused: Option<String>,
    /// For display only: the PostgreSQL version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// For the operator only: a digest of the certificates and CAs that the sender currently uses (K10).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificates: Option<String>,
}
