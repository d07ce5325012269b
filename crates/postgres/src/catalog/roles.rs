//! Creates the members' roles, and the application's role and database. Every function is idempotent.
//!
//! A member's role may only replicate and call the functions that `pg_rewind` needs.
//!
//! The statements do not wait for standbys (`synchronous_commit = local`). So the caller must create the
//! application's role and database while the gate is closed, and may open it only after a quorum has flushed
//! the WAL of these statements (I13). Tested by `tests/servers/roles.rs`.

pub mod own_rights;
pub mod proxied_login;

use std::collections::BTreeSet;

use ha::Incarnation;
use tokio_postgres::error::SqlState;

use crate::catalog::databases::REGISTRY_ROLE;
use crate::catalog::passwords::{self, Account, MARKER_ROLES, StoredPassword};
use crate::replication::slots::Dropped;
use crate::server::quoting::{IdentifierError, quote_identifier};
use crate::server::session::{Session, SqlError, column};
use crate::settings::{MEMBER_GROUP, MONITOR_ROLE, SUPERUSER, TEAM_GROUP};

#[derive(Debug, thiserror::Error)]
pub enum RolesError {
    #[error("not a usable name")]
    Name(#[from] IdentifierError),
    #[error("the name {0:?} is the operator's own")]
    Reserved(String),
    #[error(
        "the role {role:?} has a name that the operator reserves, but the ordinary role {by:?} administers it; drop {role:?}"
    )]
    Administered { role: String, by: String },
    #[error("no random numbers for a salt")]
    Random,
    #[error("cannot make roles or databases")]
    Sql(#[from] SqlError),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Application {
    /// The role that owns the database.
    pub owner: String,
    pub database: String,
}

/// The functions that `pg_rewind` calls on its source server, according to its documentation (P22).
const REWIND_FUNCTIONS: &[&str] = &[
    "pg_ls_dir(text, boolean, boolean)",
    "pg_stat_file(text, boolean)",
    "pg_read_binary_file(text)",
    "pg_read_binary_file(text, bigint, bigint, boolean)",
];

/// Creates the group role to which the members' roles belong, and lets it execute `REWIND_FUNCTIONS`.
/// `session` must be connected to the database `postgres`.
pub async fn ensure_member_group(session: &Session) -> Result<(), RolesError> {
    let group = quote_identifier(MEMBER_GROUP)?;
    if !role_exists(session, MEMBER_GROUP).await? {
        session.batch("create the members' group", &format!("CREATE ROLE {group} NOLOGIN")).await?;
    }
    for function in REWIND_FUNCTIONS {
        const GRANTED: &str = "SELECT has_function_privilege($1::text::name, $2::text, 'EXECUTE')";
        let granted = session
            .value::<bool>("read a right", GRANTED, &[&MEMBER_GROUP, &format!("pg_catalog.{function}")])
            .await?;
        if !granted {
            let grant = format!("GRANT EXECUTE ON FUNCTION pg_catalog.{function} TO {group}");
            session.batch("grant what a rewind needs", &grant).await?;
        }
    }
    Ok(())
}

/// Creates a replication role for each of `members` that has none, and returns those members. Call
/// [`ensure_member_group`] first.
pub async fn ensure_member_roles(
    session: &Session,
    members: &BTreeSet<Incarnation>,
) -> Result<BTreeSet<Incarnation>, RolesError> {
    let mut made = BTreeSet::new();
    for member in members {
        let name = ha::types::application_name(*member);
        if role_exists(session, &name).await? {
            continue;
        }
        let create = format!(
            "CREATE ROLE {} LOGIN REPLICATION NOCREATEDB NOCREATEROLE PASSWORD NULL IN ROLE {}",
            quote_identifier(&name)?,
            quote_identifier(MEMBER_GROUP)?
        );
        session.batch("create a member's role", &create).await?;
        made.insert(*member);
    }
    Ok(made)
}

/// Creates the role for users' queries, if this is the primary. Returns whether the role exists.
pub async fn ensure_monitor_role(session: &Session) -> Result<bool, RolesError> {
    if role_exists(session, MONITOR_ROLE).await? {
        check_reserved_roles(session, Some(MONITOR_ROLE)).await?;
        own_rights::restore_monitor_settings(session).await?;
        return Ok(true);
    }
    if session.value("ask whether this is a standby", "SELECT pg_is_in_recovery()", &[]).await? {
        return Ok(false);
    }
    let create =
        format!("CREATE ROLE {} LOGIN PASSWORD NULL IN ROLE pg_monitor", quote_identifier(MONITOR_ROLE)?);
    session.batch("create the role for metrics", &create).await?;
    own_rights::restore_monitor_settings(session).await?;
    Ok(true)
}

/// Fails if a role with `CREATEROLE` has taken the name `only`, or else any name that the agent may need.
pub(crate) async fn check_reserved_roles(session: &Session, only: Option<&str>) -> Result<(), RolesError> {
    const WHAT: &str = "find who administers the operator's roles";
    const QUERY: &str = "SELECT pg_get_userbyid(roleid)::text, rolname::text
                           FROM pg_auth_members JOIN pg_roles r ON r.oid = member
                          WHERE admin_option AND NOT rolsuper AND roleid >= 16384 ORDER BY 1, 2";
    for row in &session.rows(WHAT, QUERY, &[]).await? {
        let role: String = column(WHAT, row, 0)?;
        if only.map_or_else(|| is_reserved_role(&role), |only| only == role) {
            return Err(RolesError::Administered { role, by: column(WHAT, row, 1)? });
        }
    }
    Ok(())
}

pub async fn member_roles(session: &Session) -> Result<BTreeSet<Incarnation>, RolesError> {
    const WHAT: &str = "list the members' roles";
    let rows = session
        .rows(WHAT, "SELECT rolname::text FROM pg_roles WHERE rolreplication AND rolcanlogin", &[])
        .await?;
    let mut members = BTreeSet::new();
    for row in &rows {
        let name: String = column(WHAT, row, 0)?;
        members.extend(crate::replication::standbys::member_of(&name));
    }
    Ok(members)
}

pub async fn drop_member_role(session: &Session, member: Incarnation) -> Result<(), RolesError> {
    let name = quote_identifier(&ha::types::application_name(member))?;
    session.batch("drop a member's role", &format!("DROP ROLE IF EXISTS {name}")).await?;
    Ok(())
}

/// Drops the replication roles (`m_…`) of members not in `members`. A role that has a session or owns objects
/// is kept and reported as in use.
///
/// A member cannot stream or clone without its role. So call this on the primary with the same `members` as
/// [`crate::replication::slots::drop_slots_except`].
pub async fn drop_roles_except(
    session: &Session,
    members: &BTreeSet<Incarnation>,
) -> Result<Dropped, RolesError> {
    const STREAMS: &str = "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE usename = $1::text::name)";
    let mut outcome = Dropped::default();
    for member in member_roles(session).await?.difference(members) {
        let name = ha::types::application_name(*member);
        let used = session.value::<bool>("find a member's sessions", STREAMS, &[&name]).await?;
        let dropped = !used
            && match drop_member_role(session, *member).await {
                Ok(()) => true,
                Err(RolesError::Sql(error))
                    if error.code() == Some(&SqlState::DEPENDENT_OBJECTS_STILL_EXIST) =>
                {
                    false
                }
                Err(error) => return Err(error),
            };
        let list = if dropped { &mut outcome.dropped } else { &mut outcome.in_use };
        list.insert(*member);
    }
    Ok(outcome)
}

/// Creates the application's role, password and database in a new cluster. True if anything has changed.
///
/// Setting the password is the last step. Once that step has succeeded, this function does nothing, even if a
/// user drops, renames or reassigns the role or the database. [`passwords::apply`] sets later passwords.
///
/// The database `postgres` always exists, and most tools use it by default. If `application.database` is
/// `postgres`, the application's role becomes the owner of that database. The agent can still connect there
/// safely, because its `search_path` contains no user schema (`session.rs`).
pub async fn ensure_application(
    session: &Session,
    application: &Application,
    password: &str,
) -> Result<bool, RolesError> {
    if is_reserved_role(&application.owner) {
        return Err(RolesError::Reserved(application.owner.clone()));
    }
    if ["template0", "template1"].contains(&application.database.as_str()) {
        return Err(RolesError::Reserved(application.database.clone()));
    }
    let account = Account::Application(&application.owner);
    if StoredPassword::read(session, account).await?.was_applied() {
        return Ok(false);
    }
    let owner = quote_identifier(&application.owner)?;
    let database = quote_identifier(&application.database)?;
    if !role_exists(session, &application.owner).await? {
        let make = format!("CREATE ROLE {owner} LOGIN NOSUPERUSER NOREPLICATION NOCREATEDB NOCREATEROLE");
        session.batch("create the application's role", &make).await?;
    }
    let there = "SELECT EXISTS (SELECT FROM pg_database WHERE datname = $1::text::name)";
    if !session.value::<bool>("find the database", there, &[&application.database]).await? {
        let make = format!("CREATE DATABASE {database} OWNER {owner}");
        session.batch("create the application's database", &make).await?;
    } else if application.database == SUPERUSER && is_owned_by_superuser(session, SUPERUSER).await? {
        let give = format!("ALTER DATABASE {database} OWNER TO {owner}");
        session.batch("make the application the owner of its database", &give).await?;
    }
    passwords::apply(session, account, password).await
}

async fn is_owned_by_superuser(session: &Session, database: &str) -> Result<bool, SqlError> {
    const QUERY: &str =
        "SELECT pg_get_userbyid(datdba) = $2::text::name FROM pg_database WHERE datname = $1::text::name";
    session.value("find the database's owner", QUERY, &[&database, &SUPERUSER]).await
}

fn is_reserved_role(name: &str) -> bool {
    name == SUPERUSER
        || name == MEMBER_GROUP
        || name == MONITOR_ROLE
        || MARKER_ROLES.contains(&name)
        || name == REGISTRY_ROLE
        || name == TEAM_GROUP
        || name == crate::replication::logical_slots::lost::SLOTS_ROLE
        || name.starts_with("pg_")
        || crate::replication::standbys::member_of(name).is_some()
}

pub async fn role_exists(session: &Session, role: &str) -> Result<bool, SqlError> {
    const QUERY: &str = "SELECT EXISTS (SELECT FROM pg_roles WHERE rolname = $1::text::name)";
    session.value("find a role", QUERY, &[&role]).await
}
