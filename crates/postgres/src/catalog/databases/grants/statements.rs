//! The statements that grant or revoke one role's rights in one schema.

use std::collections::BTreeMap;

use crate::catalog::databases::{Access, DatabasesError};
use crate::server::quoting::quote_identifier;
use crate::server::session::{Session, SqlError, column};

/// Statements that grant rights on existing tables, and on those that the owner creates later. With
/// `team_roles`, only existing tables of these roles and of the owner count.
pub(super) async fn grant_statements(
    session: &Session,
    owner: &str,
    team_roles: Option<&[u32]>,
    role: &str,
    schema: &str,
    access: Access,
) -> Result<Vec<String>, DatabasesError> {
    let (role, quoted) = (quote_identifier(role)?, quote_identifier(schema)?);
    let (tables, sequences) = match access {
        Access::Read => ("SELECT", "SELECT"),
        Access::Write => ("SELECT, INSERT, UPDATE, DELETE", "USAGE, SELECT"),
    };
    let later = default_privileges_of(owner, &quoted)?;
    let mut statements = vec![
        format!("{later} GRANT {tables} ON TABLES TO {role}"),
        format!("{later} GRANT {sequences} ON SEQUENCES TO {role}"),
    ];
    let usage = format!("GRANT USAGE ON SCHEMA {quoted} TO {role}");
    let Some(team_roles) = team_roles else {
        statements.extend([
            usage,
            format!("GRANT {tables} ON ALL TABLES IN SCHEMA {quoted} TO {role}"),
            format!("GRANT {sequences} ON ALL SEQUENCES IN SCHEMA {quoted} TO {role}"),
        ]);
        return Ok(statements);
    };
    // The team can rename schemas and tables after they were listed. So PostgreSQL must check each grant.
    statements.push(format!("SET LOCAL ROLE {}; {usage}", quote_identifier(owner)?));
    for ((grantor, is_sequence), names) in relations_of(session, owner, team_roles, schema).await? {
        let (rights, kind) = if is_sequence { (sequences, "SEQUENCE") } else { (tables, "TABLE") };
        let (grantor, names) = (quote_identifier(&grantor)?, names.join(", "));
        statements.push(format!("SET LOCAL ROLE {grantor}; GRANT {rights} ON {kind} {names} TO {role}"));
    }
    statements.push("SET LOCAL ROLE NONE".to_owned());
    Ok(statements)
}

/// The quoted names of the tables and sequences in `schema` that belong to `team_roles`, or to a
/// role whose rights `owner` has. They are grouped by their owner, and by whether they are sequences.
async fn relations_of(
    session: &Session,
    owner: &str,
    team_roles: &[u32],
    schema: &str,
) -> Result<BTreeMap<(String, bool), Vec<String>>, DatabasesError> {
    const WHAT: &str = "find the tables of a namespace's roles";
    const QUERY: &str = "SELECT pg_get_userbyid(relowner)::text, relkind = 'S', relname::text
                           FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
                          WHERE nspname = $3::text::name AND relkind IN ('r', 'p', 'v', 'm', 'f', 'S')
                            AND (pg_has_role($1::text::name, relowner, 'USAGE') OR relowner = ANY ($2::oid[]))";
    let quoted = quote_identifier(schema)?;
    let mut relations = BTreeMap::<_, Vec<_>>::new();
    for row in &session.rows(WHAT, QUERY, &[&owner, &team_roles, &schema]).await? {
        let name = quote_identifier(&column::<String>(WHAT, row, 2)?)?;
        let group = (column(WHAT, row, 0)?, column(WHAT, row, 1)?);
        relations.entry(group).or_default().push(format!("{quoted}.{name}"));
    }
    Ok(relations)
}

/// Which of a role's rights in one schema are revoked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Revocation<'a> {
    Everything,
    /// All but reading.
    Writing,
    /// All rights on the tables and sequences of these names.
    Relations(&'a [String]),
}

/// Statements that revoke the rights of `role` in `schema`. The role keeps its rights on objects
/// that it owns, because it must still access them. The pseudo-role `public` (all roles) keeps `USAGE` on the
/// schema `public`, which PostgreSQL grants by default. With `team_roles`, each owner revokes, and others' objects are left alone.
pub(super) async fn revoke_statements(
    session: &Session,
    owner: Option<&str>,
    team_roles: Option<&[u32]>,
    role: &str,
    schema: &str,
    revocation: Revocation<'_>,
) -> Result<Vec<String>, DatabasesError> {
    const WHAT: &str = "find the rights of a role";
    const QUERY: &str = "WITH role AS (SELECT oid FROM pg_roles WHERE rolname = $1::text::name
                                       UNION ALL SELECT 0::oid WHERE $1 = 'public'),
                              schema AS (SELECT * FROM pg_namespace WHERE nspname = $2::text::name)
                     SELECT kind, name, pg_get_userbyid(owner)::text FROM pg_database, (
                         SELECT 'schema', nspname::text, nspowner FROM schema, role
                          WHERE nspowner <> role.oid AND (role.oid <> 0 OR nspname <> 'public')
                            AND role.oid IN (SELECT grantee FROM aclexplode(nspacl))
                         UNION ALL
                         SELECT CASE relkind WHEN 'S' THEN 'sequence' ELSE 'table' END, relname::text, relowner
                           FROM pg_class, schema, role
                          WHERE relnamespace = schema.oid AND relkind IN ('r', 'p', 'v', 'm', 'f', 'S')
                            AND relowner <> role.oid
                            AND role.oid IN (SELECT grantee FROM aclexplode(relacl))) AS granted (kind, name, owner)
                      WHERE datname = current_database()
                        AND ($3::oid[] IS NULL OR owner = ANY ($3::oid[]) OR pg_has_role(datdba, owner, 'USAGE'))
                      ORDER BY kind = 'schema'";
    const EXISTS: &str = "SELECT EXISTS (SELECT FROM pg_namespace WHERE nspname = $1::text::name)";
    if !session.value::<bool>(WHAT, EXISTS, &[&schema]).await? {
        return Ok(Vec::new());
    }
    let rows = session.rows(WHAT, QUERY, &[&role, &schema, &team_roles]).await?;
    let (role, quoted) = (quote_identifier(role)?, quote_identifier(schema)?);
    let (tables, sequences) = match revocation {
        Revocation::Writing => ("INSERT, UPDATE, DELETE, TRUNCATE, REFERENCES, TRIGGER", "USAGE, UPDATE"),
        Revocation::Everything | Revocation::Relations(_) => ("ALL", "ALL"),
    };
    let mut statements = Vec::new();
    for row in &rows {
        let (kind, name): (String, String) = (column(WHAT, row, 0)?, column(WHAT, row, 1)?);
        let is_revoked = match revocation {
            Revocation::Everything => true,
            Revocation::Writing => kind != "schema",
            Revocation::Relations(names) => kind != "schema" && names.contains(&name),
        };
        if !is_revoked {
            continue;
        }
        let name = quote_identifier(&name)?;
        if team_roles.is_some() {
            statements
                .push(format!("SET LOCAL ROLE {}", quote_identifier(&column::<String>(WHAT, row, 2)?)?));
        }
        statements.push(match kind.as_str() {
            "schema" => format!("REVOKE USAGE ON SCHEMA {name} FROM {role}"),
            "sequence" => format!("REVOKE {sequences} ON SEQUENCE {quoted}.{name} FROM {role}"),
            _ => format!("REVOKE {tables} ON TABLE {quoted}.{name} FROM {role}"),
        });
    }
    statements.push("SET LOCAL ROLE NONE".to_owned());
    if let Some(owner) = owner.filter(|_| !matches!(revocation, Revocation::Relations(_))) {
        let later = default_privileges_of(owner, &quoted)?;
        statements.push(format!("{later} REVOKE {tables} ON TABLES FROM {role}"));
        statements.push(format!("{later} REVOKE {sequences} ON SEQUENCES FROM {role}"));
    }
    Ok(statements)
}

/// By schema, the tables and sequences that `SET SCHEMA` has moved with rights of `role` on them. Schemas on which the
/// role itself was granted `USAGE` are left out, because somebody wants it to use them.
///
/// PostgreSQL does not record a move. But a move rewrites the relation's dependency on its schema, which then stems
/// from another transaction than the catalog rows that were written once, at its creation.
pub(super) async fn find_moved_relations(
    session: &Session,
    role: &str,
) -> Result<Vec<(String, Vec<String>)>, SqlError> {
    const WHAT: &str = "find the tables that have changed their schema";
    const QUERY: &str = "
        WITH role AS (SELECT oid FROM pg_roles WHERE rolname = $1::text::name UNION ALL SELECT 0::oid WHERE $1 = 'public')
        SELECT nspname::text, array_agg(relname::text)
          FROM role, pg_class c JOIN pg_namespace n ON n.oid = relnamespace
          JOIN pg_depend place ON place.classid = c.tableoid AND place.objid = c.oid AND place.refclassid = n.tableoid
         WHERE c.oid >= 16384 AND role.oid IN (SELECT grantee FROM aclexplode(relacl))
           AND (role.oid NOT IN (SELECT grantee FROM aclexplode(nspacl)) OR role.oid = 0 AND nspname = 'public')
           AND NOT place.xmin = coalesce(
               (SELECT xmin FROM pg_depend WHERE classid = 'pg_type'::regclass AND objid = reltype AND deptype = 'i' LIMIT 1),
               (SELECT xmin FROM pg_attribute WHERE attrelid = c.oid AND attnum = -1))
         GROUP BY 1";
    let rows = session.rows(WHAT, QUERY, &[&role]).await?;
    rows.iter().map(|row| Ok((column(WHAT, row, 0)?, column(WHAT, row, 1)?))).collect()
}

/// The owner of a table can name it only with `USAGE` on its schema. One that lacks it gets it for these statements
/// about `role`. Call this in a transaction, so that no other session sees that.
pub(super) async fn run(
    session: &Session,
    role: &str,
    schema: &str,
    mut statements: Vec<String>,
) -> Result<(), DatabasesError> {
    const WHAT: &str = "change rights on tables";
    const QUERY: &str = "SELECT ARRAY(SELECT DISTINCT pg_get_userbyid(relowner)::text
                           FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
                          WHERE nspname = $1::text::name AND NOT has_schema_privilege(relowner, n.oid, 'USAGE'))";
    let owners: Vec<String> = session.value(WHAT, QUERY, &[&schema]).await?;
    for owner in owners.iter().filter(|owner| *owner != role) {
        let (owner, schema) = (quote_identifier(owner)?, quote_identifier(schema)?);
        statements.insert(0, format!("GRANT USAGE ON SCHEMA {schema} TO {owner}"));
        statements.push(format!("REVOKE USAGE ON SCHEMA {schema} FROM {owner}"));
    }
    Ok(session.batch(WHAT, &statements.join("; ")).await?)
}

/// The prefix for a `GRANT` or `REVOKE` on tables and sequences that `owner` creates later.
fn default_privileges_of(owner: &str, quoted: &str) -> Result<String, DatabasesError> {
    Ok(format!("ALTER DEFAULT PRIVILEGES FOR ROLE {} IN SCHEMA {quoted}", quote_identifier(owner)?))
}
