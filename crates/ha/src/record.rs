//! The record: who leads in which epoch, and who must flush commits. It is JSON in an annotation of the
//! cluster's Lease (§2, K20).
//!
//! It changes only by compare-and-swap on the Lease's `resourceVersion` of the snapshot that a decision was
//! made on. Agents never create it. A missing record means *unknown*, never *free*.

use serde::{Deserialize, Serialize};

use crate::electorate::Electorate;
use crate::types::{Boot, Epoch, Incarnation, Lsn, MemberId, MemberName, Position, Timeline};

/// How many terms the history keeps (K20).
pub const HISTORY_KEPT: usize = 64;

/// Whether the cluster has ever had data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Phase {
    /// The operator made the record, and nobody has run initdb yet.
    Uninitialised,
    /// The cluster has had a leader. It stays so for ever.
    Running,
}

/// A leader: a member, and the pod and boot in which it leads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LeaderId {
    pub name: MemberName,
    pub pod_uid: String,
    pub boot: Boot,
    pub incarnation: Incarnation,
    /// The node. A new boot may lead on only where the volume's lock excludes the old one.
    pub node: String,
    /// This life has stopped its PostgreSQL cleanly, sealed itself, and leads no more, so a later life may lead
    /// wherever it holds the volume's lock. A leader that ends without a successor writes this last.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
}

impl LeaderId {
    /// The leader as a member of the electorate.
    pub fn member(&self) -> MemberId {
        MemberId { name: self.name.clone(), incarnation: self.incarnation }
    }
}

/// An announced switchover.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Handover {
    /// The successor, whom the others let go first. None: whoever holds everything.
    pub to: Option<MemberName>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HistoryEntry {
    pub epoch: Epoch,
    pub timeline: Timeline,
    /// Where its timeline left its parent. None for the first term, and for one that continued a timeline.
    pub fork_lsn: Option<Lsn>,
    /// The timeline that it left there. That is not always the timeline of the term before, whose promotion may
    /// have failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<Timeline>,
}

/// What a forced promotion may have lost. Kept for ever.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DataLoss {
    pub epoch: Epoch,
    pub member: MemberId,
    /// The end of its log. Commits that were acknowledged beyond it are in no later leader's log.
    pub kept: Position,
    /// The leader before, whose copy counts as diverged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former: Option<MemberName>,
    /// How far the copies that were heard of reached beyond `kept`, in bytes: at least so much is lost. None:
    /// no other copy was heard of in that term.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known_bytes: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    pub phase: Phase,
    /// The UID of the PostgresCluster that it was made for.
    pub cluster_uid: String,
    /// The Lease's own UID, written by the first compare-and-swap, so that a re-created Lease is noticed (K20).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_uid: Option<String>,
    /// PostgreSQL's system identifier, once known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub system_identifier: Option<u64>,
    /// Counts the writes of this record. Whoever has seen a higher number knows that an old record was
    /// restored. 0: written by an agent that does not count.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub generation: u64,
    /// The current term; 0 before the first.
    pub epoch: Epoch,
    /// The leader of the term.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<LeaderId>,
    /// The leader's timeline: above every timeline ever recorded when it was won by a promotion.
    pub timeline: Timeline,
    /// Where `timeline` forked from its parent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fork_lsn: Option<Lsn>,
    /// An election must satisfy all of them. A commit needs only the one that is in force on the leader (§6).
    pub electorates: Vec<Electorate>,
    /// A planned change of leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handover: Option<Handover>,
    /// The next transaction id when this term's gate first opened (§4 step 8). None until the term is
    /// committed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence_xid: Option<u64>,
    /// The last terms, oldest first, at most [`HISTORY_KEPT`].
    #[serde(default)]
    pub history: Vec<HistoryEntry>,
    /// How many terms there ever were.
    #[serde(default)]
    pub history_count: u64,
    /// The length of the lease in milliseconds, counted from each renewal. None in quorum mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_millis: Option<u64>,
    /// In asynchronous mode, how far the leader had written when it last renewed its lease. The lag of a
    /// successor is measured against it. None means unknown, not zero.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub written: Option<Lsn>,
    /// The newest term that a human forced. Never cleared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_loss: Option<DataLoss>,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde asks for a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Record {
    /// The record that the operator makes for a new cluster.
    pub fn uninitialised(cluster_uid: impl Into<String>) -> Self {
        Self {
            phase: Phase::Uninitialised,
            cluster_uid: cluster_uid.into(),
            lease_uid: None,
            system_identifier: None,
            generation: 0,
            epoch: Epoch(0),
            leader: None,
            timeline: Timeline(0),
            fork_lsn: None,
            electorates: Vec::new(),
            handover: None,
            fence_xid: None,
            history: Vec::new(),
            history_count: 0,
            lease_millis: None,
            written: None,
            data_loss: None,
        }
    }

    /// Whether this one was written before the other, by epoch and then by generation.
    pub fn is_older_than(&self, other: &Self) -> bool {
        is_older((self.epoch, self.generation), (other.epoch, other.generation))
    }

    /// Whether this one may replace `kept` as the newest record that a member has seen.
    pub fn supersedes(&self, kept: &Self) -> bool {
        !self.is_older_than(kept) && !self.contradicts(kept)
    }

    /// This record without `written`, which every renewal of the lease changes.
    #[must_use]
    pub fn without_renewal(&self) -> Self {
        Self { written: None, ..self.clone() }
    }

    /// Whether both claim to be the same write but differ, so that one was edited by hand. The Lease's UID may
    /// differ, because a writer may not have known it, and so may a renewal.
    pub fn contradicts(&self, other: &Self) -> bool {
        let same_write =
            self.generation > 0 && (self.epoch, self.generation) == (other.epoch, other.generation);
        let other = Self { lease_uid: self.lease_uid.clone(), ..other.without_renewal() };
        same_write && self.without_renewal() != other
    }

    /// Whether the leader's authority in this term is a lease instead of a quorum: asynchronous mode.
    pub fn has_lease(&self) -> bool {
        self.lease_millis.is_some()
    }

    /// The newest electorate, which the leader puts in force.
    pub fn current_electorate(&self) -> Option<&Electorate> {
        self.electorates.last()
    }

    /// The highest timeline that any term ever had; a new leader's must be above it (I11).
    pub fn highest_timeline(&self) -> Timeline {
        self.history.iter().map(|entry| entry.timeline).max().unwrap_or_default().max(self.timeline)
    }

    /// Whether this member is the recorded leader, in whatever life.
    pub fn names(&self, member: &MemberId) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.member() == *member)
    }

    /// Adds an electorate as the newest one, and removes an equal older one (§2).
    pub fn widen(&mut self, electorate: Electorate) {
        self.electorates.retain(|known| *known != electorate);
        self.electorates.push(electorate);
    }

    /// Adds the present term to the history, and forgets all but the last [`HISTORY_KEPT`] terms. `parent` is
    /// the timeline that it left. None for the first term, and for one that continues a timeline.
    pub fn remember_term(&mut self, parent: Option<Timeline>) {
        self.history.push(HistoryEntry {
            epoch: self.epoch,
            timeline: self.timeline,
            fork_lsn: parent.and(self.fork_lsn),
            parent,
        });
        self.history_count += 1;
        let surplus = self.history.len().saturating_sub(HISTORY_KEPT);
        self.history.drain(..surplus);
    }
}

/// Whether the first (epoch, generation) was written before the second. A generation of 0 says nothing.
pub(crate) fn is_older(one: (Epoch, u64), other: (Epoch, u64)) -> bool {
    one.0 < other.0 || (one.0 == other.0 && one.1 > 0 && one.1 < other.1)
}
