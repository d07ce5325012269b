//! Finds rights that differ from the manifests and that the agent does not change by itself: what earlier agents
//! left behind, what SQL has changed, and roles that have no resource.
//!
//! Tested by `tests/servers/databases/edits.rs` and `tests/servers/databases/groups.rs`.

use std::collections::BTreeSet;

use super::registry::Registry;
use super::role::attributes::{Attribute, read_attributes};
use super::role::withdrawal::withdraws_rights;
use super::{Access, DatabaseContents, DatabaseSpec, DatabasesError, ObjectKind, RoleSpec};
use crate::server::session::Session;

const WHAT: &str = "compare rights with the manifest";

/// `Display` gives the advice.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Difference {
    #[error(
        "the role has {on} although the spec says otherwise; the next edit of the spec changes that, as \
         does ALTER ROLE {role:?} {off}; to keep it, correct the field",
        on = .attribute.keywords().0, off = .attribute.keywords().1
    )]
    DeniedAttribute { role: String, attribute: Attribute },
    #[error(
        "the role is no member of {group:?}, which SQL has revoked or dropped; remove it from spec.memberOf, \
         and add it again if you want it"
    )]
    NoMember { group: String },
    #[error(
        "the role can still join and pass on {made:?}, which it has created; run REVOKE {made:?} FROM {role:?} \
         CASCADE, or list it in spec.adminOf"
    )]
    AdministersOwnRole { role: String, made: String },
    #[error(
        "the role {role:?} still has rights that the spec no longer gives; it loses them once Ready is True, or \
         after the next edit of the spec"
    )]
    NotWithdrawn { role: String },
    #[error(
        "the tables belong to {former:?}, and the owner {owner:?} has no rights on them; to move them, write \
         `owner: {former}`, wait for Ready, and then write `owner: {owner}` again"
    )]
    OwnerLockedOut { owner: String, former: String },
}

pub async fn read_role_differences(
    session: &Session,
    role: &RoleSpec,
) -> Result<Vec<Difference>, DatabasesError> {
    // Only `CREATE ROLE` makes a membership that has the option `ADMIN` and lacks `SET`, from PostgreSQL 16 on.
    const GROUPS: &str = "
        SELECT ARRAY(SELECT pg_get_userbyid(roleid)::text FROM pg_auth_members m
                      WHERE member = $1 AND (NOT $2 OR admin_option AND to_jsonb(m) ->> 'set_option' = 'false') ORDER BY 1)";
    let registry = Registry::read(session).await?;
    let Some(entry) = registry.of(&role.claim.uid, ObjectKind::Role, &role.name) else {
        return Ok(Vec::new());
    };
    let name = || role.name.clone();
    let mut found =
        Vec::from_iter(withdraws_rights(role, entry).then(|| Difference::NotWithdrawn { role: name() }));
    let actual = read_attributes(session, &role.name).await?;
    let unapplied = &role.options.denied - &entry.denied;
    for attribute in &unapplied & &actual {
        found.push(Difference::DeniedAttribute { role: name(), attribute });
    }
    let groups: Vec<String> = session.value(WHAT, GROUPS, &[&entry.oid, &false]).await?;
    let lost =
        entry.member_of.iter().find(|group| role.member_of.contains(*group) && !groups.contains(group));
    found.extend(lost.map(|group| Difference::NoMember { group: group.clone() }));
    if !actual.contains(&Attribute::Createrole) {
        let made: Vec<String> = session.value(WHAT, GROUPS, &[&entry.oid, &true]).await?;
        let made = made.into_iter().find(|made| !role.options.admin_of.contains(made));
        found.extend(made.map(|made| Difference::AdministersOwnRole { role: name(), made }));
    }
    Ok(found)
}

pub async fn read_database_differences(
    session: &Session,
    database: &DatabaseSpec,
    contents: &DatabaseContents,
) -> Result<Vec<Difference>, DatabasesError> {
    // `pg_shdepend` lists the owners and grantees of all databases, so this needs no session in the database.
    const ONLY_OWNER: &str = "
        SELECT (SELECT pg_get_userbyid(min(refobjid) FILTER (WHERE deptype = 'o'))::text
                  FROM pg_shdepend JOIN pg_database d ON d.oid = dbid
                 WHERE datname = $1::text::name AND pg_get_userbyid(datdba) = $2::text::name
                   AND classid = 'pg_class'::regclass
                HAVING count(DISTINCT refobjid) FILTER (WHERE deptype = 'o') = 1
                   AND NOT bool_or(pg_has_role(datdba, refobjid, 'USAGE')))";
    let registry = Registry::read(session).await?;
    let Some(entry) = registry.of(&database.claim.uid, ObjectKind::Database, &database.name) else {
        return Ok(Vec::new());
    };
    let has_too_much = |role: &String, access: Access| {
        *role != database.owner && contents.grants.get(role).is_none_or(|grant| grant.access < access)
    };
    let kept = entry.grants.iter().find(|(role, access)| has_too_much(role, **access));
    let kept = kept.map(|(role, _)| Difference::NotWithdrawn { role: role.clone() });
    let former: Option<String> = session.value(WHAT, ONLY_OWNER, &[&database.name, &database.owner]).await?;
    let former = former.filter(|former| registry.of_name(ObjectKind::Role, former).is_some());
    let locked_out =
        former.map(|former| Difference::OwnerLockedOut { owner: database.owner.clone(), former });
    Ok(kept.into_iter().chain(locked_out).collect())
}

/// The roles that can log in, and that a resource has made whose UID is not among `resources`. These are released, or
/// only the other site has a resource for them.
pub async fn list_roles_without_resource(
    session: &Session,
    resources: &BTreeSet<&str>,
) -> Result<Vec<String>, DatabasesError> {
    const QUERY: &str = "SELECT ARRAY(SELECT rolname::text FROM pg_roles WHERE rolcanlogin AND oid = ANY ($1::oid[]) ORDER BY 1)";
    let oids = Registry::read(session).await?.roles_except(resources);
    Ok(session.value("find the roles that have no resource", QUERY, &[&oids]).await?)
}
