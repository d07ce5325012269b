//! Revokes the rights that a database's `grants` no longer give: in an edit, beside its error, and from its owners.
//!
//! Tested by `tests/servers/databases/edits.rs` and `tests/servers/databases/series.rs`.

use std::collections::BTreeSet;

use super::granted_schemas::GrantedSchemas;
use super::statements::{Revocation, find_moved_relations, revoke_statements, run};
use super::{ALL_ROLES, Rights, applied_rights, can_have_rights, record, team_roles, unexpected_roles};
use crate::catalog::databases::contents::{DatabaseContents, PUBLIC};
use crate::catalog::databases::registry::{HeldEntry, Registry, RegistryEntry};
use crate::catalog::databases::{
    Connect, DatabaseSpec, DatabasesError, ExistingDatabase, ObjectKind, Verdict, connect, in_transaction,
};
use crate::catalog::roles::role_exists;
use crate::server::session::Session;

/// Whether [`withdraw_grants`] may have something to do. This works from a session in any database.
pub(in crate::catalog::databases) async fn has_rights_to_withdraw(
    session: &Session,
    database: &DatabaseSpec,
    contents: &DatabaseContents,
) -> Result<bool, DatabasesError> {
    let held = held_entry(session, &Registry::read(session).await?, database).await?;
    Ok(held.is_some_and(|held| !held.entry.grants.is_empty() || closes(contents)))
}

/// Closes the database to other teams, unless the manifest admits everybody. This works from a session in any database.
pub(in crate::catalog::databases) async fn withdraw_from_teams(
    session: &Session,
    database: &DatabaseSpec,
    contents: &DatabaseContents,
) -> Result<(), DatabasesError> {
    if !contents.admits_everybody()
        && held_entry(session, &Registry::read(session).await?, database).await?.is_some()
    {
        connect::teams::admit_teams(session, &database.name, false).await?;
    }
    Ok(())
}

/// Revokes what an edit takes away, and the rights that a role of another namespace got in place of the namespace's
/// own role of that name. It gives nothing, so that it can follow any error of the resource.
pub(in crate::catalog::databases) async fn withdraw_grants(
    session: &Session,
    database: &DatabaseSpec,
    contents: &DatabaseContents,
) -> Result<(), DatabasesError> {
    in_transaction(session, async {
        let mut registry = Registry::read(session).await?;
        let Some(HeldEntry { uid, mut entry, is_edited }) = held_entry(session, &registry, database).await?
        else {
            return Ok(());
        };
        let mut staying = applied_rights(&entry);
        if is_edited {
            // An edit that makes a role the owner takes nothing from it, even if it drops the role's entry.
            let of_owner = staying.remove(&database.owner);
            staying =
                contents.grants.iter().map(|(role, it)| (role.clone(), (it.access, it.schemas()))).collect();
            if let Some((access, granted)) = of_owner {
                let schemas =
                    GrantedSchemas::read(session, &entry).await?.present_names(&database.owner, &granted);
                staying.insert(database.owner.clone(), (access, schemas));
            }
        }
        let unexpected = unexpected_roles(session, &registry, &entry, contents).await?;
        for mistaken in unexpected.iter().filter(|role| role.verdict == Verdict::Mistaken) {
            staying.remove(&mistaken.role);
        }
        keep_only(session, &mut entry, team_roles(&registry, contents).as_deref(), &staying, is_edited)
            .await?;
        // The roles that stay get `CONNECT` only in place of everybody's.
        let is_closed_now = is_edited && closes(contents) && connect::has_right(session, ALL_ROLES).await?;
        connect::update(session, &mut entry, is_closed_now.then_some(Connect::Granted)).await?;
        registry.claim(session, &uid, entry).await
    })
    .await
}

/// Revokes what `grants` have given to `owners`, in the transaction that changes the database's owner.
pub(in crate::catalog::databases) async fn revoke_from_owners(
    session: &Session,
    uid: &str,
    database: &str,
    contents: &DatabaseContents,
    owners: &BTreeSet<&str>,
) -> Result<(), DatabasesError> {
    let mut registry = Registry::read(session).await?;
    let Some(mut entry) = registry.of(uid, ObjectKind::Database, database).cloned() else { return Ok(()) };
    let mut staying = applied_rights(&entry);
    staying.retain(|role, _| !owners.contains(role.as_str()));
    keep_only(session, &mut entry, team_roles(&registry, contents).as_deref(), &staying, false).await?;
    connect::update(session, &mut entry, None).await?;
    registry.claim(session, uid, entry).await
}

async fn held_entry(
    session: &Session,
    registry: &Registry,
    database: &DatabaseSpec,
) -> Result<Option<HeldEntry>, DatabasesError> {
    let existing = ExistingDatabase::read(session, &database.name).await?;
    Ok(existing
        .and_then(|it| registry.held_for(&database.claim, ObjectKind::Database, &database.name, it.oid)))
}

/// Whether the manifest admits only the roles that it names.
fn closes(contents: &DatabaseContents) -> bool {
    contents.connect == Some(Connect::Granted) && !contents.grants.contains_key(ALL_ROLES)
}

/// Like [`revoke_beyond`], and records what is left.
async fn keep_only(
    session: &Session,
    entry: &mut RegistryEntry,
    team_roles: Option<&[u32]>,
    staying: &Rights,
    is_edited: bool,
) -> Result<(), DatabasesError> {
    let granted_schemas = GrantedSchemas::read(session, entry).await?;
    let kept = revoke_beyond(session, entry, &granted_schemas, team_roles, staying, is_edited).await?;
    record(entry, kept);
    if entry.generation.is_some() {
        granted_schemas.record(session, entry, is_edited).await?;
    }
    Ok(())
}

/// Revokes what `entry` lists and `staying` does not, and returns the rights that are left.
///
/// Rights follow a renamed schema and a moved table. Where that has taken them out of the manifest's schemas, they
/// stay until the resource `is_edited`, because the manifest may be about to follow the migration.
pub(super) async fn revoke_beyond(
    session: &Session,
    entry: &RegistryEntry,
    granted_schemas: &GrantedSchemas,
    team_roles: Option<&[u32]>,
    staying: &Rights,
    is_edited: bool,
) -> Result<Rights, DatabasesError> {
    let owner = existing_owner(session, entry).await?;
    let mut kept = Rights::new();
    for (role, (applied, granted)) in applied_rights(entry) {
        if !can_have_rights(session, &role).await? {
            continue;
        }
        let revoker = Revoker { session, owner: owner.as_deref(), team_roles, role: &role };
        let held = if is_edited { granted_schemas.present_names(&role, &granted) } else { granted.clone() };
        let wanted = staying.get(&role);
        let schemas = wanted.map_or_default(|(_, schemas)| schemas & &held);
        let ended = if is_edited { granted } else { &granted - &schemas };
        // A restore from a dump may have put the rights on a new schema of the old name.
        let both_names = &granted_schemas.present_names(&role, &ended) | &ended;
        for schema in both_names.difference(&schemas) {
            revoker.revoke(schema, Revocation::Everything).await?;
        }
        if is_edited || !ended.is_empty() {
            for (schema, names) in find_moved_relations(session, &role).await? {
                if !schemas.contains(&schema) {
                    revoker.revoke(&schema, Revocation::Relations(&names)).await?;
                }
            }
        }
        let Some((access, _)) = wanted else { continue };
        for schema in schemas.iter().filter(|_| *access < applied) {
            revoker.revoke(schema, Revocation::Writing).await?;
        }
        kept.insert(role, (applied.min(*access), schemas));
    }
    Ok(kept)
}

struct Revoker<'a> {
    session: &'a Session,
    /// The role for whose later tables the rights were granted.
    owner: Option<&'a str>,
    team_roles: Option<&'a [u32]>,
    role: &'a str,
}

impl Revoker<'_> {
    async fn revoke(&self, schema: &str, revocation: Revocation<'_>) -> Result<(), DatabasesError> {
        // In `public`, older agents have granted as the superuser.
        let team_roles = self.team_roles.filter(|_| schema != PUBLIC);
        let statements =
            revoke_statements(self.session, self.owner, team_roles, self.role, schema, revocation).await?;
        run(self.session, self.role, schema, statements).await
    }
}

/// The owner for whose later tables the rights in `entry` were granted, unless that role is gone.
async fn existing_owner(session: &Session, entry: &RegistryEntry) -> Result<Option<String>, DatabasesError> {
    Ok(match &entry.owner {
        Some(owner) if role_exists(session, owner).await? => Some(owner.clone()),
        _ => None,
    })
}
