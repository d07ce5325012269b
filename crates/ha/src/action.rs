//! The actions that `decide` returns. They change the record, client routing, or the local PostgreSQL.
//!
//! Each of these three groups has its own type. The agent's driver matches each type exhaustively, so a new
//! action does not compile until the driver handles it. Just before the driver executes an action, it checks
//! the preconditions again. If they no longer hold, it drops the action.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::record::Record;
use crate::types::{Epoch, MemberId, Position, Timeline, Version};
use crate::view::{Names, Upstream};

/// The reason for a compare-and-swap on the record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Purpose {
    /// Records the first leader of an uninitialised cluster.
    Bootstrap,
    /// Records the winner of an election.
    Win,
    /// A promotion that a human forced. It may lose acknowledged commits.
    Force,
    /// The recorded leader raises the epoch and remains the leader (I13).
    LeadOn,
    /// Marks the epoch as committed: sets [`Record::fence_xid`] and removes older electorates (§4 step 9).
    CommitEpoch,
    /// Adds an electorate: {old} → {old, new} (§6).
    Widen,
    /// Removes the older electorates: {old, new} → {new} (§6).
    Narrow,
    /// Announces or cancels a switchover, or records that the leader has stopped cleanly.
    Handover,
    /// Renews, adds or removes the leader's time-limited lease, which only asynchronous mode uses.
    Renew,
    /// Begins an attempt at a major upgrade: sets [`Record::upgrade`] (§11).
    BeginUpgrade,
    /// Replaces the old system by the new one, for good: sets [`Record::upgraded`] (§11).
    CommitUpgrade,
    /// Changes [`Record::site`] (§13).
    Site,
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
    /// Turns this swap into a fence token. Call it only when the swap is known to have succeeded: the API
    /// server has accepted the write, or a fresh read has returned exactly `self.record`.
    #[must_use]
    pub fn won(self, version: Version) -> FenceToken {
        FenceToken { epoch: self.record.epoch, timeline: self.record.timeline, version }
    }
}

/// Proof that a compare-and-swap succeeded. `Promote` and `StartPrimary` each consume a token. Outside tests
/// and simulators, [`Swap::won`] is the only way to get a token.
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
/// in order. Their effects appear in the `View` that the next call of `decide` gets.
///
/// Every action serializes as one object, with the action's name in the field `do`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Action {
    /// Change the record on the Lease; at most one in a decision.
    Swap(Swap),
    /// Change where clients are routed; at most one in a decision.
    Route(RouteAction),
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
    /// Point the Service `pgwrite` at this pod, unless a leader of a newer epoch has written that route.
    /// Then update the Service `pgread`, the pod labels and the status, in this order (§4 step 8, K4).
    Publish { epoch: Epoch },
    /// Empty the EndpointSlices of `pgwrite` if they still point at this pod (K3).
    Retract,
}

/// An action on the local PostgreSQL or its data directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase", tag = "do")]
pub enum ServerAction {
    /// Run initdb on the empty volume. Before that, durably mark the promise as `Unrecorded`, which means
    /// that the record does not know this data directory yet.
    Initialise,
    /// Remove a data directory that initdb created but that the record never named. The driver first checks
    /// again that the promise is still marked `Unrecorded`.
    WipeUnrecorded,
    /// Copy the leader's data onto an empty volume.
    Clone {
        from: Upstream,
    },
    /// Rewind a stopped, diverged data directory to the leader's timeline.
    Rewind {
        /// The leader. Its control file already shows the timeline that the record names (I12).
        from: Upstream,
    },
    /// Replace a directory that can neither stream nor be rewound with a clone of the leader. If an
    /// electorate names this member, the old copy stays until the new one is complete (S6).
    Reclone {
        from: Upstream,
        /// True if the old directory may hold WAL that the leader lacks. Such WAL is saved beside the clone.
        diverged: bool,
    },
    /// Replace a directory with damaged pages by a clone of the leader. The old copy stays until the new one is
    /// complete. A failure is noted in the promise.
    ReplaceDamaged {
        from: Upstream,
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
    Follow {
        upstream: Upstream,
    },
    /// Durably store the leader's epoch, then add files of its history from the WAL archive to this standby, which
    /// has no upstream. Each file is flushed and placed only while no seal forbids following that leader, and makes
    /// the end of the log unknown.
    FetchWal {
        from: Upstream,
    },
    Stop {
        mode: StopMode,
    },
    /// Stop streaming, flush the seal to the promise file, and find the end of the local WAL (§4 step 3). On
    /// a stopped primary, only flush the seal.
    Seal {
        /// Acknowledge nothing of an epoch below this one.
        below: Epoch,
    },
    /// Promote this standby. The steps are (§4 steps 6 and 7):
    /// - store the new record on disk, close the gate, and set `synchronous_standby_names`;
    /// - wait until replay has reached the elected position, which also ends a fault of the WAL behind it;
    /// - write timeline history files that make PostgreSQL choose `timeline`;
    /// - promote, then run a checkpoint.
    Promote {
        fence: FenceToken,
        timeline: Timeline,
        /// The value of `synchronous_standby_names`. Must be in effect before the first commit.
        names: Names,
    },
    /// Set `synchronous_standby_names` and make sure that the value is in effect.
    SetNames {
        names: Names,
    },
    /// Halt or resume logical decoding. A halt adds a slot that does not exist to `synchronized_standby_slots`.
    HaltDecoding {
        halt: bool,
    },
    /// Create slots and replication roles for these members.
    Prepare {
        members: BTreeSet<MemberId>,
    },
    /// Create the roles, their passwords and the first database.
    Provision,
    /// Admit clients.
    OpenGate,
    /// A shadow's `Follow`: durably store the leader's epoch, end any running receiver, and start one that
    /// writes the leader's WAL into the spool.
    Receive {
        from: Upstream,
    },
    /// End the receiver, and delete the spooled WAL that the leader lacks, so that the spool ends at or before
    /// `to`. Released WAL is never affected.
    TrimSpool {
        to: Position,
    },
    /// Hold the session proxies, stop cleanly, and note the shutdown checkpoint. Here and below,
    /// `system_identifier` is that of the new system (§11).
    StopForUpgrade {
        system_identifier: u64,
    },
    /// Run `pg_upgrade` on the stopped leader's directory, and pack the catalog archive.
    Convert {
        system_identifier: u64,
        checkpoint: Position,
    },
    /// Replay the leader's shutdown checkpoint, write it out, and note what the control file then shows.
    Prove {
        system_identifier: u64,
        checkpoint: Position,
    },
    /// Build a converted copy from the leader's catalog archive and this standby's own files.
    Link {
        system_identifier: u64,
        from: Upstream,
    },
    /// End `pg_upgrade`, and make the data directory startable again. The converted copy stays, because the
    /// commit may still be on its way.
    Revert,
    /// Remove a converted copy whose attempt has ended. PostgreSQL may be running.
    DiscardConversion,
    /// Make the converted copy the data directory, and note that in the promise.
    Adopt {
        system_identifier: u64,
    },
    Site {
        step: crate::site::SiteStep,
    },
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
    FetchWal,
    Stop,
    Seal,
    Promote,
    SetNames,
    HaltDecoding,
    Prepare,
    Provision,
    OpenGate,
    Receive,
    TrimSpool,
    StopForUpgrade,
    Convert,
    Prove,
    Link,
    Revert,
    DiscardConversion,
    Adopt,
    NoteTenure,
    RestoreCopy,
    ArchiveRest,
}

impl ServerAction {
    pub fn kind(&self) -> ServerActionKind {
        match self {
            Self::Initialise => ServerActionKind::Initialise,
            Self::WipeUnrecorded => ServerActionKind::WipeUnrecorded,
            Self::Clone { .. } => ServerActionKind::Clone,
            Self::Rewind { .. } => ServerActionKind::Rewind,
            Self::Reclone { .. } | Self::ReplaceDamaged { .. } => ServerActionKind::Reclone,
            Self::StartStandby => ServerActionKind::StartStandby,
            Self::StartPrimary { .. } => ServerActionKind::StartPrimary,
            Self::Follow { .. } => ServerActionKind::Follow,
            Self::FetchWal { .. } => ServerActionKind::FetchWal,
            Self::Stop { .. } => ServerActionKind::Stop,
            Self::Seal { .. } => ServerActionKind::Seal,
            Self::Promote { .. } => ServerActionKind::Promote,
            Self::SetNames { .. } => ServerActionKind::SetNames,
            Self::HaltDecoding { .. } => ServerActionKind::HaltDecoding,
            Self::Prepare { .. } => ServerActionKind::Prepare,
            Self::Provision => ServerActionKind::Provision,
            Self::OpenGate => ServerActionKind::OpenGate,
            Self::Receive { .. } => ServerActionKind::Receive,
            Self::TrimSpool { .. } => ServerActionKind::TrimSpool,
            Self::StopForUpgrade { .. } => ServerActionKind::StopForUpgrade,
            Self::Convert { .. } => ServerActionKind::Convert,
            Self::Prove { .. } => ServerActionKind::Prove,
            Self::Link { .. } => ServerActionKind::Link,
            Self::Revert => ServerActionKind::Revert,
            Self::DiscardConversion => ServerActionKind::DiscardConversion,
            Self::Adopt { .. } => ServerActionKind::Adopt,
            Self::Site { step } => step.kind(),
        }
    }
}

impl ServerActionKind {
    /// What the action does, for users. It fits into "… fails" and "busy with …".
    pub fn activity(self) -> &'static str {
        match self {
            Self::Initialise => "creating the data directory",
            Self::WipeUnrecorded => "removing an unused data directory",
            Self::Clone => "cloning the leader",
            Self::Rewind => "running pg_rewind",
            Self::Reclone => "cloning the leader anew",
            Self::StartStandby => "starting as a standby",
            Self::StartPrimary => "starting as primary",
            Self::Follow => "connecting to the leader",
            Self::FetchWal => "catching up from the WAL archive",
            Self::Stop => "stopping PostgreSQL",
            Self::Seal => "stopping replication for an election",
            Self::Promote => "promoting the standby",
            Self::SetNames => "setting synchronous_standby_names",
            Self::HaltDecoding => "setting synchronized_standby_slots",
            Self::Prepare => "creating replication slots and roles for standbys",
            Self::Provision => "creating the cluster's roles and database",
            Self::OpenGate => "admitting clients",
            Self::Receive => "starting pg_receivewal",
            Self::TrimSpool => "removing received WAL that the new leader lacks",
            Self::StopForUpgrade => "stopping PostgreSQL for the upgrade",
            Self::Convert => "running pg_upgrade",
            Self::Prove => "replaying the last WAL before the upgrade",
            Self::Link => "converting the data for the new version",
            Self::Revert => "returning to the old version",
            Self::DiscardConversion => "removing the files of an abandoned upgrade",
            Self::Adopt => "switching to the upgraded data",
            Self::NoteTenure => "noting which site is active",
            Self::RestoreCopy => "restoring a backup of the active site",
            Self::ArchiveRest => "archiving the last WAL of this site",
        }
    }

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
            Self::FetchWal => "fetch-wal",
            Self::Stop => "stop",
            Self::Seal => "seal",
            Self::Promote => "promote",
            Self::SetNames => "set-names",
            Self::HaltDecoding => "halt-decoding",
            Self::Prepare => "prepare",
            Self::Provision => "provision",
            Self::OpenGate => "open-gate",
            Self::Receive => "receive",
            Self::TrimSpool => "trim-spool",
            Self::StopForUpgrade => "stop-for-upgrade",
            Self::Convert => "convert",
            Self::Prove => "prove",
            Self::Link => "link",
            Self::Revert => "revert",
            Self::DiscardConversion => "discard-conversion",
            Self::Adopt => "adopt",
            Self::NoteTenure => "note-tenure",
            Self::RestoreCopy => "restore-copy",
            Self::ArchiveRest => "archive-rest",
        }
    }
}
