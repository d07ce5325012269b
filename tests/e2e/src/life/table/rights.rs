//! Edits of a PostgresDatabase and its roles.

use anyhow::Result;

use crate::life::Life;
use crate::life::entry::{Effect, Entry, EntryKind, Sign};
use crate::life::rights::{TeamRights, apply_rights};

pub(super) const ENTRIES: &[Entry] = &[
    Entry {
        name: "edit-rights",
        kind: EntryKind::Operation,
        may_be_drawn: |_| true,
        allows: &[],
        shows: &[Sign::Milestone],
        run: |life, mut dice| Box::pin(set_rights(life, life.expected().rights.edited(&mut dice))),
    },
    Entry {
        name: "take-rights-back",
        kind: EntryKind::Operation,
        may_be_drawn: |expected| expected.rights != expected.earlier_rights,
        allows: &[],
        shows: &[Sign::Milestone],
        run: |life, _| Box::pin(set_rights(life, life.expected().earlier_rights)),
    },
];

/// The milestone is the stored edit, which the primary is about to apply.
async fn set_rights(life: &Life<'_>, rights: TeamRights) -> Result<Effect> {
    life.say(format!("edit {rights:?}"));
    life.expect(|expected| expected.earlier_rights = std::mem::replace(&mut expected.rights, rights));
    for site in 0..life.expected().sites.len() {
        life.retry("the roles and the database are stored", async || apply_rights(life, site).await).await?;
    }
    life.reach_milestone();
    Ok(Effect::Taken)
}
