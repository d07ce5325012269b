//! Grants and revokes rights on the tables of a database. `GRANT` and `REVOKE` run no user code.
//!
//! For a database of another namespace than the cluster's, rights are granted in the name of that namespace's
//! roles, so that they reach no table of anybody else.
//!
//! Tested by `tests/servers/databases.rs` and `tests/servers/databases/tenants.rs`.

use std::collections::BTreeMap;

use super::contents::{DatabaseContents, PUBLIC, database_owner};
use super::registry::{Registry, RegistryEntry};
use super::{
    DatabasesError, ObjectKind, RoleField, RoleReference, UnexpectedRole, Verdict, home_of, in_transaction,
};
use crate::catalog::roles::role_exists;
use crate::server::quoting::quote_identifier;
use crate::server::session::{Session, column};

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
                let owner = existing_owner(session, &entry).await?;
                let statements = revoke_statements(session, owner.as_deref(), &role).await?;
                session.batch("change rights on tables", &statements.join("; ")).await?;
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
    let allowed = |(role, grant): (&String, &Grant)| match verdict(role) {
        None | Some(Verdict::Kept) => Some((role.clone(), grant.access)),
        Some(Verdict::Refused) => entry.grants.get(role).map(|applied| (role.clone(), *applied)),
        Some(Verdict::Mistaken) => None,
    };
    let wanted: BTreeMap<String, Access> = contents.grants.iter().filter_map(allowed).collect();
    let owner = database_owner(session).await?;
    let same_owner = entry.owner.as_ref() == Some(&owner);
    let stays = |role: &str| same_owner && wanted.get(role) == entry.grants.get(role);
    let before = existing_owner(session, &entry).await?;
    let mut statements = Vec::new();
    for role in entry.grants.keys().filter(|role| !stays(role)) {
        if role == ALL_ROLES || role_exists(session, role).await? {
            statements.extend(revoke_statements(session, before.as_deref(), role).await?);
        }
    }
    let team = contents.tenant.as_ref().filter(|tenant| !tenant.is_clusters());
    let team_roles = team.map(|team| registry.roles_of(&team.namespace));
    for (role, access) in &wanted {
        if !stays(role) || (entry.inherited && verdict(role).is_none()) {
            statements.extend(grant_statements(session, &owner, team_roles.as_deref(), role, *access).await?);
        }
    }
    if !statements.is_empty() {
        session.batch("change rights on tables", &statements.join("; ")).await?;
    }
    (entry.owner, entry.grants, entry.inherited) = (Some(owner), wanted, false);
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
            applied: entry.grants.get(role).is_some_and(|applied| *applied >= grant.access),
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

/// Statements that grant rights on existing tables, and on those that the owner creates later. With
/// `team_roles`, only existing tables of these roles and of the owner count.
async fn grant_statements(
    session: &Session,
    owner: &str,
    team_roles: Option<&[u32]>,
    role: &str,
    access: Access,
) -> Result<Vec<String>, DatabasesError> {
    let role = quote_identifier(role)?;
    let (tables, sequences) = match access {
        Access::Read => ("SELECT", "SELECT"),
        Access::Write => ("SELECT, INSERT, UPDATE, DELETE", "USAGE, SELECT"),
    };
    let later = default_privileges_of(owner)?;
    let mut statements = vec![
        format!("{later} GRANT {tables} ON TABLES TO {role}"),
        format!("{later} GRANT {sequences} ON SEQUENCES TO {role}"),
    ];
    let usage = format!("GRANT USAGE ON SCHEMA {PUBLIC} TO {role}");
    let Some(team_roles) = team_roles else {
        statements.extend([
            usage,
            format!("GRANT {tables} ON ALL TABLES IN SCHEMA {PUBLIC} TO {role}"),
            format!("GRANT {sequences} ON ALL SEQUENCES IN SCHEMA {PUBLIC} TO {role}"),
        ]);
        return Ok(statements);
    };
    // The team can rename schemas and tables after they were listed. So PostgreSQL must check each grant.
    statements.push(format!("SET LOCAL ROLE {}; {usage}", quote_identifier(owner)?));
    for ((grantor, is_sequence), names) in relations_of(session, owner, team_roles).await? {
        let (rights, kind) = if is_sequence { (sequences, "SEQUENCE") } else { (tables, "TABLE") };
        let (grantor, names) = (quote_identifier(&grantor)?, names.join(", "));
        statements.push(format!("SET LOCAL ROLE {grantor}; GRANT {rights} ON {kind} {names} TO {role}"));
    }
    statements.push("SET LOCAL ROLE NONE".to_owned());
    Ok(statements)
}

/// The quoted names of the tables and sequences in the schema `public` that belong to `team_roles`, or to a
/// role whose rights `owner` has. They are grouped by their owner, and by whether they are sequences.
async fn relations_of(
    session: &Session,
    owner: &str,
    team_roles: &[u32],
) -> Result<BTreeMap<(String, bool), Vec<String>>, DatabasesError> {
    const WHAT: &str = "find the tables of a namespace's roles";
    const QUERY: &str = "SELECT pg_get_userbyid(relowner)::text, relkind = 'S', relname::text
                           FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
                          WHERE nspname = 'public' AND relkind IN ('r', 'p', 'v', 'm', 'f', 'S')
                            AND (pg_has_role($1::text::name, relowner, 'USAGE') OR relowner = ANY ($2::oid[]))";
    let mut relations = BTreeMap::<_, Vec<_>>::new();
    for row in &session.rows(WHAT, QUERY, &[&owner, &team_roles]).await? {
        let name = quote_identifier(&column::<String>(WHAT, row, 2)?)?;
        let group = (column(WHAT, row, 0)?, column(WHAT, row, 1)?);
        relations.entry(group).or_default().push(format!("{PUBLIC}.{name}"));
    }
    Ok(relations)
}

/// Statements that revoke the rights of `role` in the schema `public`. The role keeps its rights on objects
/// that it owns, because it must still access them. The pseudo-role `public` (all roles) keeps `USAGE` on the
/// schema, which PostgreSQL grants by default.
async fn revoke_statements(
    session: &Session,
    owner: Option<&str>,
    role: &str,
) -> Result<Vec<String>, DatabasesError> {
    const WHAT: &str = "find the rights of a role";
    const QUERY: &str = "WITH role AS (SELECT oid FROM pg_roles WHERE rolname = $1::text::name
                                       UNION ALL SELECT 0::oid WHERE $1 = 'public'),
                              schema AS (SELECT * FROM pg_namespace WHERE nspname = 'public')
                         SELECT 'schema', nspname::text FROM schema, role
                          WHERE nspowner <> role.oid AND role.oid <> 0
                            AND role.oid IN (SELECT grantee FROM aclexplode(nspacl))
                         UNION ALL
                         SELECT CASE relkind WHEN 'S' THEN 'sequence' ELSE 'table' END, relname::text
                           FROM pg_class, schema, role
                          WHERE relnamespace = schema.oid AND relkind IN ('r', 'p', 'v', 'm', 'f', 'S')
                            AND relowner <> role.oid
                            AND role.oid IN (SELECT grantee FROM aclexplode(relacl))";
    let rows = session.rows(WHAT, QUERY, &[&role]).await?;
    let role = quote_identifier(role)?;
    let mut statements = Vec::new();
    for row in &rows {
        let (kind, name): (String, String) = (column(WHAT, row, 0)?, column(WHAT, row, 1)?);
        let name = quote_identifier(&name)?;
        statements.push(match kind.as_str() {
            "schema" => format!("REVOKE USAGE ON SCHEMA {name} FROM {role}"),
            "sequence" => format!("REVOKE ALL ON SEQUENCE {PUBLIC}.{name} FROM {role}"),
            _ => format!("REVOKE ALL ON TABLE {PUBLIC}.{name} FROM {role}"),
        });
    }
    if let Some(owner) = owner {
        let later = default_privileges_of(owner)?;
        statements.push(format!("{later} REVOKE ALL ON TABLES FROM {role}"));
        statements.push(format!("{later} REVOKE ALL ON SEQUENCES FROM {role}"));
    }
    Ok(statements)
}

/// The prefix for a `GRANT` or `REVOKE` on tables and sequences that `owner` creates later.
fn default_privileges_of(owner: &str) -> Result<String, DatabasesError> {
    Ok(format!("ALTER DEFAULT PRIVILEGES FOR ROLE {} IN SCHEMA {PUBLIC}", quote_identifier(owner)?))
}
