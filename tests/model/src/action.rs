//! The model checker's compact form of the actions that `ha::decide` returns.

use std::sync::Arc;

use ha::{Action, Purpose, RouteAction, ServerAction};

use crate::record::{ModelRecord, Quorum, small};
use crate::state::ModelUpstream;
use crate::upgrade::{Checkpoint, UpgradeAction};

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ModelAction {
    /// Promise never to acknowledge WAL from an epoch older than the given epoch.
    Seal(u8),
    /// Write this record by compare-and-swap.
    Swap(Arc<ModelRecord>, SwapKind),
    Promote {
        epoch: u8,
        timeline: u8,
        names: Quorum,
    },
    StartPrimary {
        epoch: u8,
        names: Quorum,
    },
    StartStandby,
    Follow(ModelUpstream),
    /// Stop PostgreSQL. If `fast` is set, the shutdown is clean.
    Stop {
        fast: bool,
    },
    Rewind(ModelUpstream),
    Reclone(ModelUpstream),
    SetNames(Quorum),
    /// Admit clients.
    OpenGate,
    Upgrade(UpgradeAction),
}

/// The values of [`Purpose`] that the model distinguishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum SwapKind {
    Win,
    LeadOn,
    CommitEpoch,
    Widen,
    Narrow,
    BeginUpgrade,
    CommitUpgrade,
    Other,
}

impl ModelAction {
    /// Returns `None` if the action has no effect in the model.
    pub fn of(action: &Action) -> Option<Self> {
        Some(match action {
            Action::Swap(swap) => {
                let why = match swap.purpose {
                    Purpose::Win => SwapKind::Win,
                    Purpose::LeadOn => SwapKind::LeadOn,
                    Purpose::CommitEpoch => SwapKind::CommitEpoch,
                    Purpose::Widen => SwapKind::Widen,
                    Purpose::Narrow => SwapKind::Narrow,
                    Purpose::BeginUpgrade => SwapKind::BeginUpgrade,
                    Purpose::CommitUpgrade => SwapKind::CommitUpgrade,
                    Purpose::Site => unreachable!("the model has no site"),
                    Purpose::Bootstrap | Purpose::Force | Purpose::Handover | Purpose::Renew => {
                        SwapKind::Other
                    }
                };
                Self::Swap(ModelRecord::of(&swap.record)?, why)
            }
            Action::Server(action) => Self::of_server_action(action)?,
            Action::Route(RouteAction::Publish { .. } | RouteAction::Retract) => return None,
        })
    }

    fn of_server_action(action: &ServerAction) -> Option<Self> {
        Some(match action {
            ServerAction::Seal { below } => Self::Seal(small(below.0)),
            ServerAction::Promote { fence, timeline, names } => Self::Promote {
                epoch: small(fence.epoch().0),
                timeline: small(timeline.0),
                names: Quorum::of(names),
            },
            ServerAction::StartPrimary { fence, names } => {
                Self::StartPrimary { epoch: small(fence.epoch().0), names: Quorum::of(names) }
            }
            ServerAction::StartStandby => Self::StartStandby,
            ServerAction::Follow { upstream } => Self::Follow(ModelUpstream::of(upstream)?),
            ServerAction::Stop { mode } => Self::Stop { fast: *mode == ha::StopMode::Fast },
            ServerAction::Rewind { from } => Self::Rewind(ModelUpstream::of(from)?),
            ServerAction::Reclone { from, .. } | ServerAction::ReplaceDamaged { from } => {
                Self::Reclone(ModelUpstream::of(from)?)
            }
            ServerAction::SetNames { names } => Self::SetNames(Quorum::of(names)),
            ServerAction::OpenGate => Self::OpenGate,
            ServerAction::StopForUpgrade { system_identifier } => {
                Self::Upgrade(UpgradeAction::Stop { system: small(*system_identifier) })
            }
            ServerAction::Convert { .. } => Self::Upgrade(UpgradeAction::Convert),
            ServerAction::Prove { system_identifier, checkpoint } => {
                Self::Upgrade(UpgradeAction::Prove(Checkpoint::of(*system_identifier, *checkpoint)))
            }
            ServerAction::Link { from, .. } => {
                Self::Upgrade(UpgradeAction::Link { from: ModelUpstream::of(from)?.member })
            }
            ServerAction::Revert => Self::Upgrade(UpgradeAction::Revert),
            ServerAction::DiscardConversion => Self::Upgrade(UpgradeAction::Discard),
            ServerAction::Adopt { .. } => Self::Upgrade(UpgradeAction::Adopt),
            ServerAction::Site { .. } => unreachable!("the model has no site"),
            // Members start with a full copy of the data, and the model has no replication slots or roles.
            ServerAction::Initialise
            | ServerAction::WipeUnrecorded
            | ServerAction::Clone { .. }
            | ServerAction::FetchWal { .. }
            | ServerAction::Prepare { .. }
            | ServerAction::HaltDecoding { .. }
            | ServerAction::Provision
            | ServerAction::Receive { .. }
            | ServerAction::TrimSpool { .. } => return None,
        })
    }
}
