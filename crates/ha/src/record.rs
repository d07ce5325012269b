//! The record, which says which member leads in which epoch and which standbys must flush commits. It is
//! stored as JSON in an annotation of the cluster's Lease (§2, K20).
//!
//! The record changes only by compare-and-swap, on the `resourceVersion` that the writer's decision was based
//! on. Agents never create the record. A missing record does not prove that there is no leader.

mod backup_directory;

pub use backup_directory::BackupDirectory;

use serde::{Deserialize, Serialize};

use crate::electorate::Electorate;
use crate::settings::RequestedSwitchover;
use crate::site::SiteRecord;
use crate::types::{Boot, Epoch, Incarnation, Lsn, MemberId, MemberName, Position, Timeline};
use crate::upgrade::{Upgrade, Upgraded};

/// How many terms the history keeps (K20).
pub const HISTORY_KEPT: usize = 64;

/// Whether the cluster has ever had data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Phase {
    /// The operator has created the record, and there has been no leader yet.
    Uninitialised,
    /// The cluster has had a leader.
    Running,
    /// Like `Running`, with a tenure. Older agents refuse this phase, whereas they would drop an unknown field.
    Active,
    /// The partner site may write. There is no leader (§13).
    Standby,
}

impl Phase {
    /// Whether a database exists, so that no member may create one.
    pub const fn has_data(self) -> bool {
        match self {
            Self::Uninitialised => false,
            Self::Running | Self::Active | Self::Standby => true,
        }
    }

    /// Whether the members replace a leader that has failed.
    pub const fn holds_elections(self) -> bool {
        match self {
            Self::Uninitialised | Self::Standby => false,
            Self::Running | Self::Active => true,
        }
    }
}

/// Identifies a leader: the member, and the life (pod UID and boot) in which that member leads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LeaderId {
    pub name: MemberName,
    pub pod_uid: String,
    pub boot: Boot,
    pub incarnation: Incarnation,
    /// The node on which the leader runs. After a restart, the member uses it to tell whether its old life
    /// has ended.
    ///
    /// Every life locks the member's volume. Suppose that the member restarts and gets the lock. If it is
    /// still on the same node, the old life has released the lock, so it has ended. If the member is now on
    /// another node, the lock proves nothing, and the old life may still be running.
    pub node: String,
    /// Whether this life has stopped leading. The leader sets this field when its pod terminates without a
    /// successor. By then it has stopped PostgreSQL cleanly and promised to acknowledge nothing more in this
    /// epoch (a seal). So a later life that holds the volume's lock may lead on any node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
}

impl LeaderId {
    pub fn member(&self) -> MemberId {
        MemberId { name: self.name.clone(), incarnation: self.incarnation }
    }
}

/// A switchover that the leader has announced in the record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Handover {
    /// The successor, which gets a head start in the election. `None` means any member that has all the WAL.
    pub to: Option<MemberName>,
    /// The user's request that this switchover fulfils, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<RequestedSwitchover>,
    /// The UID of the partner site, if that takes over instead of a member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to_site: Option<String>,
}

impl Handover {
    /// Whether `member` must leave the leader time to start again, instead of taking over.
    pub(crate) fn holds_back(&self, member: &MemberName) -> bool {
        self.to_site.is_some() || self.only_successor().is_some_and(|only| only != member)
    }

    /// The member that a user has named as the only successor.
    pub fn only_successor(&self) -> Option<&MemberName> {
        self.request.as_ref()?.to.as_ref()
    }
}

/// A requested switchover that has taken place. It tells the operator that no failover came first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SwitchedOver {
    /// The epoch that the request named.
    pub epoch: Epoch,
    pub to: MemberName,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HistoryEntry {
    pub epoch: Epoch,
    pub timeline: Timeline,
    /// Where the timeline forked from `parent`. `None` for the first term, and for a term that continued on
    /// the previous term's timeline.
    pub fork_lsn: Option<Lsn>,
    /// The timeline that `timeline` forked from. The parent is not always the previous term's timeline,
    /// because the previous term's promotion may have failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<Timeline>,
}

/// Records what a forced promotion may have lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DataLoss {
    pub epoch: Epoch,
    pub member: MemberId,
    /// The end of the promoted member's log. Commits that were acknowledged beyond it are lost.
    pub kept: Position,
    /// The previous leader. Its data directory is treated as diverged from the new leader's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former: Option<MemberName>,
    /// A lower bound on the loss: the number of bytes by which the longest known WAL extended beyond `kept`.
    /// `None` if the promoted member knew no other member's position from the previous term.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known_bytes: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    pub phase: Phase,
    /// The UID of the first PostgresCluster that had this data. Suppose that a user deletes the cluster with
    /// `deletionPolicy: Retain` and creates it again. Then the new object has a new UID, but this field keeps
    /// the old one.
    pub cluster_uid: String,
    /// The Lease's UID. The first compare-and-swap writes it, so that members notice a recreated Lease (K20).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_uid: Option<String>,
    /// PostgreSQL's system identifier, once known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub system_identifier: Option<u64>,
    /// The number of writes of this record. A member that has already seen a higher number knows that an old
    /// record was restored. The value is 0 if an older agent version wrote the record without counting.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub generation: u64,
    /// The current term. It is 0 until the cluster has its first leader.
    pub epoch: Epoch,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<LeaderId>,
    /// The leader's timeline. Each promotion chooses a timeline above all that were ever recorded.
    pub timeline: Timeline,
    /// Where `timeline` forked from its parent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fork_lsn: Option<Lsn>,
    /// The electorates, oldest first. An election must satisfy each of them, with q seals of its standbys or
    /// with the seal of its leader. A commit needs w acknowledgments from just one: the electorate that
    /// `synchronous_standby_names` currently lists (§6).
    pub electorates: Vec<Electorate>,
    /// The leader may commit alone even under `whenShort: block`, because it was the only member that could lead,
    /// or was forced. Its first standby ends that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_commit_alone: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handover: Option<Handover>,
    /// The primary's highest completed transaction id plus one, as read before the gate first opened in this
    /// term. Writing this field is called *committing the epoch* (§4 step 9).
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
    /// In asynchronous mode, the leader's WAL position at the last renewal of its lease. A successor's lag is
    /// measured against this position. `None` means that the position is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub written: Option<Lsn>,
    /// The most recent forced promotion. This field is never cleared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_loss: Option<DataLoss>,
    /// The most recent switchover that a user requested. No decision of a member depends on it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub switched_over: Option<SwitchedOver>,
    /// The attempt at a major upgrade that has begun in this term (§11).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<Box<Upgrade>>,
    /// The most recent major upgrade. This field is never cleared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgraded: Option<Box<Upgraded>>,
    /// The digest of the most recent attempt at a major upgrade. This field is never cleared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempted_upgrade: Option<String>,
    /// Set in the phases `Active` and `Standby`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<Box<SiteRecord>>,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde asks for a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Record {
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
            may_commit_alone: false,
            handover: None,
            fence_xid: None,
            history: Vec::new(),
            history_count: 0,
            lease_millis: None,
            written: None,
            data_loss: None,
            switched_over: None,
            upgrade: None,
            upgraded: None,
            attempted_upgrade: None,
            site: None,
        }
    }

    /// Compares by epoch, then by generation.
    pub fn is_older_than(&self, other: &Self) -> bool {
        is_older((self.epoch, self.generation), (other.epoch, other.generation))
    }

    /// Whether this record may replace `kept`, the newest record that a member has seen so far.
    pub fn supersedes(&self, kept: &Self) -> bool {
        !self.is_older_than(kept) && !self.contradicts(kept)
    }

    /// This record without the field `written`, which changes with each renewal in asynchronous mode.
    #[must_use]
    pub fn without_renewal(&self) -> Self {
        Self { written: None, ..self.clone() }
    }

    /// Whether the records have the same epoch and generation but differ, which means that one was edited by
    /// hand. The comparison ignores `written`. It also ignores `lease_uid`, which a writer may not know, and
    /// `switched_over`, which is lost if an older operator restores the record. Likewise it ignores
    /// `may_commit_alone` and the parts of `site` that an older agent drops from its copy.
    pub fn contradicts(&self, other: &Self) -> bool {
        let same_write =
            self.generation > 0 && (self.epoch, self.generation) == (other.epoch, other.generation);
        let mut other = Self {
            lease_uid: self.lease_uid.clone(),
            switched_over: self.switched_over.clone(),
            may_commit_alone: self.may_commit_alone,
            ..other.without_renewal()
        };
        if let Some((theirs, ours)) = other.site.as_mut().zip(self.site.as_ref()) {
            theirs.has_left = ours.has_left;
            theirs.carried_from = ours.carried_from;
            theirs.answer.clone_from(&ours.answer);
        }
        same_write && self.without_renewal() != other
    }

    /// Whether this term runs in asynchronous mode, where the right to lead comes from a time-limited lease.
    pub fn has_lease(&self) -> bool {
        self.lease_millis.is_some()
    }

    /// The newest electorate, from which the leader sets `synchronous_standby_names`.
    pub fn current_electorate(&self) -> Option<&Electorate> {
        self.electorates.last()
    }

    /// The standbys and the leaders of all electorates. A member can occur more than once.
    pub fn voters(&self) -> impl Iterator<Item = &MemberId> {
        self.electorates.iter().flat_map(|it| it.members.iter().chain([&it.leader]))
    }

    /// The highest timeline that any term ever had. A new leader must choose a higher timeline (I11).
    pub fn highest_timeline(&self) -> Timeline {
        self.history.iter().map(|entry| entry.timeline).max().unwrap_or_default().max(self.timeline)
    }

    /// Whether the record names `member` as the leader, regardless of which life.
    pub fn names(&self, member: &MemberId) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.member() == *member)
    }

    /// Whether this record proves that a primary has run.
    pub fn shows_a_primary(&self) -> bool {
        self.fence_xid.is_some() || self.electorates.iter().any(|it| !it.members.is_empty())
    }

    /// Whether a major upgrade has replaced the system with this identifier.
    pub fn is_former_system(&self, identifier: u64) -> bool {
        self.upgraded.as_ref().is_some_and(|upgraded| upgraded.former.contains(&identifier))
    }

    /// Whether this epoch began with the commit of a major upgrade, so that the new system has yet to start.
    pub fn is_in_epoch_of_upgrade(&self) -> bool {
        self.upgraded.as_ref().is_some_and(|upgraded| upgraded.epoch == self.epoch)
    }

    /// Whether an announced identifier is this record's. `None` stands for the cluster's first system.
    pub(crate) fn has_system(&self, announced: Option<u64>) -> bool {
        announced == self.upgraded.as_ref().and(self.system_identifier)
    }

    /// Adds an electorate as the newest. If it is already listed, it moves to the end of the list (§2).
    pub fn widen(&mut self, electorate: Electorate) {
        self.electorates.retain(|known| *known != electorate);
        self.electorates.push(electorate);
    }

    /// Adds the current term to the history, and keeps only the last [`HISTORY_KEPT`] terms. `parent` is the
    /// timeline that the term forked from. It is `None` for the first term, and for a term that continues on
    /// the previous term's timeline.
    ///
    /// A new term may change the files that converted copies share, so it ends any attempt at an upgrade.
    pub fn remember_term(&mut self, parent: Option<Timeline>) {
        self.upgrade = None;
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

/// Compares (epoch, generation) pairs. If a generation is 0, which means unknown, only the epochs count.
pub(crate) fn is_older(one: (Epoch, u64), other: (Epoch, u64)) -> bool {
    one.0 < other.0 || (one.0 == other.0 && one.1 > 0 && one.1 < other.1)
}
