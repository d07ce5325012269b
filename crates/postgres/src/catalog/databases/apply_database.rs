//! Applies one PostgresDatabase: the steps in their order, and what still happens when one of them fails.
//!
//! Tested by `tests/servers/databases/edits.rs` and `tests/servers/databases/series.rs`.

use super::grants::revocations::{has_rights_to_withdraw, withdraw_from_teams, withdraw_grants};
use super::owner::change_owner;
use super::{
    DatabaseContents, DatabaseSpec, DatabasesError, UnexpectedRole, ensure_contents, ensure_database,
    ensure_database_options, list_in_extensions,
};
use crate::server::session::{ConnectError, Session};

#[derive(Debug, Default)]
pub struct AppliedDatabase {
    /// A role that keeps its rights although the manifest does not name its namespace.
    pub kept_role: Option<UnexpectedRole>,
    /// The names of the extensions in the schema `extensions`.
    pub in_extensions: Option<String>,
}

/// `enter` opens a session in the database. Each is used once, because the database's owner is not trusted.
///
/// An edit is first tried as a whole, so that a client that swaps one right for another always has one of them.
pub async fn apply_database<Entering>(
    session: &Session,
    enter: impl Fn() -> Entering,
    database: &DatabaseSpec,
    contents: &DatabaseContents,
) -> Result<AppliedDatabase, DatabasesError>
where
    Entering: Future<Output = Result<Session, ConnectError>>,
{
    let result = Box::pin(ensure_everything(session, &enter, database, contents)).await;
    if result.as_ref().is_err_and(DatabasesError::leaves_session_idle)
        && let Err(error) = withdraw_from_database(session, &enter, database, contents).await
    {
        tracing::warn!(resource = database.claim.uid, %error, "cannot revoke the rights that an edit removes");
    }
    result
}

async fn ensure_everything<Entering>(
    session: &Session,
    enter: impl Fn() -> Entering,
    database: &DatabaseSpec,
    contents: &DatabaseContents,
) -> Result<AppliedDatabase, DatabasesError>
where
    Entering: Future<Output = Result<Session, ConnectError>>,
{
    let ensured = ensure_database(session, database).await?;
    if let Some(former) = &ensured.former_owner {
        change_owner(&enter().await?, database, former, contents).await?;
    }
    // The parameters come first, because the extensions depend on `search_path`.
    let options = ensure_database_options(session, database).await;
    let inside = async {
        if !ensured.has_contents && contents.is_empty() {
            withdraw_from_teams(session, database, contents).await?;
            return Ok(AppliedDatabase::default());
        }
        let inside = enter().await?;
        let kept_role = ensure_contents(&inside, &database.claim.uid, &database.name, contents).await?;
        Ok(AppliedDatabase { kept_role, in_extensions: list_in_extensions(&inside).await? })
    };
    let applied = options.and(inside.await)?;
    Ok(AppliedDatabase { kept_role: ensured.kept_owner.or(applied.kept_role), ..applied })
}

/// Takes away the rights that a refused resource no longer gives, and changes nothing else.
pub async fn withdraw_from_database<Entering>(
    session: &Session,
    enter: impl Fn() -> Entering,
    database: &DatabaseSpec,
    contents: &DatabaseContents,
) -> Result<(), DatabasesError>
where
    Entering: Future<Output = Result<Session, ConnectError>>,
{
    if has_rights_to_withdraw(session, database, contents).await? {
        withdraw_grants(&enter().await?, database, contents).await?;
    }
    withdraw_from_teams(session, database, contents).await
}
