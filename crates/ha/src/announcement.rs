//! The announcement: the message that a member sends to its peers every 200 ms and on any change (§4 step 1).
//!
//! An announcement is both heartbeat and vote. It carries the sender's whole state, so lost, repeated and
//! reordered messages do no harm. Among messages with the same `boot`, the receiver uses `sent_at` to drop
//! outdated ones.
//!
//! Requests with answers would need rules for timeouts, retries and duplicates, and would save at most 200
//! ms.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::record::Record;
use crate::site::SiteNews;
use crate::types::{Boot, Epoch, Instant, Lsn, MemberId, MemberName, Position, Timeline};
use crate::upgrade::UpgradeNews;
use crate::volume::VolumeNews;

/// How often an agent sends its announcement when nothing changes.
pub const HEARTBEAT: std::time::Duration = std::time::Duration::from_millis(200);

/// A member's durable seal and the end of its WAL. The report stays valid even if the member dies (I2).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SealReport {
    /// The member acknowledges nothing of an epoch below this one.
    pub sealed_below: Epoch,
    pub position: Position,
}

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
    /// PostgreSQL is recovering and accepts no connections yet. If the agent knows the state of the WAL, the
    /// announcement has a `timeline`, and the member can report a seal and be elected.
    Starting,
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
    /// The `sent_at` of the newest announcement that was received with this `boot`.
    pub sent_at: Instant,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[allow(clippy::struct_excessive_bools, reason = "a statement of state: each is a fact of its own")]
pub struct Announcement {
    pub member: MemberId,
    pub pod_uid: String,
    pub boot: Boot,
    /// The pod's address, where PostgreSQL and the agent listen. It is announced because DNS may lag (K5).
    pub address: String,
    /// The sender's node. Older agents omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The sender's zone, if it knows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The send time on the sender's clock. It orders the announcements of one `boot`. See also [`Echo`].
    pub sent_at: Instant,
    /// The epoch of the newest record that the sender has seen.
    pub record_epoch: Epoch,
    /// The generation (write counter) of the newest record that the sender has seen, or 0 if unknown.
    #[serde(default)]
    pub record_generation: u64,
    pub condition: Condition,
    /// The epoch that the sender leads. Set if the record names the sender's current life as the leader, and
    /// PostgreSQL is a primary on the record's timeline.
    pub leads: Option<Epoch>,
    /// When the sender's promotion last made progress, on the sender's clock. Only the leader sets this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promotion_moved_at: Option<Instant>,
    /// The sender has WAL left to replay. If it became the leader, clients would have to wait for the replay.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub backlog: bool,
    /// The sender is working on its `report`. That can take minutes, if replay is slow or much WAL has to be read.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sealing: bool,
    pub timeline: Option<Timeline>,
    /// The sender has promised to acknowledge nothing of an epoch below this one.
    pub sealed_below: Epoch,
    /// Set once the sender has sealed and found the end of its WAL. Cleared when it follows a leader again.
    pub report: Option<SealReport>,
    /// The sender suspects that the leader of this epoch has failed. This is a pre-vote: the sender seals
    /// only when enough peers agree.
    pub suspects: Option<Epoch>,
    /// The sender is the leader in the record, but has stopped leading. It runs no primary, and it knows that
    /// all of its older lives have ended. So its peers may start an election without waiting for a timeout.
    ///
    /// A leader's seal alone satisfies each electorate that was created while it led, because the leader has
    /// every commit that it acknowledged. Normally that seal must come from the life that the record names.
    /// With this flag, the seal of a later life counts too (§2).
    pub released: bool,
    /// The sender's pod is terminating, so the sender cannot be a successor.
    pub terminating: bool,
    /// The leader's pod is terminating, but it serves on without `terminating` until it has written its checkpoints.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub terminates_soon: bool,
    pub streams_from: Option<MemberId>,
    /// How far the sender has flushed WAL. For a shadow, this is the start of its spool's open segment.
    /// Damaged WAL counts only as far as it is readable.
    pub flushed: Option<Lsn>,
    /// Peers may use the sender as the source of a rewind. The leader sets this once its control file shows
    /// the record's timeline and its epoch is committed.
    ///
    /// With `whenShort: block` in the spec, the leader also sets this if the epoch is still uncommitted after
    /// `shrinkAfter`. This prevents a deadlock: the leader may need a diverged standby to commit the epoch,
    /// while that standby waits for this flag before it rewinds (§4 step 10, I12).
    pub rewind_source: bool,
    /// The oldest WAL position that the leader can still send. A standby whose WAL ends before this position
    /// can never stream from this leader. `None` if the position is unknown or the sender is not the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wal_begins: Option<Lsn>,
    /// Confirms the newest announcement that the sender has received from each peer.
    pub echoes: BTreeMap<MemberName, Echo>,
    /// An older life of the sender was the leader, and may still be running as a primary. An election then
    /// counts the sender's seal only as the seal of a standby.
    ///
    /// Normally a leader's seal alone satisfies the electorates of its terms, because the leader has every
    /// commit that it acknowledged. But suppose that the leader's pod is deleted by force and keeps running.
    /// The member starts again on another node, with an older copy of the WAL, and seals. If that seal were
    /// enough, the older copy could win, and commits that the old life acknowledged would be lost (§2).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub older_life: bool,
    /// This life of the sender never leads, votes or acknowledges, whatever the settings say (§9).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub passive: bool,
    /// The logical slots that this standby could serve after a promotion (§10).
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ready_slots: BTreeSet<String>,
    /// Since when the sender has asked the leader to allow a clone, on the sender's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wants_clone_since: Option<Instant>,
    /// The requests for clones that the leader allows, because its logical decoding is halted or does not wait
    /// for that member. `None` if nobody needs to ask.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allowed_clones: Option<BTreeMap<MemberName, Echo>>,
    /// The system that all positions in this announcement belong to, including that of `report`. `None` until
    /// the sender has stored the record of a major upgrade, and while it has no data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub system_identifier: Option<u64>,
    #[serde(default, skip_serializing_if = "UpgradeNews::is_empty")]
    pub upgrade: UpgradeNews,
    #[serde(default, skip_serializing_if = "VolumeNews::is_empty")]
    pub volume: VolumeNews,
    #[serde(default, skip_serializing_if = "SiteNews::is_empty")]
    pub site: SiteNews,
    /// For display only: whether PostgreSQL needs a restart to apply changed parameters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_restart: Option<bool>,
    /// For the operator only: the `metadata.generation` of the spec that PostgreSQL last applied or refused.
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

impl Announcement {
    /// Whether the sender's positions can be compared with those of `record` and its leader (§11).
    pub fn is_of(&self, record: &Record) -> bool {
        record.has_system(self.system_identifier)
            && (record.is_standby_site() || record.has_tenure(self.site.tenure.as_ref()))
    }
}

/// The fields of an [`Announcement`] that are only for display and for the operator.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServerDetails {
    pub pending_restart: Option<bool>,
    pub observed_generation: Option<i64>,
    pub parameters_refused: Option<String>,
    pub version: Option<String>,
    pub certificates: Option<String>,
}
