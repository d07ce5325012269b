//! Applies what a PostgresDatabase declares inside its database: [`super::extensions`] and [`super::grants`].
//!
//! Tested by `tests/servers/databases.rs`.

use std::collections::BTreeMap;

use super::extensions::ensure_extensions;
use super::grants::{Grant, revoke_mistaken_grants, update_grants};
use super::lost_grants::check_grants;
use super::{DatabasesError, Tenant, UnexpectedRole, Verdict, in_transaction};
use crate::server::session::{Session, SqlError};

/// The default schema for trusted extensions. A resource's grants cover only the tables in this schema.
pub(super) const PUBLIC: &str = "public";

/// The extensions and grants that a PostgresDatabase declares for its database.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DatabaseContents {
    pub extensions: Vec<Extension>,
    /// Whether to refuse extensions that only a superuser can create.
    pub trusted_only: bool,
    /// For each role name, the role's rights on the tables in the schema `public`.
    pub grants: BTreeMap<String, Grant>,
    /// The same as in the database's [`super::Claim`].
    pub tenant: Option<Tenant>,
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
    /// `None` creates the default version, and leaves an installed one as it is.
    pub version: Option<String>,
}

/// Creates missing extensions, and applies any grants that have changed in the resource since the last call.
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
    revoke_mistaken_grants(session, uid, database, contents).await?;
    let extensions = ensure_extensions(session, uid, database, contents).await;
    let grants = ensure_grants(session, uid, database, contents).await;
    extensions.and(grants)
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
