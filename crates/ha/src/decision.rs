//! The result of `decide`: what to do now, why, and when to decide again at the latest.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::action::Action;
use crate::announcement::Echo;
use crate::site::SiteOrders;
use crate::types::{Epoch, Instant, Lsn, MemberId, MemberName, Position};
use crate::upgrade::GiveUp;
use crate::volume::{Fault, VolumeNews};
use crate::wait_reasons::Awaited;

/// Why a member refuses a forced promotion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "refusal")]
pub enum Refusal {
    /// The recorded leader is serving, so a switchover can change the leader without loss.
    LeaderServes,
    /// The member is not electable, is terminating, or has data that is half-rewound or not the cluster's.
    Unfit,
    /// Another reachable member has a longer log.
    AnotherHoldsMore { member: MemberId, position: Position },
}

/// Why a member acts or waits. Reasons appear in log fields and `/status`. Conditions show [`Reason::sentence`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "reason")]
#[non_exhaustive]
pub enum Reason {
    RecordUnknown {
        why: String,
    },
    /// The record does not exist, so no member may become the leader.
    RecordMissing,
    /// The record was edited by hand, was restored from a backup, or belongs to a different database cluster.
    RecordTampered {
        why: String,
    },
    Following {
        leader: MemberId,
        epoch: Epoch,
    },
    Leading {
        epoch: Epoch,
    },
    LeaderSilent {
        millis: u64,
    },
    /// The leader's PostgreSQL is down or is stopping for a switchover.
    LeaderReleased,
    /// Too few other members suspect that the leader has failed, so no election begins yet (pre-vote).
    SuspicionNotShared {
        /// The epoch that the election would begin.
        epoch: Epoch,
    },
    /// The member does not know yet where its own WAL ends.
    WaitingForEndOfLog,
    /// The sealed members do not satisfy every electorate yet.
    ElectorateNotSatisfied {
        /// The epoch that the election would begin.
        epoch: Epoch,
        /// The number of seal reports received.
        reports: usize,
    },
    /// The election needs an unproven seal, so it waits for these voters, whose logs may be longer (§12).
    AwaitsVoters {
        voters: Vec<MemberName>,
        /// Whether the election goes on without them after some time.
        is_limited: bool,
    },
    /// Another sealed member has a longer log, or has an equally long log and is preferred.
    AnotherIsBetter {
        member: MemberId,
        position: Position,
    },
    /// This member has enough seals and is trying the compare-and-swap.
    Electing {
        epoch: Epoch,
        position: Position,
    },
    /// The win needs the seal of a member that has restarted, so it does not prove that nothing is lost.
    NeedsUnprovenSeal,
    /// The leader was forced, or its cluster grows from one member. It commits alone until a standby joins.
    CommitsAlone,
    /// The gate stays closed until enough standbys have flushed the epoch's first WAL record (I13).
    WaitingForQuorumFlush {
        flushed: usize,
        acks: u32,
    },
    /// The leader stops, because neither peers nor the record confirmed in time that it still leads (§5).
    AuthorityLost {
        millis: u64,
    },
    /// The record names another leader, or another life of the same member.
    Superseded {
        epoch: Epoch,
    },
    /// This member's log holds WAL that the leader lacks.
    Diverged {
        mine: Position,
    },
    /// The leader no longer has the WAL that this standby needs next, but the archive may have it.
    FetchingWal,
    /// Neither the leader nor an archive has the WAL that this standby needs next, so it can never stream again.
    WalRemoved {
        /// Where the log of this standby ends, as far as that is known.
        needs: Lsn,
        /// Where the leader's WAL begins.
        begins: Lsn,
    },
    /// Too many rewinds have failed, so this member clones the leader instead.
    RewindFails {
        times: u32,
    },
    ElectorateChange {
        members: usize,
        acks: u32,
    },
    /// A switchover is under way.
    HandingOver,
    /// A switchover waits, because it would lose this logical slot.
    SuccessorLacksSlot {
        slot: String,
    },
    /// The leader raises its epoch after a restart, or because a seal is above the current epoch (§4).
    RaisingEpoch {
        to: Epoch,
    },
    /// Electorates have piled up in the record, because several changes of leader or members did not
    /// complete. An election has to satisfy every one of these electorates.
    ManyElectorates {
        count: usize,
    },
    /// This member does not run for election, because it is not electable or is in no electorate.
    NotElectable,
    Terminating,
    /// The cluster has no data yet, so this member runs initdb.
    Initialising,
    /// Another member became the first leader, so this member removes the data directory that it initialised.
    NeverRecorded,
    /// This member has no usable data and clones the leader.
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
    /// PostgreSQL is stopped. The agent starts it as a standby, even if it was a primary before.
    StartingAsStandby,
    /// The cluster is paused (`spec.paused`), so this member ignores the operator's request to leave.
    /// Elections still take place.
    Paused,
    /// A human has requested a forced promotion. This member waits, in case a safe election succeeds first.
    ForceWaits {
        /// The epoch that the request names.
        epoch: Epoch,
    },
    /// This member refuses a forced promotion that a human has requested.
    ForceRefused {
        /// The epoch that the request names.
        epoch: Epoch,
        refusal: Refusal,
    },
    /// This member wins by a forced promotion. WAL beyond `position` is lost.
    Forcing {
        epoch: Epoch,
        position: Position,
        /// How many bytes the longest known copy extends beyond `position`.
        known_bytes: Option<u64>,
    },
    /// PostgreSQL does not answer, so its role is unknown.
    PostgresUnknown {
        why: String,
    },
    /// A long-running action is using the data directory.
    PostgresBusy {
        with: String,
    },
    /// This member takes a step of a major upgrade.
    Upgrading {
        major: u16,
    },
    /// The leader ends its attempt at a major upgrade, and goes on with the old version.
    UpgradeGivenUp {
        cause: GiveUp,
    },
    /// This member removes what is left of an attempt at a major upgrade.
    UpgradeOver,
    /// This member stops, abstains or is cloned anew, because of its own volume.
    VolumeFaulty {
        fault: Fault,
    },
    Waiting {
        what: Awaited,
    },
}

impl Reason {
    /// Explains to users why a member is not ready. `None` if the reason adds nothing to what the state of
    /// PostgreSQL says. The text has no numbers, so that it stays the same while the reason does.
    pub fn sentence(&self) -> Option<String> {
        let text = match self {
            Self::Waiting { what } => what.sentence(),
            Self::WaitingForEndOfLog => "it looks for the end of its WAL",
            Self::WaitingForQuorumFlush { .. } => {
                "it accepts clients once enough synchronous standbys stream from it"
            }
            Self::ElectorateNotSatisfied { .. } => "too few members are reachable for a safe election",
            Self::AwaitsVoters { voters, is_limited } => {
                let names: Vec<&str> = voters.iter().map(|name| name.0.as_str()).collect();
                let how_long = if *is_limited { "a while " } else { "" };
                return Some(format!(
                    "members have restarted, so the election waits {how_long}for {}, which may have later commits",
                    names.join(" and ")
                ));
            }
            Self::WalRemoved { .. } => {
                "the leader no longer has the WAL that this member needs, and no archive delivers it, so it is cloned anew"
            }
            Self::FetchingWal => {
                "the leader no longer has the WAL that this member needs, so it catches up from the WAL archive"
            }
            Self::RewindFails { .. } => "rewinding its data failed repeatedly, so it is cloned anew",
            Self::Diverged { .. } => "its WAL has diverged from the leader's",
            Self::ForceWaits { .. } => "a forced promotion waits for a safe election first",
            Self::Upgrading { .. } => "it is being upgraded to a new major version",
            Self::UpgradeGivenUp { cause } => {
                return Some(format!("it gives up the major upgrade, because {cause}"));
            }
            Self::RecordTampered { why } => return Some(format!("the record (Lease) is not usable: {why}")),
            Self::SuccessorLacksSlot { slot } => {
                return Some(format!(
                    "a switchover waits until a standby has the logical slot {slot}; start the slot's consumer, or drop the slot, which loses the changes that it has not delivered"
                ));
            }
            Self::RecordUnknown { .. }
            | Self::RecordMissing
            | Self::Following { .. }
            | Self::Leading { .. }
            | Self::LeaderSilent { .. }
            | Self::LeaderReleased
            | Self::SuspicionNotShared { .. }
            | Self::AnotherIsBetter { .. }
            | Self::Electing { .. }
            | Self::NeedsUnprovenSeal
            | Self::CommitsAlone
            | Self::AuthorityLost { .. }
            | Self::Superseded { .. }
            | Self::ElectorateChange { .. }
            | Self::HandingOver
            | Self::RaisingEpoch { .. }
            | Self::ManyElectorates { .. }
            | Self::NotElectable
            | Self::Terminating
            | Self::Initialising
            | Self::NeverRecorded
            | Self::Copying { .. }
            | Self::Rewinding { .. }
            | Self::Promoting { .. }
            | Self::StartingAsStandby
            | Self::Paused
            | Self::UpgradeOver
            | Self::VolumeFaulty { .. }
            | Self::ForceRefused { .. }
            | Self::Forcing { .. }
            | Self::PostgresUnknown { .. }
            | Self::PostgresBusy { .. } => return None,
        };
        Some(text.to_owned())
    }

    /// Whether the reason only says what the member waits for.
    pub fn is_wait(&self) -> bool {
        matches!(
            self,
            Self::Waiting { .. }
                | Self::SuccessorLacksSlot { .. }
                | Self::WaitingForEndOfLog
                | Self::WaitingForQuorumFlush { .. }
                | Self::ElectorateNotSatisfied { .. }
                | Self::AwaitsVoters { .. }
        )
    }

    /// Whether two reasons are the same apart from their details. The agent logs only changed reasons.
    pub fn is_like(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Waiting { what }, Self::Waiting { what: other }) => what == other,
            (Self::AwaitsVoters { .. }, _) => self == other,
            _ => std::mem::discriminant(self) == std::mem::discriminant(other),
        }
    }

    pub fn are_alike(some: &[Self], others: &[Self]) -> bool {
        some.len() == others.len() && some.iter().zip(others).all(|(one, other)| one.is_like(other))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "camelCase")]
#[must_use]
#[allow(clippy::struct_excessive_bools, reason = "each is a result of its own")]
pub struct Decision {
    /// The driver executes the actions in this order.
    pub actions: Vec<Action>,
    /// One reason for each branch that was taken.
    pub because: Vec<Reason>,
    /// When to decide again if no event comes first.
    pub wake_at: Option<Instant>,
    /// For the next announcement: this member suspects that the leader of this epoch has failed.
    pub suspects: Option<Epoch>,
    /// For the next announcement: this leader's PostgreSQL is down, so its peers may elect without waiting
    /// for a timeout.
    pub released: bool,
    /// For the next announcement: peers may use this member as the source of a rewind. The announcement holds
    /// this offer back until this member's control file shows the new timeline (I12).
    pub rewind_source: bool,
    /// This leader is asked to leave, but serves on until the driver has written checkpoints. This is not an
    /// action, because the checkpoints run beside the actions.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub writes_checkpoints: bool,
    /// A shadow may release spooled WAL up to this position, along the history of the position's timeline.
    /// `None` forbids any release. This is only a bound: the driver knows which WAL is due.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release_up_to: Option<Position>,
    /// For the next announcement: this member asks the leader to allow a clone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wants_clone_since: Option<Instant>,
    /// For the next announcement: the requests for clones that this leader allows.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub allowed_clones: BTreeMap<MemberName, Echo>,
    /// For the next announcement: this member no longer claims to lead, although its primary may still run.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stands_down: bool,
    /// For the next announcement. Decision logs omit it, so that those of older agents still replay.
    #[serde(skip)]
    pub volume: VolumeNews,
    #[serde(skip)]
    pub site: SiteOrders,
}
