//! Finds out whether a restored server has the application's database and role.

use crate::catalog::roles::Application;
use crate::server::session::{Session, SqlError, column};

/// Whether the role exists, and the database exists and accepts connections.
pub async fn has_application(session: &Session, application: &Application) -> Result<bool, SqlError> {
    const QUERY: &str = "SELECT EXISTS (SELECT FROM pg_roles WHERE rolname = $1::text::name)
        AND EXISTS (SELECT FROM pg_database WHERE datname = $2::text::name AND datconnlimit <> -2)";
    let Application { owner, database } = application;
    session.value("look for the application's database", QUERY, &[owner, database]).await
}

/// Lists the oldest databases that users have created, each with its owner.
pub async fn list_applications(session: &Session) -> Result<Vec<Application>, SqlError> {
    const WHAT: &str = "list the databases";
    const QUERY: &str = "SELECT pg_get_userbyid(datdba)::text, datname::text FROM pg_database
        WHERE NOT datistemplate AND datname <> 'postgres' AND datconnlimit <> -2 ORDER BY oid LIMIT 5";
    let rows = session.rows(WHAT, QUERY, &[]).await?;
    rows.iter()
        .map(|row| Ok(Application { owner: column(WHAT, row, 0)?, database: column(WHAT, row, 1)? }))
        .collect()
}
