//! What members tell each other every 200 ms and at every change (§4 step 1).
//!
//! One message carries everything: heartbeat, suspicion, seal report, release and confirmation. It always
//! states the whole present state, so that lost, repeated and reordered messages do no harm. Of one boot, older
//! messages are dropped by `sent_at`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::types::{Boot, Epoch, Instant, Lsn, MemberId, MemberName, Position, Timeline};

/// How often an agent announces itself when nothing changes.
pub const HEARTBEAT: std::time::Duration = std::time::Duration::from_millis(200);

/// A durable seal with the end of the sealed log (I2). It stays valid when its member dies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SealReport {
    /// The member acknowledges nothing of an epoch below this one.
    pub sealed_below: Epoch,
    /// The end of its local log.
    pub position: Position,
}

/// The state of a member's PostgreSQL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Condition {
    /// The agent does not know.
    Unknown,
    /// There is no data directory yet.
    Empty,
    /// Cloning from the leader.
    Cloning,
    /// Not running, with data.
    Stopped,
    /// It recovers and does not answer yet. If a timeline is announced, its log is known: it can report and be
    /// elected.
    Starting,
    /// A hot standby.
    Standby,
    /// Out of recovery with a closed gate.
    Promoted,
    /// Out of recovery with an open gate.
    Leading,
}

/// Confirms the receipt of an announcement, by the clock of its sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Echo {
    /// The boot of the sender that is echoed.
    pub boot: Boot,
    /// `sent_at` of the newest announcement received from it.
    pub sent_at: Instant,
}

/// The state of one member, as far as others need it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[allow(clippy::struct_excessive_bools, reason = "a statement of state: each is a fact of its own")]
pub struct Announcement {
    pub member: MemberId,
    pub pod_uid: String,
    pub boot: Boot,
    /// Its pod's address, for its PostgreSQL and its agent. DNS may be late (K5).
    pub address: String,
    /// When it was sent, by the sender's clock. It orders the announcements of one boot, and comes back in
    /// echoes.
    pub sent_at: Instant,
    /// The newest epoch of the record that it has seen.
    pub record_epoch: Epoch,
    /// The generation of that record; 0 when the sender does not say.
    #[serde(default)]
    pub record_generation: u64,
    pub condition: Condition,
    /// The epoch that it leads: the record names this boot, and its PostgreSQL is out of recovery.
    pub leads: Option<Epoch>,
    /// The epoch that it is being promoted for. Only older agents send it, and no decision uses it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promotes: Option<Epoch>,
    /// The recorded leader only: when its promotion last made progress, by the clock of `sent_at`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promotion_moved_at: Option<Instant>,
    /// It has not replayed all of its log, so clients would have to wait if it became the leader.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub backlog: bool,
    /// Its timeline, when known.
    pub timeline: Option<Timeline>,
    /// Its promise: it acknowledges nothing of an epoch below this one.
    pub sealed_below: Epoch,
    /// The report of its seal, from when the end of its log is known until it follows again.
    pub report: Option<SealReport>,
    /// The epoch whose leader it suspects: it would seal itself if enough others did (pre-vote).
    pub suspects: Option<Epoch>,
    /// The record names it, but its PostgreSQL is gone, so the others elect without waiting for silence. Only
    /// said in a life that excludes older ones of this volume, so that its seal counts for its own electorates
    /// (§2).
    pub released: bool,
    /// It is being terminated, so it is no successor.
    pub terminating: bool,
    /// It streams from this member.
    pub streams_from: Option<MemberId>,
    /// How far it has flushed.
    pub flushed: Option<Lsn>,
    /// The leader only: its control file shows the record's timeline, so others may rewind to it (§4 step 10).
    pub rewind_source: bool,
    /// The leader only: where the WAL begins that it can still send. A standby whose log ends before this can
    /// never stream from it. None: unknown, or an agent that does not say so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wal_begins: Option<Lsn>,
    /// The newest announcement that it has received from each peer.
    pub echoes: BTreeMap<MemberName, Echo>,
    /// An older life of this member may still lead somewhere. Then its seal counts only for electorates in
    /// which it is a standby, not for those of its own former terms (§2).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub older_life: bool,
    /// For people only: parameters wait for a restart of its PostgreSQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_restart: Option<bool>,
    /// For the operator only: the generation of the settings whose parameters its PostgreSQL has, or has refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// For people only: the newest parameters are refused by its PostgreSQL, in its words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parameters_refused: Option<String>,
    /// For people only: the version of its PostgreSQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// For the operator only: a digest of the certificates and authorities that are in force in it (K10).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificates: Option<String>,
}
