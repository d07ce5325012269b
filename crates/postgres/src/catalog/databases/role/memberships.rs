//! Grants and revokes the memberships of a PostgresRole: `spec.memberOf` and `spec.adminOf`.
//!
//! Tested by `tests/servers/databases/groups.rs`.

use std::collections::BTreeMap;

use crate::catalog::databases::registry::{Registry, RegistryEntry};
use crate::catalog::databases::{DatabasesError, ExistingRole, Home, ObjectKind, RoleSpec, Tenant, home_of};
use crate::server::quoting::quote_identifier;
use crate::server::session::{Session, SqlError};

const WHAT: &str = "change the memberships of a role";
const NAME: &str = "SELECT (SELECT rolname::text FROM pg_roles WHERE oid = $1)";

/// Applies what differs between `before` and `role`. Returns the OIDs of the groups, for the registry.
pub(super) async fn update_memberships(
    session: &Session,
    registry: &Registry,
    role: &RoleSpec,
    before: &RegistryEntry,
) -> Result<BTreeMap<String, u32>, DatabasesError> {
    let held = held_groups(session, before).await?;
    for (group, was_admin) in &held {
        if !role.member_of.contains(group) {
            revoke(session, "", group, &role.name).await?;
        } else if *was_admin && !role.options.admin_of.contains(group) {
            revoke(session, "ADMIN OPTION FOR ", group, &role.name).await?;
        }
    }
    let inherits = !role.options.noinherit;
    let regrants = before.noinherit == inherits && has_membership_options(session).await?;
    let mut oids = BTreeMap::new();
    for group in &role.member_of {
        if !may_join(session, registry, role.claim.tenant.as_ref(), group).await? {
            return Err(DatabasesError::ForeignGroup(group.clone()));
        }
        let is_new = !held.contains_key(group);
        let becomes_admin = role.options.admin_of.contains(group) && held.get(group) != Some(&true);
        if is_new || becomes_admin || (regrants && inherits) {
            check_group(session, registry, role.claim.tenant.as_ref(), group).await?;
        }
        let grant = format!("GRANT {} TO {}", quote_identifier(group)?, quote_identifier(&role.name)?);
        let options = [
            (is_new && !regrants, String::new()),
            (regrants, format!(" WITH INHERIT {inherits}")),
            (becomes_admin, " WITH ADMIN OPTION".to_owned()),
        ];
        for (_, option) in options.into_iter().filter(|(is_due, _)| *is_due) {
            session.batch(WHAT, &format!("{grant}{option}")).await?;
        }
        oids.extend(ExistingRole::read(session, group).await?.map(|existing| (group.clone(), existing.oid)));
    }
    Ok(oids)
}

/// The groups that the role was given for its resource, by their present names, and whether it administers each. A
/// group that was dropped is left out, because its successor of the same name has no members.
pub(super) async fn held_groups(
    session: &Session,
    entry: &RegistryEntry,
) -> Result<BTreeMap<String, bool>, SqlError> {
    let mut held = BTreeMap::new();
    for group in &entry.member_of {
        let name = match entry.group_oids.get(group) {
            Some(oid) => session.value("find a group", NAME, &[oid]).await?,
            None => Some(group.clone()),
        };
        held.extend(name.map(|name| (name, entry.admin_of.contains(group))));
    }
    Ok(held)
}

/// Outside the cluster's namespace, a role joins only groups that the registry has for its namespace.
pub(super) async fn may_join(
    session: &Session,
    registry: &Registry,
    tenant: Option<&Tenant>,
    group: &str,
) -> Result<bool, SqlError> {
    let Some(team) = tenant.filter(|tenant| !tenant.is_clusters()) else { return Ok(true) };
    let existing = ExistingRole::read(session, group).await?;
    let entry = existing.and_then(|existing| registry.of_object(ObjectKind::Role, group, existing.oid));
    Ok(entry.is_some_and(|entry| entry.namespace.as_ref() == Some(&team.namespace)))
}

async fn check_group(
    session: &Session,
    registry: &Registry,
    tenant: Option<&Tenant>,
    group: &String,
) -> Result<(), DatabasesError> {
    let Some(existing) = ExistingRole::read(session, group).await? else {
        return Err(DatabasesError::MissingRole { field: "memberOf", role: group.clone() });
    };
    if existing.reaches_beyond_its_objects() {
        return Err(DatabasesError::Privileged(group.clone()));
    }
    if let Some(tenant) = tenant.filter(|tenant| tenant.own_roles.contains(group))
        && let Home::Namespace(home) = home_of(session, registry, tenant, group).await?
        && home != tenant.namespace
    {
        return Err(DatabasesError::MistakenGroup { group: group.clone(), home });
    }
    Ok(())
}

/// A team's roles leave a group that another namespace takes over, also those whose resources are gone.
pub(super) async fn remove_former_team(
    session: &Session,
    registry: &mut Registry,
    group: &RegistryEntry,
) -> Result<(), DatabasesError> {
    for (uid, mut member) in registry.members_in_other_teams(group) {
        if let Some(name) = session.value::<Option<String>>(WHAT, NAME, &[&member.oid]).await? {
            revoke(session, "", &group.name, &name).await?;
        }
        member.group_oids.retain(|_, oid| Some(*oid) != group.oid);
        member.member_of.retain(|name| member.group_oids.contains_key(name));
        registry.claim(session, &uid, member).await?;
    }
    Ok(())
}

/// From PostgreSQL 16 on, each grantor has given a membership of its own, and even a superuser's `REVOKE` ends only
/// one. PostgreSQL then also demands `CASCADE`, which would end the memberships that `member` has granted, such as
/// those of dynamic logins. No edit could bring them back, so the superuser first grants them in its own name.
async fn revoke(session: &Session, option: &str, group: &str, member: &str) -> Result<(), DatabasesError> {
    const GRANTED: &str = "SELECT ARRAY(
        SELECT format('GRANT %I TO %I WITH ADMIN %s, INHERIT %s, SET %s', $1::text, pg_get_userbyid(member),
                      bool_or(admin_option)::text, bool_or(inherit_option)::text, bool_or(set_option)::text)
          FROM pg_auth_members WHERE pg_get_userbyid(roleid) = $1::text::name AND pg_get_userbyid(member) <> $2::text::name
         GROUP BY member HAVING bool_or(pg_get_userbyid(grantor) = $2::text::name))";
    const GRANTORS: &str = "SELECT ARRAY(SELECT pg_get_userbyid(grantor)::text FROM pg_auth_members
                             WHERE pg_get_userbyid(roleid) = $1::text::name AND pg_get_userbyid(member) = $2::text::name)";
    if has_membership_options(session).await? {
        let granted: Vec<String> = session.value(WHAT, GRANTED, &[&group, &member]).await?;
        session.batch(WHAT, &granted.join("; ")).await?;
    }
    let grantors: Vec<String> = session.value(WHAT, GRANTORS, &[&group, &member]).await?;
    let group = quote_identifier(group)?;
    let member = quote_identifier(member)?;
    for grantor in grantors {
        let grantor = quote_identifier(&grantor)?;
        session
            .batch(WHAT, &format!("REVOKE {option}{group} FROM {member} GRANTED BY {grantor} CASCADE"))
            .await?;
    }
    Ok(())
}

/// From PostgreSQL 16 on, each membership has its own `INHERIT`, and `CREATEROLE` manages only roles that it administers.
pub(super) async fn has_membership_options(session: &Session) -> Result<bool, DatabasesError> {
    const QUERY: &str = "SELECT current_setting('server_version_num')::int >= 160000";
    Ok(session.value("read the server's version", QUERY, &[]).await?)
}
