//! What the protocol knows of logical replication, and the rules that drivers apply beside its actions (§10).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::record::Record;
use crate::view::{Names, Upstream};

/// The state of a member to which the rules for logical replication apply.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Logical {
    /// This version of PostgreSQL can copy slots to standbys, and let decoding wait for them.
    pub can_fail_over: bool,
    /// Whether a primary's decoding is halted. `None` during a change, and after a restart of the agent.
    ///
    /// The gate opens only while decoding is halted. So a driver saves time if it starts and promotes every
    /// server with the halt in its configuration.
    pub is_halted: Option<bool>,
    /// A primary's permanent logical slots that are not invalidated. `None` if they are unknown.
    pub valid_slots: Option<BTreeSet<String>>,
    /// A standby's slots that are synced, permanent and not invalidated.
    pub ready_slots: BTreeSet<String>,
}

/// Whether a change of the standby names must end every process that holds a logical slot. Such a process may
/// go on waiting for the old list. That is safe only if the old list contains a quorum of the new one.
pub fn must_end_consumers(from: &Names, to: &Names) -> bool {
    let Names::Quorum { members, acks } = to else { return false };
    match from {
        Names::Placeholder => false,
        Names::Unknown | Names::Alone => true,
        Names::Quorum { members: old, .. } => old.intersection(members).count() < *acks as usize,
    }
}

/// Whether a standby that streams from `upstream` drops its blockers and the slots that are not synced. Until
/// the leader has committed its epoch, this member may lead again and serve them.
pub fn drops_own_slots(record: &Record, upstream: &Upstream) -> bool {
    record.names(&upstream.member) && record.fence_xid.is_some()
}
