//! Creates extensions and grants rights in a database whose owner is not trusted.
//!
//! The session is logged in as the superuser, so it must never run the owner's code:
//! - `GRANT` runs no user code.
//! - An extension that PostgreSQL marks as `trusted` is created with the owner's rights.
//! - The script of any other extension runs as the superuser and may use any object in the extension's
//!   schema. So the superuser must own that schema. This check is skipped if the PostgresDatabase resource
//!   names a schema for the extension.
//!
//! Tested by `tests/servers/databases.rs`.

use std::collections::BTreeMap;

use super::registry::Registry;
use super::{DatabasesError, ObjectKind, in_transaction, make_commit_wait};
use crate::quoting::quote_identifier;
use crate::roles::role_exists;
use crate::session::{Session, column};
use crate::settings::SUPERUSER;

/// The default schema for extensions that are not marked as `trusted`.
const EXTENSIONS: &str = "extensions";
/// The default schema for trusted extensions. A resource's grants cover only the tables in this schema.
const PUBLIC: &str = "public";

/// In `GRANT`, this name means all roles, even if it is quoted. No real role can have it.
const ALL_ROLES: &str = "public";

/// An extension is not tried again after PostgreSQL has crashed this many times in a row while creating it.
pub(super) const MAX_CRASHES: u8 = 3;

/// The extensions and grants that a PostgresDatabase declares for its database.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DatabaseContents {
    /// The extensions, each listed after the extensions that it depends on.
    pub extensions: Vec<Extension>,
    /// Whether to refuse extensions that only a superuser can create.
    pub trusted_only: bool,
    /// For each role name, the role's rights on the tables in the schema `public`.
    pub grants: BTreeMap<String, Access>,
}

impl DatabaseContents {
    pub fn is_empty(&self) -> bool {
        self.extensions.is_empty() && self.grants.is_empty()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Extension {
    pub name: String,
    pub schema: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Access {
    Read,
    Write,
}

/// Creates missing extensions, and applies any grants that have changed in the resource since the last call.
/// `session` must be connected to the database that [`super::ensure_database`] has created for `uid`.
pub async fn ensure_contents(
    session: &Session,
    uid: &str,
    database: &str,
    contents: &DatabaseContents,
) -> Result<(), DatabasesError> {
    let asked = |name: &String| contents.extensions.iter().any(|extension| extension.name == *name);
    let begun = count_attempts(session, uid, database, |begun| begun.retain(|name, _| asked(name))).await?;
    for extension in &contents.extensions {
        let Some(make) = creation_statement(session, extension, contents.trusted_only).await? else {
            continue;
        };
        let name = &extension.name;
        if begun.get(name).is_some_and(|crashes| *crashes >= MAX_CRASHES) {
            return Err(DatabasesError::CrashingExtension(name.clone()));
        }
        count_attempts(session, uid, database, |begun| *begun.entry(name.clone()).or_default() += 1).await?;
        let outcome = session.batch("create an extension", &make).await;
        // The attempt was counted in advance, but only crashes should count. So reset the count after a
        // success or an ordinary error. After a crash, the reset itself fails and the attempt stays counted.
        let noted =
            count_attempts(session, uid, database, |begun| begun.retain(|other, _| other != name)).await;
        outcome?;
        noted?;
    }
    in_transaction(session, update_grants(session, uid, database, &contents.grants)).await
}

/// Applies `change` to the number of unfinished `CREATE EXTENSION` attempts per extension, and returns the
/// new counts. The counts are stored in the `Registry`, inside PostgreSQL, so that they survive a failover.
/// Otherwise each new leader would retry an extension that crashes PostgreSQL.
async fn count_attempts(
    session: &Session,
    uid: &str,
    database: &str,
    change: impl FnOnce(&mut BTreeMap<String, u8>),
) -> Result<BTreeMap<String, u8>, DatabasesError> {
    in_transaction(session, async {
        let mut registry = Registry::read(session).await?;
        let Some(mut entry) = registry.of(uid, ObjectKind::Database, database).cloned() else {
            return Ok(BTreeMap::new());
        };
        change(&mut entry.begun);
        let begun = entry.begun.clone();
        registry.claim(session, uid, entry).await?;
        make_commit_wait(session).await?;
        Ok(begun)
    })
    .await
}

/// The statement that creates an extension; `None` if the extension is already installed.
async fn creation_statement(
    session: &Session,
    extension: &Extension,
    trusted_only: bool,
) -> Result<Option<String>, DatabasesError> {
    const WHAT: &str = "find an extension";
    const QUERY: &str = "SELECT installed_version IS NOT NULL, v.trusted, v.schema::text,
                                (SELECT pg_get_userbyid(datdba)::text FROM pg_database WHERE datname = current_database())
                           FROM pg_available_extensions e
                           JOIN pg_available_extension_versions v ON v.name = e.name AND v.version = e.default_version
                          WHERE e.name = $1::text::name";
    let name = &extension.name;
    let rows = session.rows(WHAT, QUERY, &[name]).await?;
    let Some(row) = rows.first() else { return Err(DatabasesError::NoExtension(name.clone())) };
    let (installed, trusted): (bool, bool) = (column(WHAT, row, 0)?, column(WHAT, row, 1)?);
    if installed {
        return Ok(None);
    }
    if trusted_only && !trusted {
        return Err(DatabasesError::UntrustedExtension(name.clone()));
    }
    // Some extensions can only be installed in one fixed schema.
    let fixed: Option<String> = column(WHAT, row, 2)?;
    let owner: String = column(WHAT, row, 3)?;
    let schema = match (extension.schema.as_deref(), &fixed) {
        (Some(schema), _) => Some(schema),
        (None, Some(_)) if trusted => None,
        (None, Some(fixed)) => {
            ensure_superuser_schema(session, fixed).await?;
            None
        }
        (None, None) if trusted => Some(PUBLIC),
        (None, None) => {
            ensure_superuser_schema(session, EXTENSIONS).await?;
            Some(EXTENSIONS)
        }
    };
    let schema_clause = schema.map(quote_identifier).transpose()?;
    let schema_clause = schema_clause.map(|schema| format!(" SCHEMA {schema}")).unwrap_or_default();
    let make = format!("CREATE EXTENSION IF NOT EXISTS {}{schema_clause}", quote_identifier(name)?);
    Ok(Some(if trusted {
        // With `SET LOCAL`, the session is the superuser again after a commit or a rollback.
        format!("SET LOCAL ROLE {}; {make}", quote_identifier(&owner)?)
    } else {
        make
    }))
}

/// Creates a schema for untrusted extensions, or checks that the superuser owns the existing one.
async fn ensure_superuser_schema(session: &Session, name: &str) -> Result<(), DatabasesError> {
    const WHAT: &str = "find the schema of extensions";
    const QUERY: &str =
        "SELECT pg_get_userbyid(nspowner)::text FROM pg_namespace WHERE nspname = $1::text::name";
    let rows = session.rows(WHAT, QUERY, &[&name]).await?;
    match rows.first().map(|row| column::<String>(WHAT, row, 0)).transpose()? {
        Some(owner) if owner == SUPERUSER => Ok(()),
        Some(owner) => Err(DatabasesError::ForeignSchema { schema: name.to_owned(), owner }),
        None => {
            let schema = quote_identifier(name)?;
            // Grant `USAGE` only on `EXTENSIONS`. Any other schema is an extension's fixed schema, and the
            // extension's own script grants the rights on it.
            let make = if name == EXTENSIONS {
                format!("CREATE SCHEMA {schema}; GRANT USAGE ON SCHEMA {schema} TO PUBLIC")
            } else {
                format!("CREATE SCHEMA {schema}")
            };
            Ok(session.batch("create the schema of extensions", &make).await?)
        }
    }
}

async fn update_grants(
    session: &Session,
    uid: &str,
    database: &str,
    wanted: &BTreeMap<String, Access>,
) -> Result<(), DatabasesError> {
    const OWNER: &str =
        "SELECT pg_get_userbyid(datdba)::text FROM pg_database WHERE datname = current_database()";
    let mut registry = Registry::read(session).await?;
    let Some(mut entry) = registry.of(uid, ObjectKind::Database, database).cloned() else { return Ok(()) };
    let owner: String = session.value("find the owner of a database", OWNER, &[]).await?;
    let before = entry.owner.replace(owner.clone());
    let same_owner = before.as_ref() == Some(&owner);
    if entry.grants == *wanted && (same_owner || wanted.is_empty()) {
        return Ok(());
    }
    let before = match before {
        Some(before) if role_exists(session, &before).await? => Some(before),
        _ => None,
    };
    let stays = |role: &str| same_owner && wanted.get(role) == entry.grants.get(role);
    let mut statements = Vec::new();
    for role in entry.grants.keys().filter(|role| !stays(role)) {
        if role == ALL_ROLES || role_exists(session, role).await? {
            statements.extend(revoke_statements(session, before.as_deref(), role).await?);
        }
    }
    for (role, access) in wanted.iter().filter(|(role, _)| !stays(role)) {
        statements.extend(grant_statements(&owner, role, *access)?);
    }
    session.batch("change rights on tables", &statements.join("; ")).await?;
    entry.grants.clone_from(wanted);
    registry.claim(session, uid, entry).await
}

/// Statements that grant rights on existing tables, and on those that the owner creates later.
fn grant_statements(owner: &str, role: &str, access: Access) -> Result<Vec<String>, DatabasesError> {
    let role = quote_identifier(role)?;
    let (tables, sequences) = match access {
        Access::Read => ("SELECT", "SELECT"),
        Access::Write => ("SELECT, INSERT, UPDATE, DELETE", "USAGE, SELECT"),
    };
    let later = default_privileges_of(owner)?;
    Ok(vec![
        format!("GRANT USAGE ON SCHEMA {PUBLIC} TO {role}"),
        format!("GRANT {tables} ON ALL TABLES IN SCHEMA {PUBLIC} TO {role}"),
        format!("GRANT {sequences} ON ALL SEQUENCES IN SCHEMA {PUBLIC} TO {role}"),
        format!("{later} GRANT {tables} ON TABLES TO {role}"),
        format!("{later} GRANT {sequences} ON SEQUENCES TO {role}"),
    ])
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
