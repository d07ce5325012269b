//! What the record, the view and the announcements say about an upgrade to a new major version (§11).
//!
//! An upgrade replaces one *system*, as PostgreSQL's system identifier names it, by another. Every *attempt*
//! has a new identifier, so the identifier also tells attempts apart.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::types::{Boot, Epoch, Lsn, MemberName, Position};

/// An attempt that has begun. It ends with the term, by its commit or by any other new term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Upgrade {
    pub major: u16,
    /// The identifier of the new system.
    pub system_identifier: u64,
    /// After this time the leader gives up. It is recorded because a standby's settings may be older.
    pub max_pause_millis: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<StoppedRun>,
}

impl Upgrade {
    pub fn max_pause(&self) -> Duration {
        Duration::from_millis(self.max_pause_millis)
    }
}

/// The last upgrade that was committed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Upgraded {
    pub major: u16,
    /// The epoch that the commit began. No primary runs in it.
    pub epoch: Epoch,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<StoppedRun>,
    /// The identifiers of all earlier systems, oldest first.
    pub former: Vec<u64>,
}

/// The primary that an upgrade stops, as the tickets of session proxies name it. No decision depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoppedRun {
    pub boot: Boot,
    /// `pg_postmaster_start_time()`, in microseconds since 1970.
    pub started: i64,
}

/// An attempt that has passed the leader's check, and that the operator consents to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeOffer {
    /// Stands for what the user has asked for. An attempt is repeated only with another digest.
    pub digest: String,
    /// Its identifier has never been in a record.
    pub upgrade: Upgrade,
}

/// A complete and durable directory of the new system, which shares its tables' files with the data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ConvertedCopy {
    pub major: u16,
    pub system_identifier: u64,
}

/// How far an agent has come with an attempt. A restarted agent has forgotten it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UpgradeProgress {
    /// The identifier of the new system.
    pub system_identifier: u64,
    pub step: AttemptStep,
}

impl UpgradeProgress {
    pub(crate) fn step_in(self, attempt: &Upgrade) -> Option<AttemptStep> {
        (self.system_identifier == attempt.system_identifier).then_some(self.step)
    }
}

/// The last step that an agent has finished. `checkpoint` is where a checkpoint of the old system begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "is")]
pub enum AttemptStep {
    /// The member has written a checkpoint to keep the pause short. No decision depends on it.
    Checkpointed,
    /// The leader has stopped cleanly, with this shutdown checkpoint.
    Stopped {
        checkpoint: Position,
    },
    /// The leader has converted its copy and offers the catalog archive. The new system's log ends at `end`.
    Packed {
        checkpoint: Position,
        end: Lsn,
    },
    /// The standby's control file shows this checkpoint, so its files have every change up to there.
    Proven {
        checkpoint: Position,
    },
    Failed,
}

/// The part of the [`View`](crate::View) that is about upgrades.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UpgradeView {
    /// The major version of this container's programs, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub major: Option<u16>,
    /// The major version in the container `next`, if that answers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_major: Option<u16>,
    /// The major version that the user wants to upgrade to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wanted: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offer: Option<UpgradeOffer>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<UpgradeProgress>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub converted: Option<ConvertedCopy>,
    /// `pg_upgrade` may be running on the data directory, or may have disabled it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_revert: bool,
}

impl UpgradeView {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The system of the converted copy.
    pub(crate) fn converted_to(&self) -> Option<u64> {
        self.converted.map(|copy| copy.system_identifier)
    }

    pub(crate) fn news(&self) -> UpgradeNews {
        UpgradeNews { next_major: self.next_major, progress: self.progress, converted: self.converted_to() }
    }
}

/// What a member announces of its [`UpgradeView`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UpgradeNews {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_major: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<UpgradeProgress>,
    /// The system of the sender's converted copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub converted: Option<u64>,
}

impl UpgradeNews {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn step_in(&self, attempt: &Upgrade) -> Option<AttemptStep> {
        self.progress?.step_in(attempt)
    }

    pub(crate) fn is_converted_in(&self, attempt: &Upgrade) -> bool {
        self.converted == Some(attempt.system_identifier)
    }
}

/// Why the leader ends an attempt without a commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "camelCase", tag = "is")]
pub enum GiveUp {
    /// `unconverted` is empty unless the leader was waiting for other members.
    #[error("spec.update.major.maxPause was over{}", before_conversion_of(.unconverted))]
    TooSlow { unconverted: Vec<MemberName> },
    #[error("the leader could not stop cleanly or convert its data; see its log")]
    StepFailed,
    #[error("{member} could not convert its data; see its log")]
    MemberFailed { member: MemberName },
    #[error("the leader's agent was restarted")]
    Restarted,
    #[error("the leader's pod was terminated")]
    Terminating,
    #[error("the spec no longer asks for it")]
    Cancelled,
}

fn before_conversion_of(members: &[MemberName]) -> String {
    if members.is_empty() {
        return String::new();
    }
    let names: Vec<_> = members.iter().map(|name| name.0.as_str()).collect();
    format!(" before the data of {} was converted", names.join(", "))
}
