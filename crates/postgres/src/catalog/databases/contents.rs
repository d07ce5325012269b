//! Applies what a PostgresDatabase declares inside its database: [`super::extensions`] and [`super::grants`].
//!
//! Tested by `tests/servers/databases.rs`.

use std::collections::{BTreeMap, BTreeSet};

use super::extensions::ensure_extensions;
use super::grants::lost_grants::check_grants;
use super::grants::{Grant, update_grants};
use super::{ALL_ROLES, Connect, DatabasesError, Tenant, UnexpectedRole, Verdict, in_transaction};
use crate::server::quoting::quote_identifier;
use crate::server::session::{Session, SqlError};

/// The default schema for trusted extensions and for grants.
pub(super) const PUBLIC: &str = "public";

/// The extensions and grants that a PostgresDatabase declares for its database.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DatabaseContents {
    pub extensions: Vec<Extension>,
    /// Whether to refuse extensions that only a superuser can create.
    pub trusted_only: bool,
    /// The exceptions from `trusted_only`.
    pub allowed_extensions: BTreeSet<String>,
    /// The extensions that another member may lack.
    pub withheld_extensions: BTreeSet<String>,
    /// The default schema of `extensions` and of their requirements.
    pub extension_schema: Option<String>,
    pub schemas: Vec<String>,
    pub connect: Option<Connect>,
    /// For each role name, the role's rights on tables.
    pub grants: BTreeMap<String, Grant>,
    /// The same as in the database's [`super::Claim`].
    pub tenant: Option<Tenant>,
    /// The same as in the database's [`super::Claim`].
    pub generation: Option<i64>,
}

impl DatabaseContents {
    pub fn is_empty(&self) -> bool {
        self.extensions.is_empty()
            && self.grants.is_empty()
            && self.schemas.is_empty()
            && self.connect.is_none()
    }

    /// Whether the manifest says that every role may connect, which includes the roles of all teams.
    pub(super) fn admits_everybody(&self) -> bool {
        self.connect == Some(Connect::Public) || self.grants.contains_key(ALL_ROLES)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Extension {
    pub name: String,
    pub schema: Option<String>,
    /// `None` creates the default version, and leaves an installed one as it is.
    pub version: Option<String>,
}

/// Creates missing schemas and extensions, and applies any grants that have changed in the resource since the last call.
/// An extension that fails does not hold back the grants.
/// `session` must be connected to the database that [`super::ensure_database`] has created for `uid`.
///
/// Returns a role that keeps its rights although the manifest does not name its namespace.
pub async fn ensure_contents(
    session: &Session,
    uid: &str,
    database: &str,
    contents: &DatabaseContents,
) -> Result<Option<UnexpectedRole>, DatabasesError> {
    let schemas = ensure_schemas(session, &contents.schemas).await;
    let extensions = ensure_extensions(session, uid, database, contents).await;
    let grants = ensure_grants(session, uid, database, contents).await;
    schemas.and(extensions).and(grants)
}

async fn ensure_schemas(session: &Session, schemas: &[String]) -> Result<(), DatabasesError> {
    let (owner, before) = (database_owner(session).await?, owners_schemas(session, schemas).await?);
    for schema in schemas.iter().filter(|schema| !before.contains(schema)) {
        let (role, schema) = (quote_identifier(&owner)?, quote_identifier(schema)?);
        session
            .batch(
                "apply spec.schemas",
                &format!("SET LOCAL ROLE {role}; CREATE SCHEMA IF NOT EXISTS {schema}"),
            )
            .await?;
    }
    let after = owners_schemas(session, schemas).await?;
    match schemas.iter().find(|schema| !after.contains(schema)) {
        Some(schema) => Err(DatabasesError::SchemaOfOtherOwner { schema: schema.clone(), owner }),
        None => Ok(()),
    }
}

/// Those of `schemas` that belong to the database's owner, or to a role whose rights it has.
pub(super) async fn owners_schemas(session: &Session, schemas: &[String]) -> Result<Vec<String>, SqlError> {
    const QUERY: &str = "SELECT ARRAY(SELECT nspname::text FROM pg_namespace, pg_database
        WHERE datname = current_database() AND nspname::text = ANY ($1::text[]) AND pg_has_role(datdba, nspowner, 'USAGE'))";
    session.value("find the schemas of the database's owner", QUERY, &[&schemas]).await
}

async fn ensure_grants(
    session: &Session,
    uid: &str,
    database: &str,
    contents: &DatabaseContents,
) -> Result<Option<UnexpectedRole>, DatabasesError> {
    let unexpected = in_transaction(session, update_grants(session, uid, database, contents)).await?;
    match unexpected.into_iter().min_by_key(|role| role.verdict == Verdict::Kept) {
        Some(role) if role.verdict != Verdict::Kept => Err(DatabasesError::UnexpectedRole(role)),
        kept => check_grants(session, database, contents).await.map(|()| kept),
    }
}

/// The owner of the session's database.
pub(super) async fn database_owner(session: &Session) -> Result<String, SqlError> {
    const QUERY: &str =
        "SELECT pg_get_userbyid(datdba)::text FROM pg_database WHERE datname = current_database()";
    session.value("find the owner of a database", QUERY, &[]).await
}
