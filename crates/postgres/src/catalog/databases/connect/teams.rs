//! Maintains the group of the teams' roles, and its right to connect to the databases that are open to everybody.
//!
//! A role joins the group in the transaction that creates it, so no member of the cluster ever takes it for an
//! unrestricted role. Tested by `tests/servers/databases/team_access.rs`.

use std::collections::BTreeSet;

use crate::catalog::databases::registry::Registry;
use crate::catalog::databases::{DatabasesError, ObjectKind, in_transaction};
use crate::catalog::roles::role_exists;
use crate::server::quoting::quote_identifier;
use crate::server::session::Session;
use crate::settings::TEAM_GROUP;

const WHAT: &str = "change which databases teams may enter";

/// Puts the roles of the namespaces `teams` into the group, also those that have no resource or a refused one.
/// So it does for a team that was removed under an agent that had no group.
///
/// `open_databases` are the UIDs of the PostgresDatabases that admit everybody. They admit the group from its first
/// moment on, so that no team is refused until they are applied again.
pub async fn ensure_teams(
    session: &Session,
    cluster_namespace: &str,
    teams: &BTreeSet<&str>,
    open_databases: &BTreeSet<&str>,
) -> Result<(), DatabasesError> {
    const OUTSIDERS: &str = "SELECT ARRAY(SELECT rolname::text FROM pg_roles WHERE oid = ANY ($1::oid[])
                               AND oid NOT IN (SELECT member FROM pg_auth_members WHERE roleid = $2::text::regrole))";
    const NAMES: &str = "SELECT ARRAY(SELECT datname::text FROM pg_database WHERE oid = ANY ($1::oid[]))";
    in_transaction(session, async {
        let registry = Registry::read(session).await?;
        // An entry with a standing may be from the cluster's own namespace at another site, or in the original of a copy.
        let earlier = registry.entries().filter(|it| it.kind == ObjectKind::Role && it.standing.is_none());
        let earlier = earlier.filter(|it| it.namespace.as_deref().is_some_and(|of| of != cluster_namespace));
        let mut oids: Vec<u32> = earlier.filter_map(|role| role.oid).collect();
        if teams.is_empty() && oids.is_empty() {
            return Ok(());
        }
        if ensure_team_group(session).await? {
            let oids: Vec<u32> = open_databases.iter().filter_map(|uid| registry.oid_of(uid)).collect();
            for database in session.value::<Vec<String>>(WHAT, NAMES, &[&oids]).await? {
                admit_teams(session, &database, true).await?;
            }
        }
        oids.extend(teams.iter().flat_map(|namespace| registry.roles_of(namespace)));
        for role in session.value::<Vec<String>>(WHAT, OUTSIDERS, &[&oids, &TEAM_GROUP]).await? {
            set_team_membership(session, &role, true).await?;
        }
        Ok(())
    })
    .await
}

/// Returns whether it has created the group.
async fn ensure_team_group(session: &Session) -> Result<bool, DatabasesError> {
    let is_missing = !role_exists(session, TEAM_GROUP).await?;
    if is_missing {
        session.batch(WHAT, &format!("CREATE ROLE {} NOLOGIN", quote_identifier(TEAM_GROUP)?)).await?;
    }
    Ok(is_missing)
}

pub(in crate::catalog::databases) async fn set_team_membership(
    session: &Session,
    role: &str,
    wanted: bool,
) -> Result<(), DatabasesError> {
    const IS_MEMBER: &str = "SELECT EXISTS (SELECT FROM pg_auth_members JOIN pg_roles r ON r.oid = member
                              WHERE roleid = to_regrole($1::text) AND rolname = $2::text::name)";
    if session.value::<bool>(WHAT, IS_MEMBER, &[&TEAM_GROUP, &role]).await? == wanted {
        return Ok(());
    }
    ensure_team_group(session).await?;
    let (group, role) = (quote_identifier(TEAM_GROUP)?, quote_identifier(role)?);
    let change =
        if wanted { format!("GRANT {group} TO {role}") } else { format!("REVOKE {group} FROM {role}") };
    Ok(session.batch(WHAT, &change).await?)
}

/// The group never gets a right that `PUBLIC` lacks. This works from a session in any database.
pub(in crate::catalog::databases) async fn admit_teams(
    session: &Session,
    database: &str,
    wanted: bool,
) -> Result<(), DatabasesError> {
    const DIFFERS: &str = "SELECT EXISTS (
        SELECT FROM pg_database d, pg_roles r WHERE datname = $1::text::name AND rolname = $2::text::name
           AND $3 <> EXISTS (SELECT FROM aclexplode(datacl) WHERE grantee = r.oid AND privilege_type = 'CONNECT')
           AND (NOT $3 OR has_database_privilege('public', d.oid, 'CONNECT')))";
    if session.value(WHAT, DIFFERS, &[&database, &TEAM_GROUP, &wanted]).await? {
        super::change_right(session, database, TEAM_GROUP, wanted).await?;
    }
    Ok(())
}
