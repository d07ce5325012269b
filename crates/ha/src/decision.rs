//! The answer of `decide`: what to do now, why, and when to decide again at the latest.

use serde::{Deserialize, Serialize};

use crate::action::Action;
use crate::types::{Epoch, Instant, Lsn, MemberId, Position};
use crate::wait_reasons::Awaited;

/// Why a member that a human wants to lead by force does not promote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "refusal")]
pub enum Refusal {
    /// The recorded leader serves: a planned switchover loses nothing.
    LeaderServes,
    /// It may never lead, it is being terminated, or its data is half-rewound or was never recorded.
    Unfit,
    /// Another member that is there holds more.
    AnotherHoldsMore { member: MemberId, position: Position },
}

/// Why something is done or not done, with its numbers. Becomes log fields, conditions, Events and `explain`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "reason")]
#[non_exhaustive]
pub enum Reason {
    /// The record cannot be read.
    RecordUnknown {
        why: String,
    },
    /// There is no record: nobody may lead anew.
    RecordMissing,
    /// The record says something that no agent writes.
    RecordTampered {
        why: String,
    },
    /// I follow the recorded leader.
    Following {
        leader: MemberId,
        epoch: Epoch,
    },
    /// I lead.
    Leading {
        epoch: Epoch,
    },
    /// The leader is silent.
    LeaderSilent {
        millis: u64,
    },
    /// The leader says that its PostgreSQL is gone, or that it switches over.
    LeaderReleased,
    /// Too few other members suspect the leader (pre-vote).
    SuspicionNotShared {
        /// The epoch aimed at.
        epoch: Epoch,
    },
    /// Sealed, and the end of the log is not known yet.
    WaitingForEndOfLog,
    /// The sealed members do not satisfy every electorate yet.
    ElectorateNotSatisfied {
        /// The epoch aimed at.
        epoch: Epoch,
        /// Reports counted.
        reports: usize,
    },
    /// Another sealed member is ahead, or equal and preferred.
    AnotherIsBetter {
        member: MemberId,
        position: Position,
    },
    /// This member wins.
    Electing {
        epoch: Epoch,
        position: Position,
    },
    /// The gate stays closed until enough standbys have flushed the first record (I13).
    WaitingForQuorumFlush {
        flushed: usize,
        acks: u32,
    },
    /// The leader neither hears enough members nor can read the record, so it stops itself (§5).
    AuthorityLost {
        millis: u64,
    },
    /// The record names another leader, or another life of this one.
    Superseded {
        epoch: Epoch,
    },
    /// My log holds WAL that the leader's lacks.
    Diverged {
        mine: Position,
    },
    /// The leader no longer has the WAL that this standby needs next: it can never stream again.
    WalRemoved {
        /// Where the log of this standby ends, as far as that is known.
        needs: Lsn,
        /// Where the leader's WAL begins.
        begins: Lsn,
    },
    /// Rewinding has failed so often that the directory is cloned anew.
    RewindFails {
        times: u32,
    },
    /// The electorate changes.
    ElectorateChange {
        members: usize,
        acks: u32,
    },
    /// A planned change of leader is under way.
    HandingOver,
    /// This leader raises its epoch, because it was restarted, or because a member is sealed above the present
    /// one (§4).
    RaisingEpoch {
        to: Epoch,
    },
    /// The record has many electorates, because no change of leader or members was completed for long. An
    /// election has to satisfy all of them.
    ManyElectorates {
        count: usize,
    },
    /// This member does not stand for election: it may never lead, or it is in no electorate.
    NotElectable,
    /// The pod ends.
    Terminating,
    /// Nobody has data yet, so this member runs initdb.
    Initialising,
    /// Another member was recorded first, so the data directory made here is removed.
    NeverRecorded,
    /// There is no usable data here, so it is copied from the leader.
    Copying {
        leader: MemberId,
    },
    Rewinding {
        leader: MemberId,
    },
    /// This member won and becomes the primary.
    Promoting {
        epoch: Epoch,
    },
    /// PostgreSQL does not run and is started as a standby, whatever it was before.
    StartingAsStandby,
    /// The operator is paused: elections go on, but no member leaves because the operator wants it to.
    Paused,
    /// A human forces this member to lead. It first waits for an election that loses nothing.
    ForceWaits {
        /// The epoch that was asked for.
        epoch: Epoch,
    },
    /// A human forces this member to lead, and it refuses.
    ForceRefused {
        /// The epoch that was asked for.
        epoch: Epoch,
        refusal: Refusal,
    },
    /// This member wins because a human forced it. Whatever lies beyond its position is lost.
    Forcing {
        epoch: Epoch,
        position: Position,
        /// How far the copies that were heard of reach beyond its position.
        known_bytes: Option<u64>,
    },
    /// PostgreSQL does not answer, so its role is unknown.
    PostgresUnknown {
        why: String,
    },
    /// A long action uses the data directory.
    PostgresBusy {
        with: String,
    },
    /// Something has to happen first.
    Waiting {
        what: Awaited,
    },
}

impl Reason {
    /// Whether both are the same reason, apart from their numbers. Logs repeat a reason only when it changes.
    pub fn is_like(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Waiting { what }, Self::Waiting { what: other }) => what == other,
            _ => std::mem::discriminant(self) == std::mem::discriminant(other),
        }
    }

    /// Whether two lists have the same reasons in the same order ([`Self::is_like`]).
    pub fn are_alike(some: &[Self], others: &[Self]) -> bool {
        some.len() == others.len() && some.iter().zip(others).all(|(one, other)| one.is_like(other))
    }
}

/// What to do now, and why.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "camelCase")]
#[must_use]
pub struct Decision {
    /// Carried out in this order.
    pub actions: Vec<Action>,
    /// One reason for each branch that was taken.
    pub because: Vec<Reason>,
    /// When to decide again if nothing happens before.
    pub wake_at: Option<Instant>,
    /// For the next announcement: the epoch whose leader this member suspects.
    pub suspects: Option<Epoch>,
    /// For the next announcement: this leader's PostgreSQL is gone, so the others elect without waiting for
    /// silence.
    pub released: bool,
    /// For the next announcement: other members may rewind to this one, once its control file shows the new
    /// timeline (I12).
    pub rewind_source: bool,
}
