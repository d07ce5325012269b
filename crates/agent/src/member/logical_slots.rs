//! Says whether the rules for users' logical slots apply. `acts/replication/logical_slots.rs` explains them.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::member::Member;
use crate::server::server_facts::LogicalMode;

#[derive(Default)]
pub(crate) struct SlotMemory {
    /// Whether the rules applied at the last look at the spec and at `pg_replslot`.
    pub(crate) applied: AtomicBool,
    /// Held from a survey until its results are stored.
    pub(crate) surveying: tokio::sync::Mutex<()>,
}

pub(crate) fn is_enabled(member: &Member) -> bool {
    member.settings().is_ok_and(|settings| settings.logical_replication)
}

pub(crate) fn rules_apply(member: &Member) -> bool {
    is_enabled(member) || member.memory.logical_slots.applied.load(Ordering::Acquire)
}

/// Whether this member copies slots as a standby, and lets decoding wait for its standbys as the leader.
pub(crate) fn can_fail_over(member: &Member) -> bool {
    !member.config.is_passive() && member.server.known_binaries().is_some_and(|it| it.slots_can_fail_over())
}

pub(crate) fn wanted_mode(member: &Member) -> LogicalMode {
    if !rules_apply(member) {
        LogicalMode::Off
    } else if member.server.facts.get().may_sync_slots {
        LogicalMode::Syncing
    } else {
        LogicalMode::On
    }
}
