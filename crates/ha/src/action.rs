//! The actions that a decision can order: on the record, on the routing of clients, and on the local
//! PostgreSQL.
//!
//! Each of these three groups has its own type and its own part of the agent's driver, which matches it
//! exhaustively, so a new action does not compile until it is handled. The driver checks an action's
//! preconditions again just before it acts, and drops the action if they no longer hold.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::record::Record;
use crate::types::{Epoch, MemberId, Timeline, Version};
use crate::view::{Names, Upstream};

/// The reason for a compare-and-swap on the record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Purpose {
    /// The first leader of an uninitialised cluster.
    Bootstrap,
    /// A won election.
    Win,
    /// A promotion that a human forced. It may lose acknowledged commits.
    Force,
    /// The recorded leader raises the epoch and remains the leader (I13).
    LeadOn,
    /// Commits the epoch: removes the older electorates and sets [`Record::fence_xid`] (§4 step 9).
    CommitEpoch,
    /// Adds an electorate: {old} → {old, new} (§6).
    Widen,
    /// Removes the older electorates: {old, new} → {new} (§6).
    Narrow,
    /// Announces or cancels a switchover, or records that the leader has stopped cleanly.
    Handover,
    /// Renews, adds or removes the leader's time-limited lease, which only asynchronous mode uses.
    Renew,
}

/// A compare-and-swap: write `record` if the Lease still has the version `expect`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "do", rename = "swap", rename_all = "camelCase")]
pub struct Swap {
    /// The version of the Lease that the decision was based on.
    pub expect: Version,
    pub record: Box<Record>,
    pub purpose: Purpose,
}

impl Swap {
    /// Turns this swap into a fence token. Call it only after the API server has confirmed the swap, either
    /// by its response or by a fresh read that shows exactly this content.
    #[must_use]
    pub fn won(self, version: Version) -> FenceToken {
        FenceToken { epoch: self.record.epoch, timeline: self.record.timeline, version }
    }
}

/// Proof of a won compare-and-swap, consumed by `Promote` and `StartPrimary`. In a released program,
/// [`Swap::won`] is the only way to get a token.
#[derive(Debug, PartialEq, Eq, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct FenceToken {
    epoch: Epoch,
    timeline: Timeline,
    version: Version,
}

impl FenceToken {
    /// Creates a token without a won swap, to replay a decision log. Replayed decisions are never executed.
    #[cfg(any(test, feature = "switchable-rules"))]
    pub(crate) fn from_log(epoch: Epoch, timeline: Timeline, version: Version) -> Self {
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

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum StopMode {
    /// Sends SIGKILL to every process. Only this mode is safe for fencing (§5).
    Immediate,
    /// Shuts down cleanly, which sends all WAL to the standbys. Falls back to `Immediate` after a timeout.
    Fast,
}

/// An action, grouped by the part of the driver that executes it. The driver runs the actions of a decision
/// in order and reports the result in the next view.
///
/// Every action serializes as one object whose field `do` names it.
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
    /// The action's name in human-readable logs.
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

/// A change to the EndpointSlices that route clients to the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase", tag = "do")]
pub enum RouteAction {
    /// Point the write route (`pgwrite`) at this pod, unless the route has a newer epoch. Then update the
    /// read route (`pgread`), the labels and the status, in this order (§4 step 8, K4).
    Publish { epoch: Epoch },
    /// Empty the slices if they still point at this pod (K3).
    Retract,
}

/// An action on the local PostgreSQL or its data directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase", tag = "do")]
pub enum ServerAction {
    /// Durably mark the promise as `Unrecorded` (the record does not know this data directory yet), then run
    /// initdb on the empty volume.
    Initialise,
    /// Remove a data directory that initdb created but that never entered the record. The driver checks again
    /// that the promise says `Unrecorded`.
    WipeUnrecorded,
    /// Copy the leader's data onto an empty volume.
    Clone { from: Upstream },
    /// Rewind a stopped, diverged data directory to the leader's timeline.
    Rewind {
        /// The leader, whose control file already shows the recorded timeline (I12).
        from: Upstream,
    },
    /// Replace a directory that can neither stream nor be rewound with a clone of the leader. If an
    /// electorate names this member, the old copy stays until the new one is complete (S6).
    Reclone {
        from: Upstream,
        /// The directory may hold WAL that the leader lacks. That WAL is kept beside the new copy.
        diverged: bool,
    },
    /// Start with `standby.signal` and without an upstream.
    StartStandby,
    /// Start as a primary with a closed gate.
    StartPrimary {
        fence: FenceToken,
        /// The value of `synchronous_standby_names`. Must be in effect before the first commit.
        names: Names,
    },
    /// Durably store the leader's epoch, then stream from the leader.
    Follow { upstream: Upstream },
    /// Stop PostgreSQL.
    Stop { mode: StopMode },
    /// Stop the stream, flush the seal to the promise file, and find the end of the log (§4 step 3). On a
    /// stopped primary, only flush the seal.
    Seal {
        /// Acknowledge nothing of an epoch below this one.
        below: Epoch,
    },
    /// Store the record that the swap wrote, close the gate, set `synchronous_standby_names`, write history
    /// files that make PostgreSQL choose `timeline`, promote, and checkpoint (§4 steps 6 and 7).
    Promote {
        fence: FenceToken,
        /// The timeline that Postgres must choose.
        timeline: Timeline,
        /// The value of `synchronous_standby_names`. Must be in effect before the first commit.
        names: Names,
    },
    /// Set `synchronous_standby_names` and make sure that the value is in effect.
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
    /// The action's name in logs, Events and `/status`.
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
