//! Grants rights on the tables of a database, after [`revocations`] has taken others away. `GRANT` and `REVOKE` run no user code.
//!
//! For a database of another namespace than the cluster's, rights are granted in the name of that namespace's
//! roles, so that they reach no table of anybody else.
//!
//! Tested by `tests/servers/databases.rs` and `tests/servers/databases/tenants.rs`.

pub(super) mod granted_schemas;
pub(super) mod lost_grants;
pub(super) mod revocations;
mod statements;

use std::collections::{BTreeMap, BTreeSet};

use super::contents::{DatabaseContents, PUBLIC, database_owner, owners_schemas};
use super::registry::{Registry, RegistryEntry};
use super::{
    DatabasesError, ObjectKind, RoleField, RoleReference, UnexpectedRole, Verdict, connect, home_of,
};
use crate::catalog::roles::role_exists;
use crate::server::session::Session;
use granted_schemas::GrantedSchemas;
use revocations::revoke_beyond;
use statements::{grant_statements, run};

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
pub(super) type Rights = BTreeMap<String, (Access, BTreeSet<String>)>;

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
    check_roles_exist(session, contents).await?;
    let unexpected = unexpected_roles(session, &registry, &entry, contents).await?;
    let verdict = |role: &str| unexpected.iter().find(|it| it.role == role).map(|it| it.verdict);
    let owner = database_owner(session).await?;
    let mut open_schemas = owners_schemas(session, &contents.schemas).await?;
    open_schemas.push(PUBLIC.to_owned());
    let mut wanted = Rights::new();
    for (role, grant) in &contents.grants {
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
    connect::teams::admit_teams(session, database, contents.admits_everybody()).await?;
    registry.claim(session, uid, entry).await?;
    Ok(unexpected)
}

/// Fails unless every role in `grants` can get its rights.
pub(super) async fn check_grantees(
    session: &Session,
    uid: &str,
    database: &str,
    contents: &DatabaseContents,
) -> Result<(), DatabasesError> {
    check_roles_exist(session, contents).await?;
    let registry = Registry::read(session).await?;
    let Some(entry) = registry.of(uid, ObjectKind::Database, database) else { return Ok(()) };
    let unexpected = unexpected_roles(session, &registry, entry, contents).await?;
    let refused = unexpected.into_iter().find(|role| role.verdict != Verdict::Kept);
    refused.map_or(Ok(()), |role| Err(DatabasesError::UnexpectedRole(role)))
}

async fn check_roles_exist(session: &Session, contents: &DatabaseContents) -> Result<(), DatabasesError> {
    for role in contents.grants.keys() {
        if !can_have_rights(session, role).await? {
            return Err(DatabasesError::MissingRole { field: "grants", role: role.clone() });
        }
    }
    Ok(())
}

pub(super) async fn can_have_rights(session: &Session, role: &str) -> Result<bool, DatabasesError> {
    Ok(role == ALL_ROLES || role_exists(session, role).await?)
}

pub(super) fn applied_rights(entry: &RegistryEntry) -> Rights {
    entry
        .grants
        .iter()
        .map(|(role, access)| (role.clone(), (*access, applied_schemas(entry, role))))
        .collect()
}

pub(super) fn record(entry: &mut RegistryEntry, rights: Rights) {
    entry.grants = rights.iter().map(|(role, (access, _))| (role.clone(), *access)).collect();
    entry.grant_schemas = rights.into_iter().map(|(role, (_, schemas))| (role, schemas)).collect();
    entry.grant_schemas.retain(|_, schemas| *schemas != only_public());
}

pub(super) async fn unexpected_roles(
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
