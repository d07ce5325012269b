//! Applies an edit of `spec.owner`: the new owner gets the database and what the former owner has in it, in one
//! transaction. `REASSIGN OWNED` will not do, because it also moves the role's other databases.
//!
//! Tested by `tests/servers/databases/owners.rs` and `tests/servers/databases/series.rs`.

mod default_privileges;
mod lock_waits;
mod owned_objects;
mod policies;
mod role_settings;

use std::collections::BTreeSet;

use super::grants::revocations::revoke_from_owners;
use super::grants::{check_grantees, update_grants};
use super::registry::Registry;
use super::{
    DatabaseContents, DatabaseSpec, DatabasesError, ExistingRole, Home, ObjectKind, home_of, in_transaction,
};
use crate::server::quoting::quote_identifier;
use crate::server::session::{Session, SqlError};
use default_privileges::move_default_privileges;
use lock_waits::{LockWindow, Retries};
use owned_objects::{OwnedObjects, most_locks};
use policies::extend_policies;
use role_settings::{copy_settings, search_path_statements};

const WHAT: &str = "change the owner of a database";

/// Why the objects of a database's former owner are not moved.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OwnerObstacle {
    #[error("the role {0:?} is not known to be of this namespace")]
    OtherNamespace(String),
    /// Views, triggers and index expressions would run with the rights of the privileged role, or without them.
    #[error("the role {0:?} is privileged")]
    Privileged(String),
    /// Whoever may call such a function would get the rights of the new owner.
    #[error("the function {0} is SECURITY DEFINER")]
    SecurityDefiner(String),
    /// An edit back would move those objects as well.
    #[error("the role {0:?} owns objects in the database already")]
    OwnsObjects(String),
    /// Their locks would leave too few for the applications, and for the standbys, which replay them.
    #[error("they need over half of the free lock table")]
    TooManyObjects,
}

/// `session` must be connected to the database. If `former` has no objects there, nothing is refused.
pub(super) async fn change_owner(
    session: &Session,
    database: &DatabaseSpec,
    former: &str,
    contents: &DatabaseContents,
) -> Result<(), DatabasesError> {
    let mut retries = Retries::new();
    loop {
        let change = Box::pin(try_change(session, database, former, contents, retries.contended()));
        let Err(error) = in_transaction(session, change).await else { return Ok(()) };
        retries.wait_after(error).await?;
    }
}

/// Runs in a transaction, and locks the `contended` objects first.
async fn try_change(
    session: &Session,
    database: &DatabaseSpec,
    former: &str,
    contents: &DatabaseContents,
    contended: &[String],
) -> Result<(), DatabasesError> {
    let (uid, new) = (&database.claim.uid, database.owner.as_str());
    // An edit that is bound to fail must not lock all tables at each attempt.
    check_grantees(session, uid, &database.name, contents).await?;
    let most = most_locks(session).await?;
    let objects = OwnedObjects::read(session, former, most).await?;
    let give =
        format!("ALTER DATABASE {} OWNER TO {}", quote_identifier(&database.name)?, quote_identifier(new)?);
    let obstacle = find_obstacle(session, database, former, &objects, most).await?;
    if let Some(obstacle) = obstacle.clone().filter(|_| !objects.is_empty()) {
        let mut last = search_path_statements(session, database, former).await?;
        last.push(give);
        let sql = objects.advice(session, (former, new), most, &last.join("; ")).await?;
        return Err(DatabasesError::OwnerNotChanged { former: former.to_owned(), obstacle, sql });
    }
    // PostgreSQL merges what these two roles were granted into the owner's own rights.
    revoke_from_owners(session, uid, &database.name, contents, &BTreeSet::from([former, new])).await?;
    // The second case is that of objects which a superuser has moved.
    if matches!(obstacle, None | Some(OwnerObstacle::OwnsObjects(_))) {
        copy_settings(session, database, former).await?;
    }
    if obstacle.is_none() {
        objects.give_to(session, new, contended, &LockWindow::open(session).await?).await?;
        extend_policies(session, former, new).await?;
        move_default_privileges(session, former, new).await?;
        check_moved(session, former, new, &objects, most).await?;
        record_owner(session, database).await?;
    }
    session.batch(WHAT, &give).await?;
    // A role of another namespace may just have lost the rights that it was allowed to keep.
    check_grantees(session, uid, &database.name, contents).await?;
    update_grants(session, uid, &database.name, contents).await.map(drop)
}

async fn find_obstacle(
    session: &Session,
    database: &DatabaseSpec,
    former: &str,
    objects: &OwnedObjects,
    most: usize,
) -> Result<Option<OwnerObstacle>, DatabasesError> {
    let new = &database.owner;
    if ExistingRole::read(session, new).await?.is_none() {
        return Err(DatabasesError::MissingRole { field: "owner", role: new.clone() });
    }
    let registry = Registry::read(session).await?;
    for role in [former, new] {
        if ExistingRole::read(session, role).await?.is_some_and(|role| role.reaches_beyond_its_objects()) {
            return Ok(Some(OwnerObstacle::Privileged(role.to_owned())));
        }
        let is_own = match &database.claim.tenant {
            Some(tenant) => home_of(session, &registry, tenant, role).await? == Home::of(tenant),
            None => false,
        };
        if !is_own {
            return Ok(Some(OwnerObstacle::OtherNamespace(role.to_owned())));
        }
    }
    if let Some(function) = find_security_definer(session, former).await? {
        return Ok(Some(OwnerObstacle::SecurityDefiner(function)));
    }
    if !OwnedObjects::read(session, new, 0).await?.is_empty() {
        return Ok(Some(OwnerObstacle::OwnsObjects(new.clone())));
    }
    Ok((objects.locks() > most).then_some(OwnerObstacle::TooManyObjects))
}

async fn find_security_definer(session: &Session, role: &str) -> Result<Option<String>, SqlError> {
    const QUERY: &str =
        "SELECT min(p.oid::regprocedure::text) FROM pg_proc p JOIN pg_roles r ON r.oid = proowner
                          WHERE prosecdef AND rolname = $1::text::name";
    session.value("find SECURITY DEFINER functions", QUERY, &[&role]).await
}

/// The statements name the objects, and the application can rename a schema or change a function after they were
/// listed. Without this check, the superuser could hand over somebody else's table of the same name.
async fn check_moved(
    session: &Session,
    former: &str,
    new: &str,
    listed: &OwnedObjects,
    most: usize,
) -> Result<(), DatabasesError> {
    let is_as_listed = OwnedObjects::read(session, new, most).await?.is_subset(listed)
        && OwnedObjects::read(session, former, 0).await?.is_empty()
        && find_security_definer(session, new).await?.is_none();
    if is_as_listed { Ok(()) } else { Err(DatabasesError::OwnerChangeOvertaken) }
}

/// The default privileges of `grants` have moved, so the other roles in it need not lose and regain their rights.
async fn record_owner(session: &Session, database: &DatabaseSpec) -> Result<(), DatabasesError> {
    let uid = &database.claim.uid;
    let mut registry = Registry::read(session).await?;
    let Some(mut entry) = registry.of(uid, ObjectKind::Database, &database.name).cloned() else {
        return Ok(());
    };
    entry.owner = Some(database.owner.clone());
    registry.claim(session, uid, entry).await
}
