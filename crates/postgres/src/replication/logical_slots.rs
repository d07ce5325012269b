//! Lists users' logical replication slots, and the blockers that stand in for lost ones.

pub mod consumers;
pub mod drain;
pub mod files;
pub mod lost;
pub mod sync;

use std::collections::BTreeSet;

use crate::files::binaries::Binaries;
use crate::server::raw_text::RawText;
use crate::server::session::{Session, SqlError, column};
use lost::StoredNames;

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

impl SlotInventory {
    /// The slots that can still deliver changes.
    pub fn valid(&self) -> impl Iterator<Item = &LogicalSlot> {
        self.slots.iter().filter(|slot| !slot.is_invalidated)
    }

    /// The slots that a standby could serve after its promotion.
    pub fn ready(&self) -> impl Iterator<Item = &LogicalSlot> {
        self.valid().filter(|slot| slot.is_synced)
    }

    fn has_slot(&self, name: &str) -> bool {
        self.slots.iter().any(|slot| slot.name == name)
    }
}

/// The slots, and what else the agent needs to maintain them.
#[derive(Debug, Clone, Default)]
pub struct SlotSurvey {
    pub inventory: SlotInventory,
    pub is_standby: bool,
    /// Whether the server was started with `wal_level = logical`.
    pub is_level_logical: bool,
    pub stored: StoredNames,
    /// The logical slots and blockers that were made on this server, whether or not their names are stored.
    pub unsynced: BTreeSet<String>,
}

const WHAT: &str = "list the logical slots";

const SERVER: &str = "\
SELECT pg_is_in_recovery(), current_setting('wal_level') = 'logical',
       pg_size_bytes(current_setting('max_slot_wal_keep_size'))";

/// `to_jsonb` reaches the columns that older versions lack. A logical slot has no confirmed position while it is
/// being created. `pg_conflict_detection` is PostgreSQL's own.
const SLOTS: &str = "\
SELECT slot_name::text, database::text, active_pid,
       (CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END
        - restart_lsn)::bigint,
       (j->>'failover')::bool IS TRUE, (j->>'synced')::bool IS TRUE,
       (wal_status = 'lost' OR (j->>'conflicting')::bool OR j->>'invalidation_reason' IS NOT NULL) IS TRUE,
       slot_type = 'logical', slot_name ~ '^pg_.*_sync_'
  FROM pg_replication_slots AS s, to_jsonb(s) AS j
 WHERE NOT temporary AND CASE slot_type WHEN 'logical' THEN confirmed_flush_lsn IS NOT NULL
                         ELSE wal_status IS NULL AND slot_name <> 'pg_conflict_detection' END
 ORDER BY slot_name";

pub async fn survey(session: &Session, binaries: &Binaries) -> Result<SlotSurvey, SqlError> {
    let (server, rows, stored) = tokio::try_join!(
        session.row(WHAT, SERVER, &[]),
        session.rows(WHAT, SLOTS, &[]),
        StoredNames::read(session)
    )?;
    let mut inventory = SlotInventory {
        keep_limit: u64::try_from(column::<i64>(WHAT, &server, 2)?).ok(),
        can_fail_over: binaries.slots_can_fail_over(),
        unblocked: stored.unblocked.clone(),
        ..SlotInventory::default()
    };
    let mut unsynced = BTreeSet::new();
    for row in &rows {
        let is_invalidated: bool = column(WHAT, row, 6)?;
        let retained = column::<Option<i64>>(WHAT, row, 3)?.filter(|_| !is_invalidated);
        let slot = LogicalSlot {
            name: column(WHAT, row, 0)?,
            database: column::<Option<RawText>>(WHAT, row, 1)?.map_or_default(|it| it.to_string()),
            holder: column(WHAT, row, 2)?,
            // A standby's copy may be ahead of its replay.
            retained_bytes: retained.map(|bytes| u64::try_from(bytes).unwrap_or(0)),
            is_failover: column(WHAT, row, 4)?,
            is_synced: column(WHAT, row, 5)?,
            is_invalidated,
        };
        let (is_logical, copies_table): (bool, bool) = (column(WHAT, row, 7)?, column(WHAT, row, 8)?);
        inventory.unblocked.remove(&slot.name);
        if !slot.is_synced {
            unsynced.insert(slot.name.clone());
        }
        if is_logical && !copies_table {
            inventory.slots.push(slot);
        } else if !is_logical && stored.lost.contains(&slot.name) {
            inventory.blockers.insert(slot.name);
        }
    }
    let (is_standby, is_level_logical) = (column(WHAT, &server, 0)?, column(WHAT, &server, 1)?);
    Ok(SlotSurvey { inventory, is_standby, is_level_logical, stored, unsynced })
}
