//! The phases of a member, as in the diagram in `docs/development/protocol.md`.
//!
//! The phases exist only for documentation; the protocol's code (`ha::decide`) has no such states.
//! `tests/integration/transitions.rs` checks that the diagram has exactly the transitions that occur in the model checker
//! and the simulator.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use crate::member_index::MemberIndex;
use crate::state::{ModelServer, ModelState};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MemberPhase {
    /// PostgreSQL is not running.
    Down,
    /// A standby that has no `primary_conninfo` and is not `Sealed`.
    Detached,
    /// A standby that streams from the recorded leader, or tries to.
    Following,
    /// A standby whose seal forbids acknowledging WAL of the record's epoch. It may win the election.
    Sealed,
    /// A standby that the record names as leader: it has won an election, or was primary before a restart.
    Recorded,
    Promoting,
    /// A primary whose gate is closed, so clients cannot connect yet.
    Gated,
    /// A primary whose gate is open.
    Leading,
    /// A primary that knows it is not the leader. The newest record that it knows names another member, or an
    /// earlier life of the same member.
    Deposed,
}

/// The state of a PostgreSQL server, as far as the phase depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerActivity {
    /// Stopped, or starting.
    Down,
    /// `upstream` is whether `primary_conninfo` is set.
    Standby {
        upstream: bool,
    },
    Promoting,
    /// `open` is whether the gate is open.
    Primary {
        open: bool,
    },
}

#[derive(Debug, Clone, Copy)]
pub struct PhaseFacts {
    pub server: ServerActivity,
    /// The member's seal: it has promised to acknowledge nothing of an epoch below this one.
    pub sealed_below: u64,
    /// The epoch of the newest record that the member knows; 0 if it knows none.
    pub epoch: u64,
    /// Whether the newest known record names this member as the leader.
    pub recorded: bool,
    /// Whether the newest known record names this member's current life.
    pub this_life: bool,
}

impl MemberPhase {
    pub const fn of(facts: &PhaseFacts) -> Self {
        match facts.server {
            ServerActivity::Down => Self::Down,
            ServerActivity::Promoting => Self::Promoting,
            ServerActivity::Primary { .. } if !(facts.recorded && facts.this_life) => Self::Deposed,
            ServerActivity::Primary { open: true } => Self::Leading,
            ServerActivity::Primary { open: false } => Self::Gated,
            ServerActivity::Standby { .. } if facts.recorded => Self::Recorded,
            ServerActivity::Standby { .. } if facts.sealed_below > facts.epoch => Self::Sealed,
            ServerActivity::Standby { upstream: true } => Self::Following,
            ServerActivity::Standby { upstream: false } => Self::Detached,
        }
    }
}

impl ModelState {
    pub fn phase(&self, who: MemberIndex) -> MemberPhase {
        let member = self.members.of(who);
        let server = match member.server {
            ModelServer::Down => ServerActivity::Down,
            ModelServer::Standby { upstream } => ServerActivity::Standby { upstream: upstream.is_some() },
            ModelServer::Promoting { .. } => ServerActivity::Promoting,
            ModelServer::Primary(primary) => ServerActivity::Primary { open: primary.open },
        };
        let record = self.record_at(member.known).or_else(|| self.record_at(member.last_record));
        MemberPhase::of(&PhaseFacts {
            server,
            sealed_below: u64::from(member.sealed),
            epoch: record.map_or(0, |record| u64::from(record.epoch)),
            recorded: record.is_some_and(|record| record.leader == who),
            this_life: record.is_some_and(|record| record.names_life(who, member.boot)),
        })
    }
}

/// Changes of phase, as (from, to).
pub type Transitions = BTreeSet<(MemberPhase, MemberPhase)>;

#[derive(Debug, Default)]
pub struct TransitionObserver(Mutex<Transitions>);

impl TransitionObserver {
    pub(crate) fn observe(&self, before: &ModelState, after: &ModelState, members: usize) {
        for who in MemberIndex::first(members) {
            let change = (before.phase(who), after.phase(who));
            if change.0 != change.1 {
                self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(change);
            }
        }
    }

    pub fn seen(&self) -> Transitions {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
