//! Lets applications use the extensions in the schema `extensions` without naming that schema.
//!
//! The schema comes last in the database's `search_path`, so that it changes the meaning of no name and new
//! tables go where they went before. A `search_path` that somebody has set is reported and never changed.
//!
//! Tested by `tests/servers/databases/extensions.rs`.

use super::contents::database_owner;
use super::extensions::EXTENSIONS;
use super::registry::Registry;
use super::{DatabasesError, ObjectKind, in_transaction};
use crate::server::quoting::{quote_identifier, split_names};
use crate::server::session::{Session, SqlError, column};

/// PostgreSQL's default.
pub const DEFAULT_PATH: &str = r#""$user", public"#;

/// Does nothing unless one of `extensions` is in the schema `extensions`.
pub(super) async fn ensure_in_search_path(
    session: &Session,
    uid: &str,
    database: &str,
    extensions: &[String],
    grantees: &[&String],
) -> Result<(), DatabasesError> {
    const WHAT: &str = "find the schema of extensions";
    const QUERY: &str = "SELECT extname::text, has_schema_privilege($3::text::name, n.oid, 'USAGE')
                           FROM pg_extension JOIN pg_namespace n ON n.oid = extnamespace
                          WHERE extname::text = ANY ($1::text[]) AND nspname = $2::text::name ORDER BY 1 LIMIT 1";
    let owner = database_owner(session).await?;
    let rows = session.rows(WHAT, QUERY, &[&extensions, &EXTENSIONS, &owner]).await?;
    let Some(row) = rows.first() else { return Ok(()) };
    let extension: String = column(WHAT, row, 0)?;
    in_transaction(session, append_once(session, uid, database)).await?;
    if !column::<bool>(WHAT, row, 1)? {
        return Err(DatabasesError::ClosedExtensionSchema { extension, owner });
    }
    let of_database = database_path(session).await?.unwrap_or_else(|| DEFAULT_PATH.to_owned());
    let mut paths = vec![(ObjectKind::Database, database, Some(of_database))];
    for role in std::iter::once(&owner).chain(grantees.iter().copied()) {
        paths.push((ObjectKind::Role, role, role_path(session, role).await?));
    }
    for (kind, name, path) in paths {
        let finds =
            |path: &String| split_names(path).is_some_and(|all| all.iter().any(|it| it == EXTENSIONS));
        if let Some(path) = path.filter(|path| !finds(path)) {
            return Err(DatabasesError::NotInSearchPath { extension, kind, name: name.to_owned(), path });
        }
    }
    Ok(())
}

/// The names of the extensions in the schema `extensions`, separated by commas.
pub async fn list_in_extensions(session: &Session) -> Result<Option<String>, SqlError> {
    const QUERY: &str = "SELECT string_agg(extname, ', ' ORDER BY extname) FROM pg_extension
                           JOIN pg_namespace n ON n.oid = extnamespace WHERE nspname = $1::text::name";
    session.value("list the extensions in their schema", QUERY, &[&EXTENSIONS]).await
}

/// Sets the path only once, so that a `RESET` by SQL stays too.
async fn append_once(session: &Session, uid: &str, database: &str) -> Result<(), DatabasesError> {
    let mut registry = Registry::read(session).await?;
    let Some(mut entry) = registry.of(uid, ObjectKind::Database, database).cloned() else { return Ok(()) };
    if entry.has_set_search_path || database_path(session).await?.is_some() {
        return Ok(());
    }
    let set = format!(
        "ALTER DATABASE {} SET search_path = {DEFAULT_PATH}, {EXTENSIONS}",
        quote_identifier(database)?
    );
    session.batch("set the search_path of a database", &set).await?;
    entry.has_set_search_path = true;
    registry.claim(session, uid, entry).await
}

/// The path that is set for this database, or else for the whole server. `None` if PostgreSQL's default applies.
pub(super) async fn database_path(session: &Session) -> Result<Option<String>, SqlError> {
    const QUERY: &str = "SELECT coalesce(
        (SELECT substr(setting, strpos(setting, '=') + 1) FROM pg_db_role_setting, unnest(setconfig) AS setting
          WHERE setrole = 0 AND starts_with(setting, 'search_path=')
            AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
          ORDER BY setdatabase DESC LIMIT 1),
        nullif((SELECT setting FROM pg_file_settings WHERE lower(name) = 'search_path' ORDER BY seqno DESC LIMIT 1),
               $1))";
    session.value("read the search_path of a database", QUERY, &[&DEFAULT_PATH]).await
}

/// The path that is set for the role, which replaces that of the database.
pub(super) async fn role_path(session: &Session, role: &str) -> Result<Option<String>, SqlError> {
    const QUERY: &str = "SELECT
        (SELECT substr(setting, strpos(setting, '=') + 1) FROM pg_db_role_setting, unnest(setconfig) AS setting
          WHERE setrole = (SELECT oid FROM pg_roles WHERE rolname = $1::text::name)
            AND starts_with(setting, 'search_path=')
            AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
          ORDER BY setdatabase DESC LIMIT 1)";
    session.value("read the search_path of a role", QUERY, &[&role]).await
}
