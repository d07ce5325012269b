//! The model checker's compact form of the record on the Lease, and its conversion from and to `ha::Record`.
//!
//! The record has a history of terms, one for each epoch. The compact form keeps only the terms that started
//! a new timeline, because the others change neither the timeline history nor the highest timeline. It also
//! omits nodes, UIDs, and the count and epochs of past terms, because no decision in the model needs them.

use std::sync::Arc;

use ha::{Boot, Epoch, HistoryEntry, LeaderId, Lsn, Names, Phase, Timeline};

use crate::member_index::{MemberIndex, MemberSet};
use crate::upgrade::RecordedUpgrades;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ModelElectorate {
    pub members: MemberSet,
    /// How many standbys must flush a commit. `docs/development/protocol.md` calls this number w.
    pub acks: u8,
    /// The leader in whose term the electorate was created.
    pub leader: MemberIndex,
}

impl ModelElectorate {
    /// Whether `flushed` contains enough standbys of this electorate to acknowledge a commit.
    pub fn acknowledged_by(&self, flushed: MemberSet) -> bool {
        self.members.iter().filter(|who| flushed.contains(*who)).count() >= usize::from(self.acks)
    }

    /// Whether the seals of the members in `sealed` prevent any further commit in this electorate. They do if
    /// the electorate's leader has sealed, or if fewer than `acks` of its standbys are left unsealed.
    pub fn satisfied_by(&self, sealed: MemberSet) -> bool {
        let seals = self.members.iter().filter(|who| sealed.contains(*who)).count();
        sealed.contains(self.leader)
            || (self.acks > 0 && seals > self.members.len().saturating_sub(usize::from(self.acks)))
    }
}

/// `synchronous_standby_names`: any `acks` of `members`. Empty for a leader that commits alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Quorum {
    pub members: MemberSet,
    pub acks: u8,
}

impl Quorum {
    pub fn names(self) -> Names {
        if self.members.is_empty() {
            return Names::Alone;
        }
        Names::Quorum {
            members: self.members.iter().map(MemberIndex::incarnation).collect(),
            acks: u32::from(self.acks),
        }
    }

    pub fn of(names: &Names) -> Self {
        match names {
            Names::Quorum { members, acks } => Self {
                members: members.iter().filter_map(|one| MemberIndex::of(*one)).collect(),
                acks: small(*acks),
            },
            _ => Self::default(),
        }
    }
}

/// A term that started a new timeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Term {
    pub timeline: u8,
    /// The fork position and the parent timeline.
    pub fork: Option<(u8, u8)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ModelRecord {
    pub epoch: u8,
    pub leader: MemberIndex,
    /// Identifies the leader's life.
    pub boot: u8,
    pub timeline: u8,
    /// Where `timeline` forked from its parent.
    pub fork: Option<u8>,
    /// An election needs enough seals in each of these electorates.
    pub electorates: Vec<ModelElectorate>,
    pub may_commit_alone: bool,
    /// Whether enough standbys have flushed the first WAL record of this epoch.
    pub committed: bool,
    pub terms: Vec<Term>,
    pub upgrades: RecordedUpgrades,
}

impl ModelRecord {
    /// The electorate that applies to new commits.
    pub fn newest(&self) -> Option<ModelElectorate> {
        self.electorates.last().copied()
    }

    /// Whether the record names this life of this member as the leader.
    pub fn names_life(&self, who: MemberIndex, boot: u8) -> bool {
        (self.leader, self.boot) == (who, boot)
    }

    pub fn to_real(&self) -> ha::Record {
        let mut real = ha::Record::uninitialised("cluster");
        real.phase = Phase::Running;
        real.lease_uid = Some("lease".to_owned());
        self.upgrades.write_into(&mut real);
        real.epoch = epoch(self.epoch);
        real.leader = Some(LeaderId {
            name: self.leader.name(),
            pod_uid: pod_uid(self.leader, self.boot),
            boot: Boot(u64::from(self.boot)),
            incarnation: self.leader.incarnation(),
            node: node(self.leader),
            stopped: self.is_in_epoch_of_upgrade(),
        });
        real.timeline = timeline(self.timeline);
        real.fork_lsn = self.fork.map(lsn);
        real.electorates = self
            .electorates
            .iter()
            .map(|one| {
                let members = one.members.iter().map(MemberIndex::id).collect();
                ha::Electorate { members, acks: u32::from(one.acks), leader: one.leader.id() }
            })
            .collect();
        real.may_commit_alone = self.may_commit_alone;
        real.fence_xid = self.committed.then_some(1);
        real.history = self
            .terms
            .iter()
            .map(|term| HistoryEntry {
                epoch: Epoch(0),
                timeline: timeline(term.timeline),
                fork_lsn: term.fork.map(|(at, _)| lsn(at)),
                parent: term.fork.map(|(_, parent)| timeline(parent)),
            })
            .collect();
        real.history_count = self.terms.len() as u64;
        real
    }

    /// `None` if the record has no leader, or names a leader that is not in the model.
    pub fn of(real: &ha::Record) -> Option<Arc<Self>> {
        let leader = real.leader.as_ref()?;
        let electorates = real
            .electorates
            .iter()
            .map(|one| {
                let members = one.members.iter().filter_map(|id| MemberIndex::of(id.incarnation)).collect();
                Some(ModelElectorate {
                    members,
                    acks: small(one.acks),
                    leader: MemberIndex::of(one.leader.incarnation)?,
                })
            })
            .collect::<Option<Vec<_>>>()?;
        let terms = real
            .history
            .iter()
            .enumerate()
            .filter(|(n, entry)| *n == 0 || entry.parent.is_some())
            .map(|(_, entry)| Term {
                timeline: small(entry.timeline.0),
                fork: entry.fork_lsn.zip(entry.parent).map(|(at, parent)| (small(at.0), small(parent.0))),
            })
            .collect();
        Some(Arc::new(Self {
            epoch: small(real.epoch.0),
            leader: MemberIndex::of(leader.incarnation)?,
            boot: small(leader.boot.0),
            timeline: small(real.timeline.0),
            fork: real.fork_lsn.map(|at| small(at.0)),
            electorates,
            may_commit_alone: real.may_commit_alone,
            committed: real.fence_xid.is_some(),
            terms,
            upgrades: RecordedUpgrades::of(real),
        }))
    }
}

/// All numbers in the model fit into a `u8`, so this never saturates.
pub fn small(number: impl TryInto<u8>) -> u8 {
    number.try_into().unwrap_or(u8::MAX)
}

pub fn epoch(number: u8) -> Epoch {
    Epoch(u64::from(number))
}

pub fn timeline(number: u8) -> Timeline {
    Timeline(u32::from(number))
}

pub fn lsn(end: u8) -> Lsn {
    Lsn(u64::from(end))
}

pub fn pod_uid(who: MemberIndex, boot: u8) -> String {
    format!("uid-{}-{boot}", who.ordinal())
}

/// A member's pod always runs on the same node.
pub fn node(who: MemberIndex) -> String {
    format!("node-{}", who.ordinal())
}
