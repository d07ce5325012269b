//! Manages physical replication slots. Every member that can become the leader keeps one slot for each peer.
//!
//! This module never drops a slot that is in use or that a user has created.
//!
//! The slots on a standby are unused until a failover promotes it. The agent advances them, so that they do
//! not retain WAL forever. An unused slot must not hold back VACUUM either (see `release_xmin` in
//! `replication_connection.rs`). Tested by `tests/servers/members.rs` and `tests/servers/slots.rs`.

use std::collections::BTreeSet;

use ha::{Incarnation, Lsn};
use tokio_postgres::error::SqlState;

use super::standbys::member_of;
use crate::server::session::{Session, SqlError, column, lsn_column};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Slot {
    pub member: Incarnation,
    pub active: bool,
    /// The slot keeps WAL from this position; `None` if it keeps none.
    pub restart: Option<Lsn>,
    /// `reserved`, `extended`, `unreserved` or `lost`.
    pub status: Option<String>,
    /// Whether the slot holds back VACUUM. A standby with `hot_standby_feedback` sets the slot's `xmin`,
    /// and its `catalog_xmin` if that standby has logical slots.
    pub has_xmin: bool,
}

impl Slot {
    /// Whether PostgreSQL has invalidated the slot because its WAL exceeded `max_slot_wal_keep_size`.
    pub fn is_lost(&self) -> bool {
        self.status.as_deref() == Some("lost")
    }
}

/// Lists the slots that are named after a member (`m_<incarnation>`).
pub async fn slots(session: &Session) -> Result<Vec<Slot>, SqlError> {
    const WHAT: &str = "list the slots";
    const QUERY: &str = "\
SELECT slot_name::text, active, restart_lsn::text, wal_status, coalesce(xmin, catalog_xmin) IS NOT NULL
  FROM pg_replication_slots WHERE slot_type = 'physical' ORDER BY slot_name";
    let mut found = Vec::new();
    for row in session.rows(WHAT, QUERY, &[]).await? {
        let name: String = column(WHAT, &row, 0)?;
        if let Some(member) = member_of(&name) {
            found.push(Slot {
                member,
                active: column(WHAT, &row, 1)?,
                restart: lsn_column(WHAT, &row, 2)?,
                status: column(WHAT, &row, 3)?,
                has_xmin: column(WHAT, &row, 4)?,
            });
        }
    }
    Ok(found)
}

/// Creates a slot for each of `members` whose slot is missing or invalidated. A new slot reserves WAL
/// immediately. Returns the members whose slots were created.
pub async fn ensure_slots(
    session: &Session,
    members: &BTreeSet<Incarnation>,
) -> Result<BTreeSet<Incarnation>, SqlError> {
    let existing = slots(session).await?;
    for slot in existing.iter().filter(|slot| slot.is_lost() && members.contains(&slot.member)) {
        drop_slot(session, slot.member).await?;
    }
    let present = existing.iter().filter(|slot| !slot.is_lost()).map(|slot| slot.member).collect();
    let missing: BTreeSet<Incarnation> = members.difference(&present).copied().collect();
    for member in &missing {
        let name = ha::types::application_name(*member);
        let make = "SELECT slot_name::text FROM pg_create_physical_replication_slot($1::text::name, true)";
        session.value::<String>("create a slot", make, &[&name]).await?;
    }
    Ok(missing)
}

/// The result of dropping slots or roles of removed members.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Dropped {
    pub dropped: BTreeSet<Incarnation>,
    /// Removed members whose slot or role is still in use and therefore stays.
    pub in_use: BTreeSet<Incarnation>,
}

/// Drops the inactive slots (named `m_…`) of members that are not in `members`. Does not touch logical slots,
/// users' slots, or a slot that a running clone uses.
///
/// A member that loses its slot may have to be cloned again. So `members` must include every member of every
/// electorate in the record, and all members that are about to join.
pub async fn drop_slots_except(
    session: &Session,
    members: &BTreeSet<Incarnation>,
) -> Result<Dropped, SqlError> {
    let mut outcome = Dropped::default();
    for slot in slots(session).await? {
        if members.contains(&slot.member) {
            continue;
        }
        let dropped = drop_slot(session, slot.member).await?;
        let list = if dropped { &mut outcome.dropped } else { &mut outcome.in_use };
        list.insert(slot.member);
    }
    Ok(outcome)
}

/// Drops the slots that PostgreSQL has invalidated. Returns their members.
pub async fn drop_lost_slots(session: &Session) -> Result<BTreeSet<Incarnation>, SqlError> {
    let mut dropped = BTreeSet::new();
    for slot in slots(session).await?.iter().filter(|slot| slot.is_lost()) {
        if drop_slot(session, slot.member).await? {
            dropped.insert(slot.member);
        }
    }
    Ok(dropped)
}

/// Drops the slot of a member. Returns false if the slot is in use or does not exist.
async fn drop_slot(session: &Session, member: Incarnation) -> Result<bool, SqlError> {
    const DROP: &str = "\
SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots
 WHERE slot_name = $1::text::name AND NOT active AND slot_type = 'physical'";
    match session.rows("drop a slot", DROP, &[&ha::types::application_name(member)]).await {
        Ok(rows) => Ok(!rows.is_empty()),
        // The slot became active, or was dropped, during this statement.
        Err(error)
            if error
                .code()
                .is_some_and(|c| [SqlState::OBJECT_IN_USE, SqlState::UNDEFINED_OBJECT].contains(c)) =>
        {
            Ok(false)
        }
        Err(error) => Err(error),
    }
}

/// Advances the slot that this standby keeps for `member`. `to` is a position up to which `member` has
/// flushed the leader's WAL. Never moves the slot backward, or beyond this server's redo point: if `member`
/// is rewound to this server, it replays from the redo point of their last common checkpoint (P22).
pub async fn advance_slot(session: &Session, member: Incarnation, to: Lsn) -> Result<(), SqlError> {
    const ADVANCE: &str = "\
SELECT pg_replication_slot_advance(slot_name, least($2::text::pg_lsn, redo_lsn))
  FROM pg_replication_slots, pg_control_checkpoint()
 WHERE slot_name = $1::text::name AND NOT active AND slot_type = 'physical'
   AND restart_lsn < least($2::text::pg_lsn, redo_lsn)";
    let name = ha::types::application_name(member);
    session.rows("advance a slot", ADVANCE, &[&name, &to.to_string()]).await.map(|_| ())
}

/// Advances the unused slot of `member` until it keeps at most seven eighths of `max_slot_wal_keep_size`, but
/// not beyond `flushed`. So the WAL that [`advance_slot`] keeps for a rewind does not get the slot invalidated,
/// which would also give up the WAL that `member` needs to stream.
pub async fn keep_slot_within_limit(
    session: &Session,
    member: Incarnation,
    flushed: Lsn,
) -> Result<(), SqlError> {
    const ADVANCE: &str = "\
SELECT pg_replication_slot_advance(slot_name, least($2::text::pg_lsn, wal_end - allowed))
  FROM pg_replication_slots,
       (SELECT CASE WHEN pg_is_in_recovery() THEN greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn())
                    ELSE pg_current_wal_lsn() END AS wal_end,
               nullif(pg_size_bytes(current_setting('max_slot_wal_keep_size')), -1) / 8 * 7 AS allowed) AS server
 WHERE slot_name = $1::text::name AND NOT active AND slot_type = 'physical'
   AND restart_lsn < $2::text::pg_lsn AND wal_end - restart_lsn > allowed";
    let name = ha::types::application_name(member);
    session.rows("advance a slot", ADVANCE, &[&name, &flushed.to_string()]).await.map(|_| ())
}
