//! Gives the operator's roles the rights and settings with which they log in, and restores them after a change
//! by SQL. Nothing is written unless it differs. Tested by `backups::users-settings` in the layer `agent`.

use super::RolesError;
use crate::files::binaries::Major;
use crate::replication::standbys::member_of;
use crate::server::quoting::{quote_identifier, quote_literal};
use crate::server::session::{Session, SqlError, column};
use crate::settings::own_sessions::SessionSettings;
use crate::settings::{MEMBER_GROUP, MONITOR_ROLE, SUPERUSER};

const READ: &str = "read the rights of the operator's roles";
const WRITE: &str = "give the operator's roles their rights";

/// Needs a primary on which [`super::ensure_member_group`] has run.
pub async fn restore_member_rights(session: &Session) -> Result<(), RolesError> {
    // Anybody with `CREATEROLE` can choose a name like a member's, so only roles in the group count.
    const DIFFERING: &str = "SELECT ARRAY(
        SELECT rolname::text FROM pg_roles
         WHERE oid IN (SELECT member FROM pg_auth_members WHERE roleid = $1::text::regrole)
           AND (rolcanlogin AND rolreplication AND rolinherit AND rolconnlimit = -1
                AND rolconfig @> $2::text[]) IS NOT TRUE)";
    let settings = SessionSettings::of_member_role(major_of(session).await?);
    let roles: Vec<String> = session.value(READ, DIFFERING, &[&MEMBER_GROUP, &as_stored(&settings)]).await?;
    for role in roles.iter().filter(|role| member_of(role).is_some()) {
        let alter = format!(
            "ALTER ROLE {} LOGIN REPLICATION INHERIT CONNECTION LIMIT -1; {}",
            quote_identifier(role)?,
            storing_statements(role, &settings)?
        );
        session.batch(WRITE, &alter).await?;
    }
    restore_group_rights(session).await
}

async fn restore_group_rights(session: &Session) -> Result<(), RolesError> {
    // `has_database_privilege` would count the right of PUBLIC, which users may revoke. PostgreSQL 15 has no
    // reserved connections.
    const LACKING: &str = "
        SELECT NOT EXISTS (SELECT FROM pg_database, aclexplode(datacl) WHERE datname = $2::text::name
                              AND grantee = $1::text::regrole AND privilege_type = 'CONNECT'),
               pg_has_role($1::text::name, to_regrole('pg_use_reserved_connections')::oid, 'MEMBER') IS FALSE";
    let group = quote_identifier(MEMBER_GROUP)?;
    let lacking = session.row(READ, LACKING, &[&MEMBER_GROUP, &SUPERUSER]).await?;
    if column(READ, &lacking, 0)? {
        session.batch(WRITE, &format!("GRANT CONNECT ON DATABASE {SUPERUSER} TO {group}")).await?;
    }
    if column(READ, &lacking, 1)? {
        session.batch(WRITE, &format!("GRANT pg_use_reserved_connections TO {group}")).await?;
    }
    Ok(())
}

/// Does nothing on a standby.
pub(super) async fn restore_monitor_settings(session: &Session) -> Result<(), RolesError> {
    const DIFFERS: &str = "SELECT NOT pg_is_in_recovery() AND NOT coalesce(rolconfig, '{}') @> $2::text[]
                             FROM pg_roles WHERE rolname = $1::text::name";
    let settings = SessionSettings::of_monitor_role(major_of(session).await?);
    if session.value(READ, DIFFERS, &[&MONITOR_ROLE, &as_stored(&settings)]).await? {
        session.batch(WRITE, &storing_statements(MONITOR_ROLE, &settings)?).await?;
    }
    Ok(())
}

async fn major_of(session: &Session) -> Result<Major, SqlError> {
    const QUERY: &str = "SELECT (current_setting('server_version_num')::int / 10000)::int2";
    Ok(Major(session.value::<i16>(READ, QUERY, &[]).await?.unsigned_abs()))
}

fn as_stored(settings: &SessionSettings) -> Vec<String> {
    settings.pairs().map(|(name, value)| format!("{name}={value}")).collect()
}

fn storing_statements(role: &str, settings: &SessionSettings) -> Result<String, RolesError> {
    let role = quote_identifier(role)?;
    let store = |(name, value)| Ok(format!("ALTER ROLE {role} SET {name} = {};", quote_literal(value)?));
    settings.pairs().map(store).collect()
}
