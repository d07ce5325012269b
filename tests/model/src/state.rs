//! The state of the modeled cluster, and its canonical form.
//!
//! One step leads from a state to the next. A step is an agent's action, a crash, or an event in PostgreSQL,
//! the network, the API server or a client. Time is not modeled, so any timeout may have expired in any
//! state.

use std::sync::Arc;

use ha::Rule;

use crate::action::SwapKind;
use crate::bound::Bound;
use crate::log::{ModelWal, ModelWalRecord};
use crate::member_index::{MemberIndex, MemberSet, PerMember};
use crate::record::{ModelElectorate, ModelRecord, Quorum, Term};
use crate::upgrade::{MemberUpgrade, RecordedUpgrades};

/// The target of a standby's `primary_conninfo`: one life of the leader that the record named.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ModelUpstream {
    pub member: MemberIndex,
    /// Identifies the leader's life.
    pub boot: u8,
    /// The leader's epoch.
    pub epoch: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ModelPrimary {
    /// The position after the server's first WAL record as a primary. Positions count WAL records.
    pub first: u8,
    /// The `synchronous_standby_names` in effect. While `next` is set, this is the old value.
    pub names: Quorum,
    /// A new `synchronous_standby_names` that may not have reached every PostgreSQL process yet (P13).
    pub next: Option<Quorum>,
    /// The end of the log when `names` took effect.
    ///
    /// The modeled agent removes older electorates once enough standbys have flushed up to this position.
    /// A real agent needs time to notice the new names, so it may wait for a higher position. The model
    /// thus tests the earliest possible removal (I8).
    pub since: u8,
    /// Whether the gate is open, so that clients can connect.
    pub open: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum ModelServer {
    #[default]
    Down,
    /// `upstream` is the leader that the standby streams from, or tries to.
    Standby {
        upstream: Option<ModelUpstream>,
    },
    /// Recovery has not ended yet. When it ends, the server becomes a primary on `timeline`, with `names` as
    /// its `synchronous_standby_names`.
    Promoting {
        timeline: u8,
        names: Quorum,
    },
    Primary(ModelPrimary),
}

/// The replication connection of a standby, as both ends see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ModelStream {
    /// The member whose running server sends the WAL.
    pub from: MemberIndex,
    /// The position that the standby has flushed and sent in its last reply.
    pub flushed: u8,
    /// The position in the last reply that reached the primary.
    pub replied: u8,
    /// False once the standby has disconnected. The stream exists until the primary notices the disconnect,
    /// and the standby's last reply may still arrive until then.
    pub open: bool,
}

/// A member's announcement of its seal and of the position where its log ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ModelSealReport {
    /// The member acknowledges no WAL of an epoch below this one.
    pub below: u8,
    /// The timeline of the end of the log.
    pub timeline: u8,
    pub end: u8,
    /// The life of the member that made the report.
    pub boot: u8,
    /// Set if the member was the leader and had given up the lead. Holds the epoch that it led.
    pub released: Option<u8>,
    /// The system of the log, as announced.
    pub system: Option<u8>,
    pub unproven: bool,
}

/// A fence token: the proof that an agent's compare-and-swap of the record succeeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Token {
    pub epoch: u8,
    pub timeline: u8,
}

/// One member with its volume, PostgreSQL server and agent. A field that refers to a version of the record
/// holds an index into `ModelState::records`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct ModelMember {
    /// Counts the starts of the pod, and so identifies the member's current *life*.
    pub boot: u8,
    /// In the promise file: the member acknowledges no WAL of an epoch below this one.
    pub sealed: u8,
    /// In the promise file: the last epoch in which the member followed or led.
    pub last_epoch: u8,
    /// In the promise file: the timeline of the last epoch that the member led.
    pub last_timeline: u8,
    /// In the promise file: the record of `last_epoch`.
    pub last_record: Option<u8>,
    pub log: ModelWal,
    /// The control file's timeline.
    pub control: u8,
    /// Whether the server shut down cleanly.
    pub clean: bool,
    /// Whether the server was in recovery when it last ran.
    pub was_standby: bool,
    /// The log has lost WAL, and the member has neither caught up nor been elected since.
    pub unproven: bool,
    pub server: ModelServer,
    pub stream: Option<ModelStream>,
    /// The record that the agent last read.
    pub known: Option<u8>,
    /// The record that this agent wrote by compare-and-swap. Set until the API server's answer arrives.
    pub unanswered: Option<u8>,
    /// Set when the agent learns that its swap succeeded. A promotion or a start as primary uses it up.
    pub token: Option<Token>,
    /// Set while the server is stopped for a rewind. Holds the epoch whose leader is the rewind's source.
    pub to_rewind: Option<u8>,
    /// An outdated seal report of this member that a peer may still rely on.
    pub outlived: Option<ModelSealReport>,
    pub upgrade: MemberUpgrade,
}

impl ModelMember {
    pub const fn primary(&self) -> Option<&ModelPrimary> {
        match &self.server {
            ModelServer::Primary(primary) => Some(primary),
            _ => None,
        }
    }

    pub const fn primary_mut(&mut self) -> Option<&mut ModelPrimary> {
        match &mut self.server {
            ModelServer::Primary(primary) => Some(primary),
            _ => None,
        }
    }

    pub const fn upstream(&self) -> Option<ModelUpstream> {
        match self.server {
            ModelServer::Standby { upstream } => upstream,
            _ => None,
        }
    }

    pub fn streaming(&self) -> bool {
        self.stream.is_some_and(|stream| stream.open)
    }
}

/// How many crashes, commits and changes have happened. [`Bound`] limits them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Spent {
    pub crashes: u8,
    pub writes: u8,
    pub changes: u8,
}

/// A violated invariant, named by its number in `docs/development/protocol.md`. [`Violation::ALL`] spells
/// each one out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Violation {
    I1,
    I4,
    I5,
    I6,
    I8,
    I11,
    S1S8,
    S4,
    S6,
    /// The [`Bound`] allows longer logs or more timelines than the model can store. Not a protocol bug.
    Capacity,
}

impl Violation {
    pub const ALL: [(Self, &'static str); 10] = [
        (
            Self::I1,
            "I1 a commit is acknowledged only after w members of an electorate in the record flushed it",
        ),
        (Self::I4, "I4 a promotion was satisfied in every electorate of the record it replaced"),
        (Self::I5, "I5 the promoted member's position is the maximum of those that satisfied it"),
        (Self::I6, "I6 one leader per epoch; epochs only grow"),
        (Self::I8, "I8 an electorate leaves the record only when those that stay hold everything"),
        (Self::I11, "I11 a timeline is never used by two leaders"),
        (
            Self::S1S8,
            "S1/S8 what was acknowledged, or readable by a client, is in the log of every later leader",
        ),
        (Self::S4, "S4 epochs and timelines of the record grow"),
        (Self::S6, "S6 a major upgrade gives up no copy that the record depends on"),
        (Self::Capacity, "the model has room for every state within the bound"),
    ];
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ModelState {
    /// If [`Bound`] asks for fewer than three members, the unused entries keep their default value.
    pub members: PerMember<ModelMember>,
    /// The versions of the record that are still referenced, oldest first. The last one is the current one.
    pub records: Vec<Arc<ModelRecord>>,
    /// A swap on the current record that has timed out, but may still take effect.
    pub delayed: Option<(Arc<ModelRecord>, SwapKind)>,
    /// The WAL records that clients may rely on, because they were acknowledged or readable.
    pub relied: ModelWal,
    /// One bit for each timeline that a promotion has used.
    pub timelines: u16,
    pub spent: Spent,
    /// An invariant that the last step broke.
    pub broken: Option<Violation>,
}

impl ModelState {
    /// A healthy cluster in epoch 1: `pg-0` leads with an open gate, and the other members stream from it.
    pub fn healthy(bound: &Bound) -> Self {
        let standbys: MemberSet =
            MemberIndex::first(bound.electable).filter(|who| *who != MemberIndex::A).collect();
        let acks = bound.acks.min(u8::try_from(standbys.len()).unwrap_or(0));
        let record = ModelRecord {
            may_commit_alone: standbys.is_empty(),
            epoch: 1,
            leader: MemberIndex::A,
            boot: 1,
            timeline: 1,
            fork: None,
            electorates: vec![ModelElectorate { members: standbys, acks, leader: MemberIndex::A }],
            committed: true,
            terms: vec![Term { timeline: 1, fork: None }],
            upgrades: RecordedUpgrades::default(),
        };
        let mut log = ModelWal::default();
        let _ = log.push(ModelWalRecord { id: 1, timeline: 1 });
        let member = |who: MemberIndex| {
            if who.ordinal() as usize >= bound.members {
                return ModelMember::default();
            }
            let leads = who == MemberIndex::A;
            ModelMember {
                boot: 1,
                last_epoch: 1,
                last_timeline: 1,
                last_record: Some(0),
                log,
                control: 1,
                was_standby: !leads,
                server: if leads {
                    let names = Quorum { members: standbys, acks };
                    ModelServer::Primary(ModelPrimary { first: 1, names, next: None, since: 1, open: true })
                } else {
                    ModelServer::Standby {
                        upstream: Some(ModelUpstream { member: MemberIndex::A, boot: 1, epoch: 1 }),
                    }
                },
                stream: (!leads).then_some(ModelStream {
                    from: MemberIndex::A,
                    flushed: 1,
                    replied: 1,
                    open: true,
                }),
                known: Some(0),
                ..ModelMember::default()
            }
        };
        let mut state = Self {
            members: PerMember::from_fn(member),
            records: vec![Arc::new(record)],
            delayed: None,
            relied: log,
            timelines: 1 << 1,
            spent: Spent::default(),
            broken: None,
        };
        state.canonicalize(bound);
        state
    }

    /// The record as the API server has it.
    pub fn record(&self) -> Option<&Arc<ModelRecord>> {
        self.records.last()
    }

    /// The index of the current record in `records`.
    pub fn newest(&self) -> Option<u8> {
        u8::try_from(self.records.len()).ok()?.checked_sub(1)
    }

    pub fn record_at(&self, number: Option<u8>) -> Option<&Arc<ModelRecord>> {
        self.records.get(usize::from(number?))
    }

    /// Brings the state into a canonical form, so that states which behave alike compare as equal.
    pub fn canonicalize(&mut self, bound: &Bound) {
        self.forget_outlived(bound);
        self.forget_records();
        self.renumber_log();
    }

    /// Forgets a member's outdated seal report (`outlived`) once it is too old to count in any future
    /// election.
    ///
    /// The model loses no behavior by this. Only a peer with an outdated record would still count the report,
    /// and that peer cannot win, because its swap would fail. At most it would join the election by sealing
    /// itself, which it may also do without the report.
    fn forget_outlived(&mut self, bound: &Bound) {
        let epoch = self.record().map_or(0, |record| record.epoch);
        for who in MemberIndex::ALL {
            let member = self.members.of_mut(who);
            if bound.rules.hold(Rule::FreshSeals)
                && member.outlived.is_some_and(|report| report.below <= epoch)
            {
                member.outlived = None;
            }
        }
    }

    fn forget_records(&mut self) {
        let newest = self.newest();
        let mut used = vec![false; self.records.len()];
        let mut mark = |number: Option<u8>| {
            if let Some(slot) = number.and_then(|number| used.get_mut(usize::from(number))) {
                *slot = true;
            }
        };
        mark(newest);
        for who in MemberIndex::ALL {
            let member = self.members.of_mut(who);
            // Keep `last_record` even if `known` is newer, because a restarted agent loses `known`.
            mark(member.known);
            mark(member.unanswered);
            mark(member.last_record);
        }
        if used.iter().all(|used| *used) {
            return;
        }
        let mut numbers = Vec::with_capacity(used.len());
        let mut kept = 0_u8;
        for used in &used {
            numbers.push(kept);
            kept += u8::from(*used);
        }
        let renumber = |number: &mut Option<u8>| {
            *number = number.and_then(|old| numbers.get(usize::from(old)).copied());
        };
        for who in MemberIndex::ALL {
            let member = self.members.of_mut(who);
            renumber(&mut member.known);
            renumber(&mut member.unanswered);
            renumber(&mut member.last_record);
        }
        let mut used = used.into_iter();
        self.records.retain(|_| used.next().unwrap_or(true));
    }

    fn renumber_log(&mut self) {
        let mut numbers = [0_u8; 64];
        let mut next = 1_u8;
        let [a, b, c] = &mut self.members.0;
        for log in [&mut a.log, &mut b.log, &mut c.log, &mut self.relied] {
            for entry in log.entries_mut() {
                let Some(number) = numbers.get_mut(usize::from(entry.id)) else { continue };
                if *number == 0 {
                    *number = next;
                    next += 1;
                }
                entry.id = *number;
            }
        }
    }

    /// An id that no WAL record has yet.
    pub fn free_id(&self) -> u8 {
        let highest = MemberIndex::ALL.into_iter().flat_map(|who| self.members.of(who).log.entries());
        highest.chain(self.relied.entries()).map(|entry| entry.id).max().unwrap_or(0) + 1
    }
}
