//! Lists users' logical replication slots, and the blockers that stand in for lost ones.

use std::collections::BTreeSet;

/// A permanent logical slot. Those with which a subscription copies a table (`pg_*_sync_*`) are not meant.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogicalSlot {
    pub name: String,
    pub database: String,
    /// The process that uses the slot. `None` if the slot is inactive.
    pub holder: Option<i32>,
    /// How much WAL the slot keeps. `None` if it has no position, as after an invalidation.
    pub retained_bytes: Option<u64>,
    /// Standbys copy the slot, and its consumer waits for them.
    pub is_failover: bool,
    /// The slot is a copy of a primary's slot. PostgreSQL keeps this mark after a promotion.
    pub is_synced: bool,
    /// PostgreSQL has given the slot up, usually because it exceeded `max_slot_wal_keep_size`.
    pub is_invalidated: bool,
}

/// The logical slots of one server at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SlotInventory {
    /// Sorted by name.
    pub slots: Vec<LogicalSlot>,
    /// Lost slots, whose names are taken by physical slots so that their consumers fail.
    pub blockers: BTreeSet<String>,
    /// Lost slots that have no blocker, because all of `max_replication_slots` are in use.
    pub unblocked: BTreeSet<String>,
    /// `max_slot_wal_keep_size` in bytes. `None` if there is no limit.
    pub keep_limit: Option<u64>,
    /// Whether this release can keep slots through a failover: 17.7, 18.1 or later.
    pub can_fail_over: bool,
}
