//! Grants and revokes rights on the tables of a database. `GRANT` and `REVOKE` run no user code.
//!
//! For a database of another namespace than the cluster's, rights are granted in the name of that namespace's
//! roles, so that they reach no table of anybody else.
//!
//! Tested by `tests/servers/databases.rs` and `tests/servers/databases/tenants.rs`.

use std::collections::{BTreeMap, BTreeSet};

use super::contents::{DatabaseContents, PUBLIC, database_owner, owners_schemas};
use super::grant_statements::{Revocation, find_moved_relations, grant_statements, revoke_statements, run};
use super::granted_schemas::GrantedSchemas;
use super::registry::{HeldEntry, Registry, RegistryEntry};
use super::{
    Connect, DatabaseSpec, DatabasesError, ExistingDatabase, ObjectKind, RoleField, RoleReference,
    UnexpectedRole, Verdict, connect, home_of, in_transaction,
};
use crate::catalog::roles::role_exists;
use crate::server::session::Session;

/// In `GRANT`, this name means all roles, even if it is quoted. No real role can have it.
pub const ALL_ROLES: &str = "public";

/// Each level includes the one before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Access {
    Read,
    Write,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    pub access: Access,
    /// The namespace that the manifest names for the role.
    pub namespace: Option<String>,
    /// Empty means `public`.
    pub schemas: BTreeSet<String>,
}

impl Grant {
    pub(super) fn schemas(&self) -> BTreeSet<String> {
        if self.schemas.is_empty() { only_public() } else { self.schemas.clone() }
    }
}

/// Each role's access, and the schemas in which it has that.
type Rights = BTreeMap<String, (Access, BTreeSet<String>)>;

/// Applies the grants that have changed. Returns the roles that belong to another namespace than the manifest
/// says, which get no new rights.
pub(super) async fn update_grants(
    session: &Session,
    uid: &str,
    database: &str,
    contents: &DatabaseContents,
) -> Result<Vec<UnexpectedRole>, DatabasesError> {
    let mut registry = Registry::read(session).await?;
    let Some(mut entry) = registry.of(uid, ObjectKind::Database, database).cloned() else {
        return Ok(Vec::new());
    };
    let unexpected = unexpected_roles(session, &registry, &entry, contents).await?;
    let verdict = |role: &str| unexpected.iter().find(|it| it.role == role).map(|it| it.verdict);
    let owner = database_owner(session).await?;
    let mut open_schemas = owners_schemas(session, &contents.schemas).await?;
    open_schemas.push(PUBLIC.to_owned());
    let mut wanted = Rights::new();
    for (role, grant) in &contents.grants {
        if !can_have_rights(session, role).await? {
            return Err(DatabasesError::MissingRole { field: "grants", role: role.clone() });
        }
        let (access, mut schemas) = match (verdict(role), entry.grants.get(role)) {
            (None | Some(Verdict::Kept), _) => (grant.access, grant.schemas()),
            (Some(Verdict::Refused), Some(applied)) => {
                (grant.access.min(*applied), &grant.schemas() & &applied_schemas(&entry, role))
            }
            (Some(Verdict::Refused | Verdict::Mistaken), _) => continue,
        };
        schemas.retain(|schema| open_schemas.contains(schema));
        wanted.insert(role.clone(), (access, schemas));
    }
    let team_roles = team_roles(&registry, contents);
    let is_edited = entry.is_edited(contents.generation);
    let granted_schemas = GrantedSchemas::read(session, &entry).await?;
    let staying = if entry.owner.as_ref() == Some(&owner) { &wanted } else { &Rights::new() };
    let kept =
        revoke_beyond(session, &entry, &granted_schemas, team_roles.as_deref(), staying, is_edited).await?;
    for (role, (access, schemas)) in &wanted {
        let is_granted_again = entry.inherited && verdict(role).is_none();
        let granted = kept.get(role).filter(|(kept, _)| kept == access && !is_granted_again);
        for schema in schemas.iter().filter(|schema| !granted.is_some_and(|(_, has)| has.contains(*schema))) {
            let statements =
                grant_statements(session, &owner, team_roles.as_deref(), role, schema, *access).await?;
            run(session, role, schema, statements).await?;
        }
    }
    record(&mut entry, wanted);
    // Under an older operator, the registry keeps the format of that release.
    if contents.generation.is_some() {
        granted_schemas.record(session, &mut entry, is_edited).await?;
        entry.generation = contents.generation;
    }
    (entry.owner, entry.inherited) = (Some(owner), false);
    connect::update(session, &mut entry, contents.connect).await?;
    registry.claim(session, uid, entry).await?;
    Ok(unexpected)
}

/// Whether [`withdraw_grants`] may have something to do. This works from a session in any database.
pub(super) async fn has_rights_to_withdraw(
    session: &Session,
    database: &DatabaseSpec,
    contents: &DatabaseContents,
) -> Result<bool, DatabasesError> {
    let held = held_entry(session, &Registry::read(session).await?, database).await?;
    Ok(held.is_some_and(|held| !held.entry.grants.is_empty() || closes(contents)))
}

/// Revokes what an edit takes away, and the rights that a role of another namespace got in place of the namespace's
/// own role of that name. It gives nothing, so that it can follow any error of the resource.
pub(super) async fn withdraw_grants(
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
            staying =
                contents.grants.iter().map(|(role, it)| (role.clone(), (it.access, it.schemas()))).collect();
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
pub(super) async fn revoke_from_owners(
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
async fn revoke_beyond(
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
        let schemas = wanted.map(|(_, schemas)| schemas & &held).unwrap_or_default();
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

async fn can_have_rights(session: &Session, role: &str) -> Result<bool, DatabasesError> {
    Ok(role == ALL_ROLES || role_exists(session, role).await?)
}

fn applied_rights(entry: &RegistryEntry) -> Rights {
    entry
        .grants
        .iter()
        .map(|(role, access)| (role.clone(), (*access, applied_schemas(entry, role))))
        .collect()
}

fn record(entry: &mut RegistryEntry, rights: Rights) {
    entry.grants = rights.iter().map(|(role, (access, _))| (role.clone(), *access)).collect();
    entry.grant_schemas = rights.into_iter().map(|(role, (_, schemas))| (role, schemas)).collect();
    entry.grant_schemas.retain(|_, schemas| *schemas != only_public());
}

async fn unexpected_roles(
    session: &Session,
    registry: &Registry,
    entry: &RegistryEntry,
    contents: &DatabaseContents,
) -> Result<Vec<UnexpectedRole>, DatabasesError> {
    let Some(tenant) = &contents.tenant else { return Ok(Vec::new()) };
    let mut unexpected = Vec::new();
    for (role, grant) in &contents.grants {
        let reference = RoleReference {
            field: RoleField::Grant,
            role,
            expected: grant.namespace.as_ref().unwrap_or(&tenant.namespace),
            applied: entry.grants.get(role).is_some_and(|applied| *applied >= grant.access)
                && grant.schemas().is_subset(&applied_schemas(entry, role)),
            has_own_role: tenant.own_roles.contains(role),
        };
        let home = home_of(session, registry, tenant, role).await?;
        unexpected.extend(home.judge(reference, &tenant.namespace));
    }
    Ok(unexpected)
}

/// The owner for whose later tables the rights in `entry` were granted, unless that role is gone.
async fn existing_owner(session: &Session, entry: &RegistryEntry) -> Result<Option<String>, DatabasesError> {
    Ok(match &entry.owner {
        Some(owner) if role_exists(session, owner).await? => Some(owner.clone()),
        _ => None,
    })
}

/// The roles of the database's namespace, unless that is the cluster's.
pub(super) fn team_roles(registry: &Registry, contents: &DatabaseContents) -> Option<Vec<u32>> {
    contents
        .tenant
        .as_ref()
        .filter(|tenant| !tenant.is_clusters())
        .map(|team| registry.roles_of(&team.namespace))
}

pub(super) fn applied_schemas(entry: &RegistryEntry, role: &str) -> BTreeSet<String> {
    entry.grant_schemas.get(role).cloned().unwrap_or_else(only_public)
}

fn only_public() -> BTreeSet<String> {
    [PUBLIC.to_owned()].into()
}
