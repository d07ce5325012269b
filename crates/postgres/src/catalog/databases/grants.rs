//! Grants and revokes rights on the tables of a database. `GRANT` and `REVOKE` run no user code.
//!
//! For a database of another namespace than the cluster's, rights are granted in the name of that namespace's
//! roles, so that they reach no table of anybody else.
//!
//! Tested by `tests/servers/databases.rs` and `tests/servers/databases/tenants.rs`.

use std::collections::{BTreeMap, BTreeSet};

use super::contents::{DatabaseContents, PUBLIC, database_owner, owners_schemas};
use super::grant_statements::{grant_statements, revoke_statements, run};
use super::registry::{Registry, RegistryEntry};
use super::{
    DatabasesError, ObjectKind, RoleField, RoleReference, UnexpectedRole, Verdict, connect, home_of,
    in_transaction,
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

/// Revokes the rights that a role of another namespace got in place of the namespace's own role of that name.
/// This is a step of its own, so that no other error of the resource keeps those rights in place.
pub async fn revoke_mistaken_grants(
    session: &Session,
    uid: &str,
    database: &str,
    contents: &DatabaseContents,
) -> Result<(), DatabasesError> {
    in_transaction(session, async {
        let mut registry = Registry::read(session).await?;
        let Some(mut entry) = registry.of(uid, ObjectKind::Database, database).cloned() else {
            return Ok(());
        };
        for UnexpectedRole { role, verdict, .. } in
            unexpected_roles(session, &registry, &entry, contents).await?
        {
            if verdict == Verdict::Mistaken && entry.grants.remove(&role).is_some() {
                revoke(session, &entry, team_roles(&registry, contents).as_deref(), &role, &BTreeSet::new())
                    .await?;
                entry.grant_schemas.remove(&role);
                connect::update(session, &mut entry, None).await?;
            }
        }
        registry.claim(session, uid, entry).await
    })
    .await
}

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
    let mut wanted = BTreeMap::new();
    for (role, grant) in &contents.grants {
        let (access, mut schemas) = match (verdict(role), entry.grants.get(role)) {
            (None | Some(Verdict::Kept), _) => (grant.access, grant.schemas()),
            (Some(Verdict::Refused), Some(applied)) => (*applied, applied_schemas(&entry, role)),
            (Some(Verdict::Refused | Verdict::Mistaken), _) => continue,
        };
        schemas.retain(|schema| open_schemas.contains(schema));
        wanted.insert(role.clone(), (access, schemas));
    }
    let staying = |role: &str| match wanted.get(role) {
        Some((access, schemas))
            if entry.owner.as_ref() == Some(&owner) && entry.grants.get(role) == Some(access) =>
        {
            schemas & &applied_schemas(&entry, role)
        }
        _ => BTreeSet::new(),
    };
    let team_roles = team_roles(&registry, contents);
    for role in entry.grants.keys() {
        revoke(session, &entry, team_roles.as_deref(), role, &staying(role)).await?;
    }
    for (role, (access, schemas)) in &wanted {
        let granted =
            if entry.inherited && verdict(role).is_none() { BTreeSet::new() } else { staying(role) };
        for schema in schemas.difference(&granted) {
            let statements =
                grant_statements(session, &owner, team_roles.as_deref(), role, schema, *access).await?;
            run(session, role, schema, statements).await?;
        }
    }
    entry.grants = wanted.iter().map(|(role, (access, _))| (role.clone(), *access)).collect();
    entry.grant_schemas = wanted.into_iter().map(|(role, (_, schemas))| (role, schemas)).collect();
    entry.grant_schemas.retain(|_, schemas| *schemas != only_public());
    (entry.owner, entry.inherited) = (Some(owner), false);
    connect::update(session, &mut entry, contents.connect).await?;
    registry.claim(session, uid, entry).await?;
    Ok(unexpected)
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

/// Revokes what `entry` has for `role`, except in the schemas that are `staying`.
async fn revoke(
    session: &Session,
    entry: &RegistryEntry,
    team_roles: Option<&[u32]>,
    role: &str,
    staying: &BTreeSet<String>,
) -> Result<(), DatabasesError> {
    for schema in applied_schemas(entry, role).difference(staying) {
        if role == ALL_ROLES || role_exists(session, role).await? {
            // In `public`, older agents have granted as the superuser.
            let (owner, team_roles) =
                (existing_owner(session, entry).await?, team_roles.filter(|_| schema != PUBLIC));
            let statements = revoke_statements(session, owner.as_deref(), team_roles, role, schema).await?;
            run(session, role, schema, statements).await?;
        }
    }
    Ok(())
}

/// The roles of the database's namespace, unless that is the cluster's.
pub(super) fn team_roles(registry: &Registry, contents: &DatabaseContents) -> Option<Vec<u32>> {
    contents
        .tenant
        .as_ref()
        .filter(|tenant| !tenant.is_clusters())
        .map(|team| registry.roles_of(&team.namespace))
}

fn applied_schemas(entry: &RegistryEntry, role: &str) -> BTreeSet<String> {
    entry.grant_schemas.get(role).cloned().unwrap_or_else(only_public)
}

fn only_public() -> BTreeSet<String> {
    [PUBLIC.to_owned()].into()
}
