//! Grants and revokes the right to connect to a database. [`teams`] and [`survey`] have the stricter rules for the
//! roles of teams.
//!
//! Tested by `tests/servers/databases/applications.rs`.

pub(super) mod survey;
pub(super) mod teams;

use super::registry::RegistryEntry;
use super::{ALL_ROLES, DatabasesError, contents::database_owner};
use crate::catalog::roles::ensure_monitor_role;
use crate::server::quoting::quote_identifier;
use crate::server::session::Session;
use crate::settings::MONITOR_ROLE;

const WHAT: &str = "change who may connect";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Connect {
    Granted,
    Public,
}

/// A database is created closed, because `CREATE DATABASE` lets everybody connect.
pub(super) async fn open_new(
    session: &Session,
    database: &str,
    is_private: bool,
) -> Result<(), DatabasesError> {
    let name = quote_identifier(database)?;
    if is_private {
        session.batch(WHAT, &format!("REVOKE CONNECT ON DATABASE {name} FROM PUBLIC")).await?;
    }
    Ok(session.batch(WHAT, &format!("ALTER DATABASE {name} ALLOW_CONNECTIONS true")).await?)
}

/// Follows `entry.grants`, in the transaction that stores `entry`. What SQL has granted to a role stays.
pub(super) async fn update(
    session: &Session,
    entry: &mut RegistryEntry,
    wanted: Option<Connect>,
) -> Result<(), DatabasesError> {
    let (database, owner) = (&entry.name, database_owner(session).await?);
    for role in entry.connecting.iter().filter(|role| !entry.grants.contains_key(*role) && **role != owner) {
        set_right(session, database, role, false).await?;
    }
    // A role's own right has merged with the owner's, and would leave with that.
    entry.connecting.retain(|role| entry.grants.contains_key(role) && *role != owner);
    let Some(wanted) = wanted else { return Ok(()) };
    let is_open = wanted == Connect::Public || entry.grants.contains_key(ALL_ROLES);
    set_right(session, database, ALL_ROLES, is_open).await?;
    if wanted == Connect::Granted {
        ensure_monitor_role(session).await?;
        set_right(session, database, MONITOR_ROLE, true).await?;
        for role in entry.grants.keys() {
            if !entry.connecting.contains(role) && set_right(session, database, role, true).await? {
                entry.connecting.insert(role.clone());
            }
        }
    }
    Ok(())
}

/// Whether the database's privileges have an entry of the role's own.
pub(super) async fn has_right(session: &Session, role: &str) -> Result<bool, DatabasesError> {
    const QUERY: &str = "SELECT EXISTS (
        SELECT FROM pg_database, aclexplode(coalesce(datacl, acldefault('d', datdba)))
         WHERE datname = current_database() AND privilege_type = 'CONNECT'
           AND CASE grantee WHEN 0 THEN 'public' ELSE pg_get_userbyid(grantee)::text END = $1)";
    Ok(session.value(WHAT, QUERY, &[&role]).await?)
}

/// Returns whether that has changed the role's own entry in the database's privileges.
async fn set_right(
    session: &Session,
    database: &str,
    role: &str,
    wanted: bool,
) -> Result<bool, DatabasesError> {
    let differs = has_right(session, role).await? != wanted;
    if differs {
        change_right(session, database, role, wanted).await?;
    }
    Ok(differs)
}

async fn change_right(
    session: &Session,
    database: &str,
    role: &str,
    wanted: bool,
) -> Result<(), DatabasesError> {
    let (verb, preposition) = if wanted { ("GRANT", "TO") } else { ("REVOKE", "FROM") };
    let (database, role) = (quote_identifier(database)?, quote_identifier(role)?);
    Ok(session.batch(WHAT, &format!("{verb} CONNECT ON DATABASE {database} {preposition} {role}")).await?)
}
