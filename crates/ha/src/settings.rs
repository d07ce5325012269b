//! The user's settings, as far as the protocol needs them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::types::{Epoch, MemberName};

/// When a commit is acknowledged to the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DurabilityMode {
    /// After a quorum of standbys has flushed it.
    Quorum,
    /// Without waiting for standbys. A failover may lose up to `max_lag_bytes`, and reports the loss.
    Async,
}

/// What the leader does when too few standbys are there to acknowledge.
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
/// The request names the epoch that the human saw, so that it is used at most once. The request expires when
/// the epoch is raised: by any promotion, or by a serving leader that reads the request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Forced {
    pub member: MemberName,
    /// The epoch of the record that the human saw. The request is void in any other epoch.
    pub epoch: Epoch,
}

/// The cluster's settings. The operator writes them, and each member keeps them beside its data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Settings {
    pub mode: DurabilityMode,
    /// How many standbys must flush a commit, at least 1.
    pub acks: u32,
    pub when_short: WhenShort,
    /// Asynchronous mode: a standby that lags by more than this many bytes is not a candidate for promotion.
    pub max_lag_bytes: u64,
    /// How long the leader may be silent before a standby suspects it.
    pub detection: Duration,
    /// A leader stops itself after this long without being able to read the record or to get confirmations
    /// from its peers.
    pub fence: Duration,
    /// How long a standby may fail to keep up before it is removed from the electorate.
    pub shrink_after: Duration,
    /// Asynchronous mode: the length of the leader's lease, which replaces the quorum. At least 15 s.
    pub lease: Duration,
    /// Preferences among equal candidates. Higher is better, and the default is 0.
    pub priorities: BTreeMap<MemberName, i32>,
    pub electable: BTreeSet<MemberName>,
    /// Members that are about to be removed or restarted. They switch over when they lead, and are not added
    /// to an electorate.
    pub leaving: BTreeSet<MemberName>,
    /// The operator is paused, so `leaving` is ignored. Elections, fencing and requests of humans still work.
    #[serde(default)]
    pub paused: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forced: Option<Forced>,
}

impl Settings {
    /// The documented defaults for these electable members.
    pub fn new(electable: impl IntoIterator<Item = MemberName>) -> Self {
        Self {
            mode: DurabilityMode::Quorum,
            acks: 1,
            when_short: WhenShort::Continue,
            max_lag_bytes: 16 << 20,
            detection: Duration::from_secs(2),
            fence: Duration::from_secs(3),
            shrink_after: Duration::from_secs(5),
            lease: Duration::from_secs(15),
            priorities: BTreeMap::new(),
            electable: electable.into_iter().collect(),
            leaving: BTreeSet::new(),
            paused: false,
            forced: None,
        }
    }

    /// Whether the operator wants to remove or restart this member, and is not paused.
    pub fn is_leaving(&self, member: &MemberName) -> bool {
        !self.paused && self.leaving.contains(member)
    }

    pub fn priority(&self, member: &MemberName) -> i32 {
        self.priorities.get(member).copied().unwrap_or(0)
    }
}
