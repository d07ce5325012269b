//! The record, which says which member leads in which epoch and which standbys must flush commits. It is
//! stored as JSON in an annotation of the cluster's Lease (§2, K20).
//!
//! The record changes only by compare-and-swap on the `resourceVersion` of the snapshot that a decision was
//! made on. Agents never create it. A missing record means that the leader is *unknown*, not that there is
//! none.

use serde::{Deserialize, Serialize};

use crate::electorate::Electorate;
use crate::types::{Boot, Epoch, Incarnation, Lsn, MemberId, MemberName, Position, Timeline};

/// How many terms the history keeps (K20).
pub const HISTORY_KEPT: usize = 64;

/// Whether the cluster has ever had data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Phase {
    /// The operator has created the record, and there has been no leader yet.
    Uninitialised,
    /// The cluster has had a leader. This phase is final.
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
    /// The Kubernetes node. When a new life gets the volume's lock, that proves that the older life has
    /// ended, but only if both ran on the same node.
    pub node: String,
    /// This life has stopped PostgreSQL cleanly and sealed itself, so a later life that holds the volume's
    /// lock may lead on any node. A leader that terminates without a successor sets this in its last write.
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
    /// The successor. The other candidates let it try first. `None` means any member with the complete log.
    pub to: Option<MemberName>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HistoryEntry {
    pub epoch: Epoch,
    pub timeline: Timeline,
    /// Where the timeline forked from `parent`. `None` for the first term and for a term that kept the
    /// timeline.
    pub fork_lsn: Option<Lsn>,
    /// The timeline that this one forked from. That is not always the timeline of the previous term, whose
    /// promotion may have failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<Timeline>,
}

/// What a forced promotion may have lost. Kept for ever.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DataLoss {
    pub epoch: Epoch,
    pub member: MemberId,
    /// The end of the promoted member's log. Commits that were acknowledged beyond it are lost.
    pub kept: Position,
    /// The previous leader, whose copy counts as diverged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former: Option<MemberName>,
    /// A lower bound of the loss: how many bytes the longest known log extended beyond `kept`. `None` if no
    /// other member's position was known in the previous term.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known_bytes: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    pub phase: Phase,
    /// The UID of the PostgresCluster.
    pub cluster_uid: String,
    /// The Lease's UID, written by the first compare-and-swap, so that a recreated Lease is noticed (K20).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_uid: Option<String>,
    /// PostgreSQL's system identifier, once known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub system_identifier: Option<u64>,
    /// Counts the writes of this record. A member that has seen a higher number can tell that an old record
    /// was restored. 0 if the record was written by an older agent version that does not count writes.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub generation: u64,
    /// The current term; 0 before the first.
    pub epoch: Epoch,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<LeaderId>,
    /// The leader's timeline. A promotion chooses one above every timeline ever recorded.
    pub timeline: Timeline,
    /// Where `timeline` forked from its parent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fork_lsn: Option<Lsn>,
    /// Oldest first. An election needs a quorum in each of them, a commit only in the one in effect (§6).
    pub electorates: Vec<Electorate>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handover: Option<Handover>,
    /// The server's next transaction id at the time when this term's gate first opened. Writing this field is
    /// called committing the epoch (§4 step 9).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence_xid: Option<u64>,
    /// The last terms, oldest first, at most [`HISTORY_KEPT`].
    #[serde(default)]
    pub history: Vec<HistoryEntry>,
    /// The total number of terms, including those dropped from `history`.
    #[serde(default)]
    pub history_count: u64,
    /// In asynchronous mode, the leader holds a lease: the right to lead for this many milliseconds after
    /// each renewal. `None` in quorum mode.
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

    /// Compares by epoch, then by generation.
    pub fn is_older_than(&self, other: &Self) -> bool {
        is_older((self.epoch, self.generation), (other.epoch, other.generation))
    }

    /// Whether this record may replace `kept` as the newest record that a member has seen.
    pub fn supersedes(&self, kept: &Self) -> bool {
        !self.is_older_than(kept) && !self.contradicts(kept)
    }

    /// This record without `written`, which every renewal of the lease changes.
    #[must_use]
    pub fn without_renewal(&self) -> Self {
        Self { written: None, ..self.clone() }
    }

    /// Whether both records claim to be the same write but differ, which means that one was edited by hand.
    /// `written` is ignored, and so is the Lease's UID, which a writer may not have known.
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

    /// The newest electorate, from which the leader sets `synchronous_standby_names`.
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

    /// Adds the current term to the history, and drops all but the last [`HISTORY_KEPT`] terms. `parent` is
    /// the timeline that the term forked from, or `None` for the first term and for a term that keeps the
    /// timeline.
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

/// Whether the first (epoch, generation) was written before the second. Generation 0 means unknown.
pub(crate) fn is_older(one: (Epoch, u64), other: (Epoch, u64)) -> bool {
    one.0 < other.0 || (one.0 == other.0 && one.1 > 0 && one.1 < other.1)
}
