//! Makes the consumer of a lost slot fail.
//!
//! Some consumers create a missing slot anew, and so skip changes without an error. A *blocker* prevents that:
//! a physical slot of the same name, which keeps no WAL. Slots are not in the WAL, so their names are stored in
//! the comment of a role, which reaches standbys and restored clusters.

use std::collections::BTreeSet;

use ha::Epoch;
use serde::{Deserialize, Serialize};
use tokio_postgres::error::SqlState;

use super::SlotSurvey;
use crate::catalog::first_system::with_first_system;
use crate::catalog::roles::role_exists;
use crate::server::quoting::{NAME_BYTES, quote_literal};
use crate::server::session::{Session, SqlError, column};

pub(crate) const SLOTS_ROLE: &str = "matriarch_slots";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct StoredNames {
    /// The first system identifier, because `pg_dumpall` copies the comment to other clusters.
    system: String,
    pub slots: BTreeSet<String>,
    /// No logical slot of such a name may serve, even if the next leader still has an old copy.
    pub lost: BTreeSet<String>,
    /// Those of `lost` whose blocker has yet to be made. Any other missing blocker was dropped by a user.
    pub(super) unblocked: BTreeSet<String>,
    /// The epoch of the last forced promotion before these names were stored.
    forced: Option<Epoch>,
}

impl StoredNames {
    /// A comment that a user has overwritten counts as empty, because it must not keep clients out.
    pub(super) async fn read(session: &Session) -> Result<Self, SqlError> {
        const WHAT: &str = "read the stored names of slots";
        const QUERY: &str = with_first_system!(
            "SELECT system_identifier::text,
                    (SELECT description FROM pg_shdescription
                      WHERE objoid = to_regrole('matriarch_slots') AND classoid = 'pg_authid'::regclass)
               FROM first_system"
        );
        let row = session.row(WHAT, QUERY, &[]).await?;
        let comment: Option<String> = column(WHAT, &row, 1)?;
        Ok(Self::parse(&comment.unwrap_or_default(), column(WHAT, &row, 0)?))
    }

    fn parse(comment: &str, system: String) -> Self {
        let is_usable = |stored: &Self| {
            let mut names = stored.slots.iter().chain(&stored.lost).chain(&stored.unblocked);
            stored.system == system && names.all(|name| is_slot_name(name))
        };
        let stored = serde_json::from_str(comment).ok().filter(is_usable);
        stored.unwrap_or_else(|| Self { system, ..Self::default() })
    }

    async fn write(&self, session: &Session) -> Result<(), SqlError> {
        const WHAT: &str = "store the names of slots";
        let json = serde_json::to_string(self).unwrap_or_default();
        let text = quote_literal(&json).map_err(|_| SqlError::Answer { what: WHAT, value: json })?;
        ensure_slots_role(session).await?;
        session.batch(WHAT, &format!("COMMENT ON ROLE {SLOTS_ROLE} IS {text}")).await
    }
}

pub(crate) async fn ensure_slots_role(session: &Session) -> Result<(), SqlError> {
    if !role_exists(session, SLOTS_ROLE).await? {
        session.batch("store the names of slots", "CREATE ROLE matriarch_slots NOLOGIN").await?;
    }
    Ok(())
}

fn is_slot_name(name: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    (1..=NAME_BYTES).contains(&name.len()) && name.bytes().all(allowed)
}

/// Makes a blocker for each lost slot. Call this on a primary before its gate opens. `forced` is the epoch of
/// the cluster's last forced promotion. Returns whether anything has changed.
pub async fn block_lost_slots(
    session: &Session,
    survey: &SlotSurvey,
    forced: Option<Epoch>,
) -> Result<bool, SqlError> {
    apply(session, survey, before_opening(survey, forced)).await
}

/// Stores which slots users have made and dropped, and makes the blockers that found no room before. Call this
/// only while the gate is open. Returns whether anything has changed.
pub async fn store_names(
    session: &Session,
    survey: &SlotSurvey,
    forced: Option<Epoch>,
) -> Result<bool, SqlError> {
    apply(session, survey, while_open(survey, forced)).await
}

fn before_opening(survey: &SlotSurvey, forced: Option<Epoch>) -> StoredNames {
    let SlotSurvey { inventory, stored, .. } = survey;
    // Consumers may have received commits that a forced promotion has lost.
    let loses_all = forced.is_some() && forced != stored.forced;
    let existing = inventory.slots.iter().map(|slot| &slot.name);
    let (slots, lost): (BTreeSet<String>, BTreeSet<String>) = existing
        .chain(&stored.slots)
        .chain(&stored.lost)
        .cloned()
        .partition(|name| inventory.has_slot(name) && !loses_all && !stored.lost.contains(name));
    let unblocked = &lost - &inventory.blockers;
    StoredNames { system: stored.system.clone(), slots, lost, unblocked, forced }
}

fn while_open(survey: &SlotSurvey, forced: Option<Epoch>) -> StoredNames {
    let SlotSurvey { inventory, stored, .. } = survey;
    let mut slots: BTreeSet<String> = inventory.slots.iter().map(|slot| slot.name.clone()).collect();
    let mut lost = &inventory.blockers | &inventory.unblocked;
    if !survey.is_level_logical {
        // This gate may have opened without blockers, so a missing slot may be lost rather than dropped.
        lost.extend(&stored.lost - &slots);
        slots.extend(stored.slots.iter().cloned());
    }
    StoredNames { system: stored.system.clone(), slots, lost, unblocked: inventory.unblocked.clone(), forced }
}

/// Stores the names first, so that a crash cannot leave a slot dropped and forgotten.
async fn apply(session: &Session, survey: &SlotSurvey, mut next: StoredNames) -> Result<bool, SqlError> {
    let is_new = next != survey.stored;
    if is_new {
        next.write(session).await?;
    }
    for name in next.unblocked.iter().filter(|name| survey.inventory.has_slot(name)) {
        session.rows("drop a lost slot", "SELECT pg_drop_replication_slot($1::text::name)", &[name]).await?;
    }
    let mut has_blocked = false;
    for name in next.unblocked.clone() {
        if make_blocker(session, &name).await? {
            has_blocked |= next.unblocked.remove(&name);
        }
    }
    if has_blocked {
        next.write(session).await?;
    }
    Ok(is_new || has_blocked)
}

/// Returns false if there is no free slot.
async fn make_blocker(session: &Session, name: &str) -> Result<bool, SqlError> {
    const MAKE: &str = "\
SELECT pg_create_physical_replication_slot($1::text::name)::text
 WHERE (SELECT count(*) FROM pg_replication_slots) < current_setting('max_replication_slots')::int";
    match session.rows("block a lost slot", MAKE, &[&name]).await {
        Ok(rows) => Ok(!rows.is_empty()),
        Err(error) if error.code() == Some(&SqlState::DUPLICATE_OBJECT) => Ok(true),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::super::LogicalSlot;
    use super::*;

    fn set(names: &str) -> BTreeSet<String> {
        names.split_whitespace().map(str::to_owned).collect()
    }

    fn survey(existing: &str, stored: &str, lost: &str) -> SlotSurvey {
        let stored = StoredNames { slots: set(stored), lost: set(lost), ..StoredNames::default() };
        let mut survey = SlotSurvey { stored, is_level_logical: true, ..SlotSurvey::default() };
        survey.inventory.slots =
            set(existing).into_iter().map(|name| LogicalSlot { name, ..LogicalSlot::default() }).collect();
        survey
    }

    #[test]
    fn missing_slots_and_old_copies_of_lost_ones_are_blocked() {
        let next = before_opening(&survey("kept old", "kept missing", "old"), None);
        assert_eq!((next.slots, next.unblocked), (set("kept"), set("missing old")));
        let complete = survey("kept", "kept", "");
        assert_eq!(before_opening(&complete, None), complete.stored, "a failover writes nothing");
    }

    #[test]
    fn a_forced_promotion_loses_every_slot_once() {
        let (mut survey, forced) = (survey("kept young", "kept", ""), Some(Epoch(4)));
        assert_eq!(before_opening(&survey, forced).unblocked, set("kept young"));
        survey.stored.forced = forced;
        assert_eq!(before_opening(&survey, forced).lost, set(""));
    }

    #[test]
    fn only_what_a_user_has_dropped_is_forgotten() {
        let mut survey = survey("new", "dropped", "blocked released waiting");
        (survey.inventory.blockers, survey.inventory.unblocked) = (set("blocked"), set("waiting"));
        let next = while_open(&survey, None);
        assert_eq!((next.slots, next.lost), (set("new"), set("blocked waiting")));
        survey.is_level_logical = false;
        assert_eq!(while_open(&survey, None).slots, set("dropped new"));
    }

    #[test]
    fn a_foreign_or_damaged_comment_counts_as_empty() {
        let slots = |comment| StoredNames::parse(comment, "7".to_owned()).slots;
        assert_eq!(slots(r#"{"system":"7","slots":["a"]}"#), set("a"));
        for comment in [r#"{"system":"8","slots":["a"]}"#, r#"{"system":"7","slots":["A b"]}"#, "ours"] {
            assert_eq!(slots(comment), set(""), "{comment}");
        }
    }
}
