//! The faults of a member's volume, and what its peers hear of them (§12).

mod probes;

use serde::{Deserialize, Serialize};

pub use probes::{PROBE_INTERVAL, ProbeHistory, ProbeOutcome};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fault {
    Stalled,
    IoError,
    WalDamaged,
    PagesDamaged,
}

impl Fault {
    pub const ALL: [Self; 4] = [Self::Stalled, Self::IoError, Self::WalDamaged, Self::PagesDamaged];

    /// Whether a member with this fault can neither lead nor be counted on for commits.
    pub fn disables(self) -> bool {
        self != Self::PagesDamaged
    }
}

/// What the driver knows of the volume, apart from the damage that the promise keeps.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct VolumeView {
    /// `Stalled` or `IoError`.
    pub fault: Option<Fault>,
    /// No probe has succeeded for some seconds.
    pub is_late: bool,
    /// No recent probe has failed or was slow.
    pub is_steady: bool,
    /// Replay seems to stand at a damaged record. The next search for the end of the log settles that.
    pub suspects_wal: bool,
    /// An earlier agent has proven this member's log, and PostgreSQL has kept running since.
    pub was_proven: bool,
    /// A second copy of the data fits. Only measured while pages are damaged.
    pub has_room: bool,
}

/// A checksum failure that PostgreSQL has counted on this copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PageDamage {
    /// In Unix seconds.
    pub last_failure: i64,
    /// The clone that was to repair it has failed, and is not repeated.
    pub clone_failed: bool,
}

/// How far a standby with damaged pages has come with its repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RepairTurn {
    Awaited,
    /// The standby is about to stop, so commits should no longer wait for it.
    Taken,
}

/// The part of an announcement that concerns the volume. The default describes an older agent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeNews {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fault: Option<Fault>,
    /// The sender is a running standby on a volume without recent trouble.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub steady: bool,
    /// The sender's log may have lost WAL that it once acknowledged.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unproven: bool,
    /// The sender's copy cannot take part in an election.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unusable: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repair: Option<RepairTurn>,
}

impl VolumeNews {
    pub fn is_disabled(&self) -> bool {
        self.fault.is_some_and(Fault::disables)
    }

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
