//! The subset of the user's settings that the protocol needs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::types::{Epoch, MemberName};

/// When a commit is acknowledged to the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DurabilityMode {
    /// After a quorum of standbys has flushed the commit.
    Quorum,
    /// Without waiting for standbys. A failover may lose commits (see `max_lag_bytes`). The loss is reported.
    Async,
}

/// Selects what the leader does when too few standbys are available to acknowledge commits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum WhenShort {
    /// After `shrink_after`, the leader continues with the remaining standbys, or alone.
    Continue,
    /// Writes wait until enough standbys are back.
    Block,
}

/// A forced promotion that a human asked for, although acknowledged commits may be lost.
///
/// The request names the epoch that the human saw, and expires when that epoch ends. Every promotion ends the
/// epoch, so the request is used at most once. A leader that still serves clients voids the request by
/// raising the epoch. Without this, the request could be granted much later and lose newer commits too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Forced {
    pub member: MemberName,
    /// The epoch of the record that the human saw. The request is void in any other epoch.
    pub epoch: Epoch,
}

/// A switchover that a user asked for. Every change of leader ends the epoch, so it happens at most once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RequestedSwitchover {
    /// The request is void in any other epoch.
    pub epoch: Epoch,
    /// The only member that may take over. If `None`, the leader chooses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<MemberName>,
}

impl RequestedSwitchover {
    /// Whether the request is fulfilled if `member` takes over.
    pub fn allows(&self, member: &MemberName) -> bool {
        self.to.as_ref().is_none_or(|to| to == member)
    }
}

/// The cluster's settings. The operator writes them, and each member stores them on its volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[allow(clippy::struct_excessive_bools, reason = "each is a setting of its own")]
pub struct Settings {
    pub mode: DurabilityMode,
    /// How many standbys must flush a commit, at least 1.
    pub acks: u32,
    pub when_short: WhenShort,
    /// Whether a commit waits for so many standbys that one of them is outside the leader's zone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub across_zones: bool,
    /// The members' zones, as far as they are known.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub zones: BTreeMap<MemberName, String>,
    /// Asynchronous mode: a standby that lags by more than this many bytes is not a candidate for promotion.
    pub max_lag_bytes: u64,
    /// How long the leader may be silent before a standby suspects that the leader has failed.
    pub detection: Duration,
    /// Quorum mode: a leader stops PostgreSQL after this long without proof that it still leads. The proof is
    /// either a read of the record or confirmations from enough standbys.
    pub fence: Duration,
    /// How long a standby may fail to keep up before it is removed from the electorate.
    pub shrink_after: Duration,
    /// Asynchronous mode: the duration of the leader's lease, at least 15 s. This mode has no quorum, so the
    /// lease is what prevents two primaries.
    pub lease: Duration,
    /// Breaks ties between equally good candidates for promotion. Higher wins, and the default is 0.
    pub priorities: BTreeMap<MemberName, i32>,
    pub electable: BTreeSet<MemberName>,
    /// The user wants more members that can lead than the only one in `electable`, but they cannot start yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_spares: bool,
    /// Members that are about to be removed or restarted. They are not added to an electorate. If the leader
    /// is among them, it starts a switchover.
    pub leaving: BTreeSet<MemberName>,
    /// `spec.paused`. While it is set, `leaving` and `switchover` are ignored. Elections, fencing and
    /// `forced` still work.
    #[serde(default)]
    pub paused: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forced: Option<Forced>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub switchover: Option<RequestedSwitchover>,
    /// Whether the rules for logs that became shorter hold (§12). The agent always sets this. Tests switch it off
    /// to expose the rules that those would hide.
    #[serde(default)]
    pub compares_logs: bool,
}

impl Settings {
    /// The documented defaults for these electable members.
    pub fn new(electable: impl IntoIterator<Item = MemberName>) -> Self {
        Self {
            mode: DurabilityMode::Quorum,
            acks: 1,
            when_short: WhenShort::Block,
            across_zones: false,
            zones: BTreeMap::new(),
            max_lag_bytes: 16 << 20,
            detection: Duration::from_secs(2),
            fence: Duration::from_secs(3),
            shrink_after: Duration::from_secs(5),
            lease: Duration::from_secs(15),
            priorities: BTreeMap::new(),
            electable: electable.into_iter().collect(),
            awaits_spares: false,
            leaving: BTreeSet::new(),
            paused: false,
            forced: None,
            switchover: None,
            compares_logs: true,
        }
    }

    /// Whether the operator wants to remove or restart this member. Always false while `paused` is set.
    pub fn is_leaving(&self, member: &MemberName) -> bool {
        !self.paused && self.leaving.contains(member)
    }

    /// The switchover that a user wants in this epoch. Always `None` while `paused` is set.
    pub fn switchover_in(&self, epoch: Epoch) -> Option<&RequestedSwitchover> {
        self.switchover.as_ref().filter(|request| !self.paused && request.epoch == epoch)
    }

    pub fn priority(&self, member: &MemberName) -> i32 {
        self.priorities.get(member).copied().unwrap_or(0)
    }
}
