//! `spec.logicalReplication` and `status.logicalSlots`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Logical replication from and into the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogicalReplication {
    /// Whether members run with `wal_level = logical`. A change restarts them. Switching off takes effect when
    /// the last logical slot is dropped.
    pub enabled: bool,
}

impl LogicalReplication {
    pub(super) const fn is_disabled(&self) -> bool {
        !self.enabled
    }
}

/// A permanent logical replication slot, as the leader sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LogicalSlotStatus {
    /// Name of the slot.
    #[schemars(length(max = 63))]
    pub name: String,
    /// The database whose changes the slot delivers. Absent if the slot is gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub database: Option<String>,
    /// Whether a consumer uses the slot. Up to 10 seconds old.
    #[serde(default)]
    pub active: bool,
    /// Bytes of WAL that the slot keeps. Up to a minute old.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retained_bytes: Option<i64>,
    /// Whether the slot keeps at least half of `max_slot_wal_keep_size`, beyond which it is lost.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub near_limit: bool,
    /// The standbys that could serve the slot after a failover.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(max = 63)))]
    pub ready_members: Vec<String>,
    /// Whether the leader's PostgreSQL is too old to keep the slot through a change of leader.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ends_with_leader: bool,
    /// Set if the slot is lost: `Invalidated`, `Blocked` or `Unblocked`. Newer agents may add values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>", length(max = 64))]
    pub lost: Option<SlotLoss>,
}

impl LogicalSlotStatus {
    /// The length of `database` that the schema allows.
    pub const MAX_DATABASE_CHARS: usize = 63;
}

/// What has become of a lost slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SlotLoss {
    /// The slot exists, but PostgreSQL has given it up.
    Invalidated,
    /// The slot is gone. A physical slot has its name, so that the consumer fails.
    Blocked,
    /// The slot is gone, and there was no free slot to take its name.
    Unblocked,
    /// A code of a newer agent.
    #[serde(other)]
    Unknown,
}

impl LogicalSlotStatus {
    /// How many slots the status lists.
    pub const MOST: usize = 128;

    /// Whether the standby `pod` should have a ready copy of this slot, and has none.
    pub fn is_missing_on(&self, pod: &str) -> bool {
        self.lost.is_none() && !self.ends_with_leader && !self.ready_members.iter().any(|it| it == pod)
    }

    /// Says why the slot is lost and what to do. `None` if it is not lost.
    pub fn describe_loss(&self) -> Option<String> {
        let name = &self.name;
        let cause = match self.lost? {
            SlotLoss::Invalidated => "PostgreSQL has invalidated it, for example for max_slot_wal_keep_size",
            SlotLoss::Blocked => "it did not survive a change of leader or a restore",
            SlotLoss::Unknown => "the leader cannot serve it",
            SlotLoss::Unblocked => {
                return Some(format!(
                    "the logical slot {name} is lost, and max_replication_slots left no room to block its name, so its consumer may create it anew and skip rows; raise that parameter, and let the consumer copy its tables again"
                ));
            }
        };
        Some(format!(
            "the logical slot {name} is lost, because {cause}; stop its consumer, run SELECT pg_drop_replication_slot('{name}'), and let the consumer copy its tables again; under another slot name it would skip rows"
        ))
    }
}
