//! A state of the model.
//!
//! One step is one action of a decision, or one event in PostgreSQL, the network, the API server, a client or a
//! crash. There is no time: every wait of a decision may be over.

use std::sync::Arc;

use ha::Rule;

use crate::bound::Bound;
use crate::log::{Entry, Log};
use crate::member_index::{MemberIndex, MemberSet, PerMember};
use crate::record::{Electorate, Quorum, Record, Term};

/// The recorded leader, in the life that was checked: `primary_conninfo`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Upstream {
    pub member: MemberIndex,
    /// The leader's life.
    pub boot: u8,
    /// The leader's epoch.
    pub epoch: u8,
}

/// A server out of recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Primary {
    /// The end of this start's first record.
    pub first: u8,
    /// Names that every process uses, or used until now.
    pub names: Quorum,
    /// Names on their way in: some processes use them already (P13).
    pub next: Option<Quorum>,
    /// The end of the log when the names came in force: the least that an agent can have read since.
    pub since: u8,
    /// Clients are admitted.
    pub open: bool,
}

/// What Postgres does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Server {
    /// It does not run.
    #[default]
    Down,
    /// In recovery.
    Standby {
        /// Whom it streams from, or tries to.
        upstream: Option<Upstream>,
    },
    /// A promotion runs: names are set, the end of recovery has not come.
    Promoting {
        /// The new timeline.
        timeline: u8,
        /// The names that are in force after the promotion.
        names: Quorum,
    },
    /// Out of recovery.
    Primary(Primary),
}

/// The stream of a standby, as both its ends see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Stream {
    /// From this member's present Postgres.
    pub from: MemberIndex,
    /// What the standby has flushed while it was connected; the last reply says so.
    pub flushed: u8,
    /// The last reply that arrived.
    pub replied: u8,
    /// False when the standby has disconnected and its primary has not noticed. The last reply may still arrive.
    pub open: bool,
}

/// A seal report, as it was announced once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Report {
    /// The seal.
    pub below: u8,
    /// The timeline of the end of the log.
    pub timeline: u8,
    /// The end of the log.
    pub end: u8,
    /// The life that gave it.
    pub boot: u8,
    /// The epoch that the member had led and released when it reported.
    pub released: Option<u8>,
}

/// Proof of a won swap.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Token {
    pub epoch: u8,
    pub timeline: u8,
}

/// One member: its volume, its pod, its agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Member {
    /// The life of its pod.
    pub boot: u8,
    /// Promise: nothing below this epoch is acknowledged.
    pub sealed: u8,
    /// Promise: the last epoch followed or led.
    pub last_epoch: u8,
    /// Promise: its timeline.
    pub last_timeline: u8,
    /// Promise: a rewind began and did not end.
    pub rewinding: bool,
    /// Promise: the record of that epoch, by number in the world's list.
    pub last_record: Option<u8>,
    pub log: Log,
    /// The control file's timeline.
    pub control: u8,
    /// Stopped cleanly.
    pub clean: bool,
    /// In recovery when it ran last.
    pub was_standby: bool,
    pub server: Server,
    pub stream: Option<Stream>,
    /// The record as the agent knows it, by number.
    pub known: Option<u8>,
    /// A swap of this agent that took effect and was not answered yet, by the number of the record it made.
    pub unanswered: Option<u8>,
    /// A proof not consumed yet.
    pub token: Option<Token>,
    /// Stopped to be rewound to the leader of this epoch.
    pub to_rewind: Option<u8>,
    /// An outdated report of this member that a peer may still rely on.
    pub outlived: Option<Report>,
}

impl Member {
    pub const fn primary(&self) -> Option<&Primary> {
        match &self.server {
            Server::Primary(primary) => Some(primary),
            _ => None,
        }
    }

    pub const fn primary_mut(&mut self) -> Option<&mut Primary> {
        match &mut self.server {
            Server::Primary(primary) => Some(primary),
            _ => None,
        }
    }

    /// Whom its Postgres is told to stream from, when it recovers.
    pub const fn upstream(&self) -> Option<Upstream> {
        match self.server {
            Server::Standby { upstream } => upstream,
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
    /// Crashes of any kind.
    pub crashes: u8,
    /// Commits that clients began.
    pub writes: u8,
    /// Electorate changes that began.
    pub changes: u8,
}

/// A violated invariant, by its number in the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Violation {
    /// Acknowledged without w flushers of an electorate of the record.
    I1,
    /// Won without satisfying every electorate of the record that was replaced.
    I4,
    /// Won below the position of those that were needed.
    I5,
    /// Two leaders in one epoch, or an epoch that does not grow.
    I6,
    /// An electorate left the record although those that stay do not hold everything.
    I8,
    /// A timeline used twice.
    I11,
    /// A leader without a commit that was acknowledged, or without a row that a client could read.
    S1S8,
    /// An epoch or a timeline went back.
    S4,
    /// The model is too small for this world, which is an error of the bound.
    Capacity,
}

impl Violation {
    /// All of them, with the words of the protocol.
    pub const ALL: [(Self, &'static str); 9] = [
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
        (Self::Capacity, "the model has room for every state within the bound"),
    ];
}

/// One state of the world.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct State {
    /// The members; those that the bound leaves out stay as they are by default.
    pub members: PerMember<Member>,
    /// The contents of the record in the order of their writes, as far as anybody knows them. The last is the
    /// present one.
    pub records: Vec<Arc<Record>>,
    /// The records that somebody may rely on, because they were acknowledged or readable.
    pub relied: Log,
    /// Timelines that were promoted to, a bit each.
    pub timelines: u16,
    /// What was done so far.
    pub spent: Spent,
    /// An invariant that the last step broke.
    pub broken: Option<Violation>,
}

impl State {
    /// A healthy cluster in epoch 1: `pg-0` leads with an open gate, the others stream.
    pub fn healthy(bound: &Bound) -> Self {
        let standbys: MemberSet =
            MemberIndex::first(bound.members).filter(|who| *who != MemberIndex::A).collect();
        let acks = bound.acks.min(u8::try_from(standbys.len()).unwrap_or(0));
        let record = Record {
            epoch: 1,
            leader: MemberIndex::A,
            boot: 1,
            timeline: 1,
            fork: None,
            electorates: vec![Electorate { members: standbys, acks, leader: MemberIndex::A }],
            committed: true,
            terms: vec![Term { timeline: 1, fork: None }],
        };
        let mut log = Log::default();
        let _ = log.push(Entry { id: 1, timeline: 1 });
        let member = |who: MemberIndex| {
            if who.ordinal() as usize >= bound.members {
                return Member::default();
            }
            let leads = who == MemberIndex::A;
            Member {
                boot: 1,
                last_epoch: 1,
                last_timeline: 1,
                last_record: Some(0),
                log,
                control: 1,
                was_standby: !leads,
                server: if leads {
                    let names = Quorum { members: standbys, acks };
                    Server::Primary(Primary { first: 1, names, next: None, since: 1, open: true })
                } else {
                    Server::Standby { upstream: Some(Upstream { member: MemberIndex::A, boot: 1, epoch: 1 }) }
                },
                stream: (!leads).then_some(Stream {
                    from: MemberIndex::A,
                    flushed: 1,
                    replied: 1,
                    open: true,
                }),
                known: Some(0),
                ..Member::default()
            }
        };
        let mut state = Self {
            members: PerMember::from_fn(member),
            records: vec![Arc::new(record)],
            relied: log,
            timelines: 1 << 1,
            spent: Spent::default(),
            broken: None,
        };
        state.settle(bound);
        state
    }

    /// The record as the API server has it.
    pub fn record(&self) -> Option<&Arc<Record>> {
        self.records.last()
    }

    /// The index of the current record in `records`.
    pub fn newest(&self) -> Option<u8> {
        u8::try_from(self.records.len()).ok()?.checked_sub(1)
    }

    /// The record at this index of `records`.
    pub fn numbered(&self, number: Option<u8>) -> Option<&Arc<Record>> {
        self.records.get(usize::from(number?))
    }

    /// Brings the state into a canonical form, so that two states are equal if no later step can distinguish them.
    pub fn settle(&mut self, bound: &Bound) {
        self.forget_outlived(bound);
        self.forget_records();
        self.renumber_log();
    }

    /// Forgets reports that no election of the present epoch or a later one counts. Agents with an older record
    /// may still use them, but only to seal themselves, which a suspicion allows as well.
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
            // While the agent knows a record, an older one on disk does not matter until the agent restarts.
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

    /// An id that no record has.
    pub fn free_id(&self) -> u8 {
        let highest = MemberIndex::ALL.into_iter().flat_map(|who| self.members.of(who).log.entries());
        highest.chain(self.relied.entries()).map(|entry| entry.id).max().unwrap_or(0) + 1
    }
}
