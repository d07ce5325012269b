//! Defines the operations that the test applies both to real servers and to the simulator's model of
//! PostgreSQL. Also applies them to the model.
//!
//! [`Model::allows`] and [`Model::is_sound`] exclude these cases, which no agent causes and which PostgreSQL
//! leaves undefined:
//!
//! - streaming between servers whose WAL differs on the same timeline (I11);
//! - starting a standby that has fetched the history file of a timeline from which it has diverged (P12);
//! - cascading standbys.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ha::Names;
use sim::misreading::Misreading;
use sim::servers::{Doing, ModelServers, Outcome, ServerObservation};

/// A value of `synchronous_standby_names`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WantedNames {
    /// Empty, so commits wait for no standby.
    Alone,
    /// The name of a standby that does not exist, so commits wait forever.
    Nobody,
    /// `ANY n (…)` of these servers.
    Any(u32, BTreeSet<usize>),
}

/// Rows are numbered from 1. The `usize` fields identify servers, which are numbered from 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// A client writes a row and commits. A weak commit does not wait for standbys.
    Write {
        row: u32,
        on: usize,
        weak: bool,
    },
    /// A client writes a row and does not commit.
    Begin {
        row: u32,
        on: usize,
    },
    /// A client commits its open transaction.
    Commit {
        row: u32,
    },
    /// Cancels a commit's wait for standbys.
    Cancel {
        row: u32,
    },
    /// Terminates the session of a waiting commit.
    Terminate {
        row: u32,
    },
    /// Sets `synchronous_standby_names` and reloads.
    Names {
        on: usize,
        names: WantedNames,
    },
    /// Stops a server in fast or immediate mode.
    Stop {
        m: usize,
        fast: bool,
    },
    /// Kills every process of a server.
    Kill {
        m: usize,
    },
    /// Starts a server without `standby.signal`.
    StartPrimary {
        m: usize,
        names: WantedNames,
    },
    /// Starts a server with `standby.signal`.
    StartStandby {
        m: usize,
        of: Option<usize>,
    },
    /// Points a running standby to another upstream.
    Follow {
        m: usize,
        of: usize,
    },
    /// Stops a running standby's streaming.
    Detach {
        m: usize,
    },
    Cut {
        a: usize,
        b: usize,
    },
    /// Restores the link between two servers.
    Mend {
        a: usize,
        b: usize,
    },
    /// Promotes a standby. The test first writes history files, so that the promotion skips `above` timeline
    /// numbers (P11).
    Promote {
        m: usize,
        above: u32,
        names: WantedNames,
    },
    /// Runs `pg_rewind`.
    Rewind {
        m: usize,
        from: usize,
    },
    /// Replaces the data directory with a `pg_basebackup`.
    Clone {
        m: usize,
        from: usize,
    },
    /// Pauses WAL replay.
    Pause {
        m: usize,
    },
    Resume {
        m: usize,
    },
    /// Suspends the checkpointer of a primary.
    Hold {
        m: usize,
    },
    /// Resumes the checkpointer.
    Release {
        m: usize,
    },
    /// Suspends every process of a standby.
    Freeze {
        m: usize,
    },
    Thaw {
        m: usize,
    },
}

impl fmt::Display for WantedNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Alone => f.write_str("commits wait for no standby"),
            Self::Nobody => f.write_str("a stranger is waited for"),
            Self::Any(acks, members) => write!(f, "{acks} of {members:?}"),
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Write { row, on, weak: false } => write!(f, "write row {row} on {on}"),
            Self::Write { row, on, .. } => write!(f, "write row {row} on {on} with a local commit"),
            Self::Begin { row, on } => write!(f, "begin row {row} on {on}"),
            Self::Commit { row } => write!(f, "commit row {row}"),
            Self::Cancel { row } => write!(f, "cancel the wait for row {row}"),
            Self::Terminate { row } => write!(f, "terminate the session of row {row}"),
            Self::Names { on, names } => write!(f, "names on {on}: {names}"),
            Self::Stop { m, fast } => write!(f, "stop {m} {}", if *fast { "fast" } else { "immediately" }),
            Self::Kill { m } => write!(f, "kill {m}"),
            Self::StartPrimary { m, names } => write!(f, "start {m} as primary; {names}"),
            Self::StartStandby { m, of: Some(of) } => write!(f, "start {m} as standby of {of}"),
            Self::StartStandby { m, of: None } => write!(f, "start {m} as standby of nobody"),
            Self::Follow { m, of } => write!(f, "{m} follows {of}"),
            Self::Detach { m } => write!(f, "{m} follows nobody"),
            Self::Cut { a, b } => write!(f, "cut {a} from {b}"),
            Self::Mend { a, b } => write!(f, "mend the way from {a} to {b}"),
            Self::Promote { m, above, names } => write!(f, "promote {m}, {above} planted; {names}"),
            Self::Rewind { m, from } => write!(f, "rewind {m} to {from}"),
            Self::Clone { m, from } => write!(f, "clone {m} from {from}"),
            Self::Pause { m } => write!(f, "pause the replay of {m}"),
            Self::Resume { m } => write!(f, "resume the replay of {m}"),
            Self::Hold { m } => write!(f, "the checkpointer of {m} stands still"),
            Self::Release { m } => write!(f, "the checkpointer of {m} goes on"),
            Self::Freeze { m } => write!(f, "freeze {m}"),
            Self::Thaw { m } => write!(f, "thaw {m}"),
        }
    }
}

/// The modeled servers, and the facts about their past that decide which operations are allowed.
#[derive(Debug)]
pub struct Model {
    pub servers: ModelServers,
    /// Servers that were rewound or cloned and not started since. They must start as streaming standbys.
    fresh: BTreeSet<usize>,
    /// Standbys that have tried to stream from a primary from which they had diverged. They have fetched that
    /// primary's history file (P12).
    strayed: BTreeSet<usize>,
    /// Servers that have been a primary since their last rewind or clone. Their real WAL may contain records
    /// from background processes, which the model does not simulate.
    led: BTreeSet<usize>,
    /// The rows whose commit has ever waited for standbys.
    waited: BTreeSet<u32>,
    /// For each standby, the content of `waited` at the standby's last start.
    waited_at_start: BTreeMap<usize, BTreeSet<u32>>,
}

impl Model {
    /// Server 0 starts as the primary, and all other servers stream from it.
    pub fn new(servers: usize, seed: u64, misreading: Option<Misreading>) -> Self {
        Self {
            servers: ModelServers::new(servers, seed, misreading),
            fresh: BTreeSet::new(),
            strayed: BTreeSet::new(),
            led: BTreeSet::from([0]),
            waited: BTreeSet::new(),
            waited_at_start: BTreeMap::new(),
        }
    }

    pub fn allows(&self, operation: &Operation) -> bool {
        let servers = &self.servers;
        let count = servers.count();
        let is = |m: usize, doing: Doing| m < count && servers.doing(m) == doing && !servers.is_frozen(m);
        let names = |on: usize, names: &WantedNames| match names {
            WantedNames::Any(acks, members) => {
                let known = members.iter().all(|m| *m < count && *m != on);
                known && *acks > 0 && members.len() >= *acks as usize
            }
            WantedNames::Alone | WantedNames::Nobody => true,
        };
        // If a frozen standby's upstream stops, the WAL in flight may or may not arrive.
        let has_frozen_standby =
            |m: usize| (0..count).any(|s| servers.is_frozen(s) && servers.upstream(s) == Some(m));
        let runs = |m: usize| m < count && servers.doing(m) != Doing::Down;
        match operation {
            Operation::Write { on, .. } | Operation::Begin { on, .. } => is(*on, Doing::Primary),
            Operation::Commit { row } => servers.open_on(*row).is_some(),
            Operation::Cancel { row } | Operation::Terminate { row } => {
                servers.outcome(*row) == Some(Outcome::Waits)
            }
            // New standby names release waiting commits only when a standby next reports its position. A
            // frozen standby sends no reports.
            Operation::Names { on, names: wanted } => {
                is(*on, Doing::Primary) && names(*on, wanted) && !has_frozen_standby(*on)
            }
            Operation::Stop { m, .. } => runs(*m) && !servers.is_frozen(*m) && !has_frozen_standby(*m),
            Operation::Kill { m } => runs(*m) && !has_frozen_standby(*m),
            Operation::StartPrimary { m, names: wanted } => {
                is(*m, Doing::Down)
                    && names(*m, wanted)
                    && !self.fresh.contains(m)
                    && !self.strayed.contains(m)
                    // The control file and the end of the WAL must be on the same timeline. If they differ,
                    // the server may start on either timeline, depending on which pages were flushed.
                    && servers.data(*m).is_some_and(|data| data.control == data.wal.timeline().0)
            }
            Operation::StartStandby { m, of: None } => {
                is(*m, Doing::Down) && !self.fresh.contains(m) && !self.strayed.contains(m)
            }
            Operation::StartStandby { m, of: Some(of) } => {
                is(*m, Doing::Down)
                    && is(*of, Doing::Primary)
                    // A rewound or cloned server must be able to reach its upstream. To become consistent, it
                    // may need WAL that its source had not yet flushed during the copy.
                    && (!self.fresh.contains(m) || servers.linked(*m, *of))
                    && !servers.diverges(*m, *of)
                    && !self.strayed.contains(m)
                    && (!self.led.contains(m) || servers.data(*m).is_some_and(|data| data.clean))
            }
            Operation::Follow { m, of } => {
                m != of
                    && is(*m, Doing::Standby)
                    && is(*of, Doing::Primary)
                    && !servers.is_paused(*m)
                    && !self.led.contains(m)
            }
            Operation::Detach { m } => is(*m, Doing::Standby) && servers.upstream(*m).is_some(),
            Operation::Cut { a, b } => self.is_changeable_link(*a, *b) && servers.linked(*a, *b),
            Operation::Mend { a, b } => self.is_changeable_link(*a, *b) && !servers.linked(*a, *b),
            Operation::Promote { m, names: wanted, .. } => {
                is(*m, Doing::Standby) && names(*m, wanted) && !self.strayed.contains(m)
            }
            Operation::Rewind { m, from } => {
                let control = |m: usize| servers.data(m).map(|data| data.control);
                m != from
                    && is(*m, Doing::Down)
                    && is(*from, Doing::Primary)
                    // The source must be on a higher timeline than `m`, as a later leader always is. A rewind
                    // to a lower timeline would leave a WAL segment of the higher timeline on `m`. An agent
                    // would mistake that segment for unreplayed WAL (§4 step 5).
                    && control(*m) < control(*from)
                    // Do not rewind a server whose WAL ends before the fork. It needs no rewind, but
                    // `pg_rewind` would first run crash recovery on it, which writes a checkpoint.
                    && servers.diverges(*m, *from)
                    // The source must have flushed all its WAL, because the rewound copy needs it to start.
                    && servers.data(*from).is_some_and(|data| data.wal.flushed == data.wal.end())
                    && !self.fresh.contains(m)
                    && !servers.conflicts(*m, *from)
            }
            Operation::Clone { m, from } => m != from && is(*m, Doing::Down) && is(*from, Doing::Primary),
            Operation::Pause { m } => is(*m, Doing::Standby) && !servers.is_paused(*m),
            Operation::Resume { m } => is(*m, Doing::Standby) && servers.is_paused(*m),
            // Only the fixed sequences in `directed.rs` suspend the checkpointer. In a random sequence, a
            // later operation that needs a checkpoint would hang.
            Operation::Hold { .. } | Operation::Release { .. } => false,
            // Freeze only one standby at a time. `Thaw` advances the model's clock, which could make the
            // stream of a second frozen standby time out. Do not freeze a standby whose replay is paused,
            // because it would not reconnect after losing its stream.
            Operation::Freeze { m } => {
                is(*m, Doing::Standby)
                    && !servers.is_paused(*m)
                    && !(0..count).any(|other| servers.is_frozen(other))
            }
            Operation::Thaw { m } => *m < count && servers.is_frozen(*m),
        }
    }

    fn is_changeable_link(&self, a: usize, b: usize) -> bool {
        let count = self.servers.count();
        a < b && b < count && !self.servers.is_frozen(a) && !self.servers.is_frozen(b)
    }

    /// Converts server numbers to the incarnations by which the model names standbys.
    pub fn names(&self, wanted: &WantedNames) -> Names {
        match wanted {
            WantedNames::Alone => Names::Alone,
            WantedNames::Nobody => Names::Placeholder,
            WantedNames::Any(acks, members) => Names::Quorum {
                members: members.iter().map(|m| self.servers.incarnation(*m)).collect(),
                acks: *acks,
            },
        }
    }

    /// Applies the operation and runs the model until its state is stable.
    pub fn apply(&mut self, operation: &Operation) {
        match operation {
            Operation::Write { row, on, weak } => {
                self.servers.begin(*row, *on);
                self.servers.commit(*row, *weak);
            }
            Operation::Begin { row, on } => self.servers.begin(*row, *on),
            Operation::Commit { row } => self.servers.commit(*row, false),
            Operation::Cancel { row } => self.servers.cancel(*row, false),
            Operation::Terminate { row } => self.servers.cancel(*row, true),
            Operation::Names { on, names } => self.servers.set_names(*on, self.names(names)),
            Operation::Stop { m, fast: true } => self.servers.stop(*m),
            Operation::Stop { m, fast: false } | Operation::Kill { m } => self.servers.kill(*m),
            Operation::StartPrimary { m, names } => self.servers.start_primary(*m, self.names(names)),
            Operation::StartStandby { m, of } => {
                self.servers.start_standby(*m, *of);
                self.fresh.remove(m);
                self.waited_at_start.insert(*m, self.waited.clone());
            }
            Operation::Follow { m, of } => self.servers.follow(*m, *of),
            Operation::Detach { m } => self.servers.detach(*m),
            Operation::Cut { a, b } => self.servers.link(*a, *b, false),
            Operation::Mend { a, b } => self.servers.link(*a, *b, true),
            Operation::Promote { m, above, names } => self.servers.promote(*m, *above, self.names(names)),
            Operation::Rewind { m, from } => {
                self.servers.rewind(*m, *from);
                self.mark_as_fresh_copy(*m);
            }
            Operation::Clone { m, from } => {
                self.servers.clone_from(*m, *from);
                self.mark_as_fresh_copy(*m);
            }
            Operation::Pause { m } => self.servers.pause(*m, true),
            Operation::Resume { m } => self.servers.pause(*m, false),
            Operation::Hold { m } => self.servers.hold_checkpointer(*m, true),
            Operation::Release { m } => self.servers.hold_checkpointer(*m, false),
            Operation::Freeze { m } => self.servers.freeze(*m, true),
            Operation::Thaw { m } => self.servers.freeze(*m, false),
        }
        let waits = |(row, outcome)| (outcome == Outcome::Waits).then_some(row);
        self.waited.extend(self.servers.outcomes().into_iter().filter_map(waits));
        for m in 0..self.servers.count() {
            if self.servers.doing(m) == Doing::Primary {
                self.led.insert(m);
            }
            if self.follows_other_branch(m) {
                self.strayed.insert(m);
            }
        }
    }

    fn mark_as_fresh_copy(&mut self, m: usize) {
        self.fresh.insert(m);
        self.led.remove(&m);
        self.strayed.remove(&m);
    }

    /// Returns the expected state of server `m`. `read` holds the rows that were read from the real server.
    ///
    /// While a commit waits for standbys, a checkpoint lists its transaction as running. A standby that
    /// starts from that checkpoint may not show the row until another transaction has ended. So on a standby,
    /// `read` may lack any row whose commit had to wait before that standby's last start.
    pub fn expected_state(&self, m: usize, read: &BTreeSet<u32>) -> ServerObservation {
        let seen = self.servers.seen(m);
        let waited_at_start = self.waited_at_start.get(&m).filter(|_| seen.doing == Doing::Standby);
        let hidden: BTreeSet<u32> =
            waited_at_start.into_iter().flatten().filter(|row| !read.contains(row)).copied().collect();
        if hidden.is_empty() { seen } else { self.servers.seen_without(m, &hidden) }
    }

    /// Whether this standby tries to stream from a primary from which it has diverged (P12).
    pub fn follows_other_branch(&self, m: usize) -> bool {
        self.reachable_upstream(m).is_some_and(|p| self.servers.diverges(m, p))
    }

    fn reachable_upstream(&self, m: usize) -> Option<usize> {
        let p = self.servers.upstream(m)?;
        (self.servers.doing(p) == Doing::Primary && self.servers.linked(m, p)).then_some(p)
    }

    /// False if a standby is about to stream from a primary, and their WAL differs on the same timeline.
    pub fn is_sound(&self) -> bool {
        (0..self.servers.count()).all(|m| {
            let Some(p) = self.servers.upstream(m).filter(|p| self.servers.doing(*p) == Doing::Primary)
            else {
                return true;
            };
            let (Some(ours), Some(theirs)) = (self.servers.data(m), self.servers.data(p)) else {
                return true;
            };
            let beyond = ours.wal.at(ours.wal.common(&theirs.wal) + 1);
            let same_timeline = beyond.is_some_and(|rec| rec.timeline == theirs.wal.timeline().0);
            !same_timeline && !self.servers.conflicts(m, p)
        })
    }
}
