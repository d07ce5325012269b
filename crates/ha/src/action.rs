//! What a decision can order: changes of the record, of the write route, and of the own PostgreSQL.
//!
//! A different part of the driver carries out each kind. Each kind has its own type, which is matched exhaustively, so
//! a new action does not compile until it is handled. Actions carry their preconditions; the driver checks them again
//! just before it acts, and drops the action if they no longer hold.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::record::Record;
use crate::types::{Epoch, MemberId, Timeline, Version};
use crate::view::{Names, Upstream};

/// Why a compare-and-swap is tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Purpose {
    /// The first leader of an uninitialised cluster.
    Bootstrap,
    /// A won election.
    Win,
    /// A promotion that a human forced, although acknowledged commits may be lost by it.
    Force,
    /// The recorded leader leads on under a higher epoch (I13).
    LeadOn,
    /// The epoch is committed: older electorates go, `fenceXid` is recorded (§4 step 9).
    CommitEpoch,
    /// {old} → {old, new} (§6).
    Widen,
    /// {old, new} → {new} (§6).
    Narrow,
    /// A planned change of leader is announced, or called off.
    Handover,
    /// Asynchronous mode: authority renewed.
    Renew,
}

/// A compare-and-swap that a decision wants: this content, if the Lease still has that version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "do", rename = "swap", rename_all = "camelCase")]
pub struct Swap {
    /// The version of the snapshot that the decision was made on.
    pub expect: Version,
    pub record: Box<Record>,
    pub purpose: Purpose,
}

impl Swap {
    /// The driver calls this only when the API server has confirmed the swap: by its answer, or by a fresh read
    /// that shows exactly this content.
    #[must_use]
    pub fn won(self, version: Version) -> FenceToken {
        FenceToken { epoch: self.record.epoch, timeline: self.record.timeline, version }
    }
}

/// Proof of a won compare-and-swap. `Promote` and `StartPrimary` consume it. An agent gets one only from
/// [`Swap::won`]. `FenceToken::read` also makes one, but only to replay a decision log.
#[derive(Debug, PartialEq, Eq, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct FenceToken {
    epoch: Epoch,
    timeline: Timeline,
    version: Version,
}

impl FenceToken {
    /// For [`crate::decision_log::Replay`] only, whose decisions nobody carries out.
    pub(crate) fn read(epoch: Epoch, timeline: Timeline, version: Version) -> Self {
        Self { epoch, timeline, version }
    }

    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub fn timeline(&self) -> Timeline {
        self.timeline
    }

    pub fn version(&self) -> &Version {
        &self.version
    }
}

/// How Postgres is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum StopMode {
    /// SIGKILL to every process: the only way to fence (§5).
    Immediate,
    /// A clean stop, which sends all WAL to the standbys. If it takes too long, it becomes an immediate one.
    Fast,
}

/// An action, grouped by the part of the driver that carries it out. The driver runs a decision's actions in order and
/// reports the result in the next view.
///
/// A log shows an action as one object whose field `do` names it: that is why each kind has this field.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Action {
    /// Change the record on the Lease; at most one in a decision.
    Swap(Swap),
    /// Change where clients are routed; at most one in a decision.
    Route(RouteAction),
    /// Act on the local PostgreSQL or its data directory.
    Server(ServerAction),
}

impl Action {
    /// Its name in logs for people.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Swap(_) => "swap",
            Self::Route(RouteAction::Publish { .. }) => "publish",
            Self::Route(RouteAction::Retract) => "retract",
            Self::Server(action) => action.kind().name(),
        }
    }
}

impl From<Swap> for Action {
    fn from(swap: Swap) -> Self {
        Self::Swap(swap)
    }
}

impl From<RouteAction> for Action {
    fn from(action: RouteAction) -> Self {
        Self::Route(action)
    }
}

impl From<ServerAction> for Action {
    fn from(action: ServerAction) -> Self {
        Self::Server(action)
    }
}

/// A change of the EndpointSlices that lead clients to the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase", tag = "do")]
pub enum RouteAction {
    /// Point `pgwrite` here, guarded by the epoch; then `pgread`; then labels; then status (§4 step 8, K4).
    Publish { epoch: Epoch },
    /// Empty the slices, if they still point here (K3).
    Retract,
}

/// An action on the local PostgreSQL or its data directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase", tag = "do")]
pub enum ServerAction {
    /// Run initdb on an empty volume. Before, the promise durably says `Unrecorded`.
    Initialise,
    /// Remove a data directory that was never recorded. The driver checks again that the promise says
    /// `Unrecorded`.
    WipeUnrecorded,
    /// Copy the leader's data onto an empty volume.
    Clone { from: Upstream },
    /// Rewind a stopped, diverged data directory to the leader's timeline.
    Rewind {
        /// Its control file shows the recorded timeline (I12).
        from: Upstream,
    },
    /// Replace a directory that can neither stream nor be rewound by a clone of the leader's. If an electorate
    /// counts on the old copy, it stays until the new one is complete (S6).
    Reclone {
        from: Upstream,
        /// The directory may hold WAL that the leader lacks; it is kept beside the new copy.
        diverged: bool,
    },
    /// Start with `standby.signal` and without an upstream.
    StartStandby,
    /// Start out of recovery, with a closed gate.
    StartPrimary {
        fence: FenceToken,
        /// In force before the first commit.
        names: Names,
    },
    /// Stream from this leader; durably remember its epoch first.
    Follow { upstream: Upstream },
    /// Stop PostgreSQL.
    Stop { mode: StopMode },
    /// Stop the stream, make the promise durable, and find the end of the log (§4 step 3). A stopped primary
    /// only makes the promise durable.
    Seal {
        /// Acknowledge nothing of an epoch below this one.
        below: Epoch,
    },
    /// Keep the won record, close the gate, set the names, plant history files, promote, and checkpoint (§4
    /// steps 6 and 7).
    Promote {
        fence: FenceToken,
        /// The timeline that Postgres must choose.
        timeline: Timeline,
        /// In force before the first commit.
        names: Names,
    },
    /// Put these names in force.
    SetNames { names: Names },
    /// Create slots and replication roles for these members.
    Prepare { members: BTreeSet<MemberId> },
    /// Create the roles, their passwords and the first database.
    Provision,
    /// Admit clients.
    OpenGate,
}

/// A [`ServerAction`] without its fields, for remembering which actions were started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ServerActionKind {
    Initialise,
    WipeUnrecorded,
    Clone,
    Rewind,
    Reclone,
    StartStandby,
    StartPrimary,
    Follow,
    Stop,
    Seal,
    Promote,
    SetNames,
    Prepare,
    Provision,
    OpenGate,
}

impl ServerAction {
    pub fn kind(&self) -> ServerActionKind {
        match self {
            Self::Initialise => ServerActionKind::Initialise,
            Self::WipeUnrecorded => ServerActionKind::WipeUnrecorded,
            Self::Clone { .. } => ServerActionKind::Clone,
            Self::Rewind { .. } => ServerActionKind::Rewind,
            Self::Reclone { .. } => ServerActionKind::Reclone,
            Self::StartStandby => ServerActionKind::StartStandby,
            Self::StartPrimary { .. } => ServerActionKind::StartPrimary,
            Self::Follow { .. } => ServerActionKind::Follow,
            Self::Stop { .. } => ServerActionKind::Stop,
            Self::Seal { .. } => ServerActionKind::Seal,
            Self::Promote { .. } => ServerActionKind::Promote,
            Self::SetNames { .. } => ServerActionKind::SetNames,
            Self::Prepare { .. } => ServerActionKind::Prepare,
            Self::Provision => ServerActionKind::Provision,
            Self::OpenGate => ServerActionKind::OpenGate,
        }
    }
}

impl ServerActionKind {
    /// Its name in logs, Events and `/status`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Initialise => "initialise",
            Self::WipeUnrecorded => "wipe-unrecorded",
            Self::Clone => "clone",
            Self::Rewind => "rewind",
            Self::Reclone => "reclone",
            Self::StartStandby => "start-standby",
            Self::StartPrimary => "start-primary",
            Self::Follow => "follow",
            Self::Stop => "stop",
            Self::Seal => "seal",
            Self::Promote => "promote",
            Self::SetNames => "set-names",
            Self::Prepare => "prepare",
            Self::Provision => "provision",
            Self::OpenGate => "open-gate",
        }
    }
}
