//! Creates the role of a PostgresRole, takes over an existing one, and applies what changes in the resource.
//!
//! Tested by `tests/servers/databases.rs`.

use std::collections::{BTreeMap, BTreeSet};

use super::parameters::{Parameters, update_parameters};
use super::registry::{Registry, RegistryEntry};
use super::{Claim, DatabasesError, ExistingRole, Home, ObjectKind, home_of, in_transaction};
use crate::catalog::roles::{check_reserved_roles, ensure_monitor_role};
use crate::catalog::scram::Verifier;
use crate::replication::logical_slots::lost::ensure_slots_role;
use crate::server::quoting::{quote_identifier, quote_literal};
use crate::server::session::{Session, column};

/// The attributes that reach beyond a role's own objects. Such a role gets no members, and no team takes it over.
pub(super) const WIDE_RIGHTS: [&str; 3] = ["replication", "createrole", "bypassrls"];

#[derive(Debug, Clone)]
pub struct RoleSpec {
    pub claim: Claim,
    pub name: String,
    pub login: bool,
    /// `None` leaves the password as it is.
    pub password: Option<PasswordSpec>,
    pub member_of: BTreeSet<String>,
    pub options: RoleOptions,
}

#[derive(Debug, Clone)]
pub struct PasswordSpec {
    pub verifier: Verifier,
    /// Whether the operator generated the password. When an existing role is adopted, a generated password
    /// does not replace a password that a user has set.
    pub generated: bool,
}

#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "the attributes of a role")]
pub struct RoleOptions {
    pub createdb: bool,
    pub replication: bool,
    pub createrole: bool,
    pub bypassrls: bool,
    pub noinherit: bool,
    pub connection_limit: Option<i32>,
    pub parameters: Parameters,
}

/// The password that a role has now.
#[derive(Debug, Clone)]
pub struct RolePassword {
    /// `None` for an MD5 hash.
    pub verifier: Option<Verifier>,
    /// Whether a resource has set it. [`ensure_role`] replaces no other password by a generated one.
    pub is_from_resource: bool,
}

/// Leaves out the roles that do not exist or have no password. This works on a standby too.
pub async fn read_role_passwords(
    session: &Session,
    names: &[&str],
) -> Result<BTreeMap<String, RolePassword>, DatabasesError> {
    const WHAT: &str = "read the passwords of roles";
    const QUERY: &str = "SELECT rolname::text, oid, rolpassword FROM pg_authid
                          WHERE rolname::text = ANY ($1::text[]) AND rolpassword IS NOT NULL";
    let registry = Registry::read(session).await?;
    let mut passwords = BTreeMap::new();
    for row in session.rows(WHAT, QUERY, &[&names]).await? {
        let name: String = column(WHAT, &row, 0)?;
        let entry = registry.of_object(ObjectKind::Role, &name, column(WHAT, &row, 1)?);
        let stored: String = column(WHAT, &row, 2)?;
        let verifier = Verifier::parse(&stored);
        let salt = verifier.as_ref().map(Verifier::salt_text);
        let is_from_resource = salt.is_some() && entry.is_some_and(|entry| entry.password == salt);
        passwords.insert(name, RolePassword { verifier, is_from_resource });
    }
    Ok(passwords)
}

/// Creates a role, or applies what has changed in its resource. Returns true if the role should log in, but
/// its Secret may not work, because a user has set its password or has locked it by SQL.
pub async fn ensure_role(session: &Session, role: &RoleSpec) -> Result<bool, DatabasesError> {
    let may_not_work = in_transaction(session, ensure_role_in_transaction(session, role)).await?;
    if role.options.createrole {
        check_reserved_roles(session, None).await?;
    }
    Ok(may_not_work)
}

async fn ensure_role_in_transaction(session: &Session, role: &RoleSpec) -> Result<bool, DatabasesError> {
    let mut registry = Registry::read(session).await?;
    let name = quote_identifier(&role.name)?;
    let recorded = registry.of(&role.claim.uid, ObjectKind::Role, &role.name).cloned();
    let salt = role.password.as_ref().map(|password| password.verifier.salt_text());
    let mut statements = Vec::new();
    let existing = ExistingRole::read(session, &role.name).await?;
    let login = if role.login { "LOGIN" } else { "NOLOGIN" };
    // Apply only what has changed in the resource since the last call. This preserves users' SQL changes.
    let before = match (&existing, &recorded) {
        (None, Some(_)) => {
            return Err(DatabasesError::Dropped { kind: ObjectKind::Role, name: role.name.clone() });
        }
        (None, None) => {
            role.claim.check_name(&registry, ObjectKind::Role, &role.name)?;
            statements.push(format!(
                "CREATE ROLE {name} {login} NOSUPERUSER NOREPLICATION NOBYPASSRLS NOCREATEDB NOCREATEROLE"
            ));
            RegistryEntry {
                login: Some(role.login),
                ..RegistryEntry::new(ObjectKind::Role, &role.name, None)
            }
        }
        (Some(existing), Some(recorded)) if recorded.oid == Some(existing.oid) => recorded.clone(),
        (Some(existing), _) => take_over_role(&registry, role, existing)?,
    };
    if before.login != Some(role.login) {
        statements.push(format!("ALTER ROLE {name} {login}"));
    }
    prepare_wide_rights(session, role, &before).await?;
    statements.extend(attribute_changes(&name, &before, &role.options));
    statements.extend(membership_changes(session, &registry, role, &before).await?);
    let mut stored = existing.and_then(|existing| existing.password);
    if before.password.is_none()
        && stored.as_ref().is_some_and(|stored| stored.starts_with("md5"))
        && refuses_md5(session, &role.name).await?
    {
        stored = None;
    }
    let is_new = |password: &&PasswordSpec| match before.password {
        Some(_) => before.password != salt,
        // Clients may rely on a password that no resource has set, so a generated one does not replace it.
        None => !password.generated || stored.is_none(),
    };
    if let Some(password) = role.password.as_ref().filter(is_new) {
        let verifier = password.verifier.as_str();
        statements.push(format!("ALTER ROLE {name} PASSWORD {}", quote_literal(verifier)?));
        stored = Some(verifier.to_owned());
    }
    if !statements.is_empty() {
        session.secret_batch("create a role", &statements.join("; ")).await?;
    }
    update_parameters(session, (ObjectKind::Role, &role.name), &before.parameters, &role.options.parameters)
        .await?;
    let oid = ExistingRole::read(session, &role.name).await?.map(|existing| existing.oid);
    let entry = RegistryEntry {
        login: Some(role.login),
        namespace: role.claim.namespace(recorded.as_ref()),
        password: salt.or(before.password),
        member_of: role.member_of.clone(),
        createdb: role.options.createdb,
        replication: role.options.replication,
        createrole: role.options.createrole,
        bypassrls: role.options.bypassrls,
        noinherit: role.options.noinherit,
        connection_limit: role.options.connection_limit,
        parameters: role.options.parameters.clone(),
        ..RegistryEntry::new(ObjectKind::Role, &role.name, oid)
    };
    registry.claim(session, &role.claim.uid, entry).await?;
    let wanted = role.password.as_ref().map(|password| password.verifier.as_str());
    Ok(role.login
        && wanted.is_some()
        && (stored.as_deref() != wanted || is_locked(session, &role.name).await?))
}

/// Sets `NOLOGIN` on the role `name`, but only if it belongs to the resource `uid`.
pub(super) async fn forbid_login(session: &Session, uid: &str, name: &str) -> Result<(), DatabasesError> {
    let mut registry = Registry::read(session).await?;
    let Some(recorded) = registry.of(uid, ObjectKind::Role, name).cloned() else { return Ok(()) };
    let existing = ExistingRole::read(session, name).await?;
    if existing.is_some_and(|existing| existing.login && recorded.oid == Some(existing.oid)) {
        let forbid = format!("ALTER ROLE {} NOLOGIN", quote_identifier(name)?);
        session.batch("forbid a role to log in", &forbid).await?;
        registry.claim(session, uid, RegistryEntry { login: Some(false), ..recorded }).await?;
    }
    Ok(())
}

async fn membership_changes(
    session: &Session,
    registry: &Registry,
    role: &RoleSpec,
    before: &RegistryEntry,
) -> Result<Vec<String>, DatabasesError> {
    let (name, groups, mut statements) = (quote_identifier(&role.name)?, &before.member_of, Vec::new());
    let regrants = before.noinherit != role.options.noinherit && has_membership_options(session).await?;
    let option = if regrants { format!(" WITH INHERIT {}", !role.options.noinherit) } else { String::new() };
    for group in groups.difference(&role.member_of) {
        if ExistingRole::read(session, group).await?.is_some() {
            statements.push(format!("REVOKE {} FROM {name}", quote_identifier(group)?));
        }
    }
    for group in role.member_of.iter().filter(|group| regrants || !groups.contains(*group)) {
        if ExistingRole::read(session, group)
            .await?
            .is_some_and(|group| group.privileged || group.wide_rights.contains(&true))
        {
            return Err(DatabasesError::Privileged(group.clone()));
        }
        if let Some(tenant) = role.claim.tenant.as_ref().filter(|tenant| tenant.own_roles.contains(group))
            && let Home::Namespace(home) = home_of(session, registry, tenant, group).await?
            && home != tenant.namespace
        {
            return Err(DatabasesError::MistakenGroup { group: group.clone(), home });
        }
        statements.push(format!("GRANT {} TO {name}{option}", quote_identifier(group)?));
    }
    Ok(statements)
}

/// From PostgreSQL 16 on, each membership has its own `INHERIT`, and `CREATEROLE` manages only roles that it administers.
async fn has_membership_options(session: &Session) -> Result<bool, DatabasesError> {
    const QUERY: &str = "SELECT current_setting('server_version_num')::int >= 160000";
    Ok(session.value("read the server's version", QUERY, &[]).await?)
}

fn given_wide_rights(entry: &RegistryEntry) -> [bool; 3] {
    [entry.replication, entry.createrole, entry.bypassrls]
}

async fn prepare_wide_rights(
    session: &Session,
    role: &RoleSpec,
    before: &RegistryEntry,
) -> Result<(), DatabasesError> {
    let wanted = [role.options.replication, role.options.createrole, role.options.bypassrls];
    for ((field, wanted), given) in WIDE_RIGHTS.into_iter().zip(wanted).zip(given_wide_rights(before)) {
        if wanted && !given {
            check_no_members(session, &role.name, field).await?;
        }
    }
    if role.options.createrole && !before.createrole {
        if !has_membership_options(session).await? {
            return Err(DatabasesError::UnlimitedCreaterole);
        }
        // Otherwise the role could take these names, and get what users grant to them or the agent stores on them.
        ensure_monitor_role(session).await?;
        ensure_slots_role(session).await?;
    }
    Ok(())
}

/// A member could use the role's attribute through `SET ROLE`.
async fn check_no_members(session: &Session, name: &str, field: &'static str) -> Result<(), DatabasesError> {
    const QUERY: &str = "SELECT min(pg_get_userbyid(member)::text) FROM pg_auth_members
                          WHERE roleid = (SELECT oid FROM pg_authid WHERE rolname = $1::text::name)";
    let member: Option<String> = session.value("find the members of a role", QUERY, &[&name]).await?;
    member.map_or(Ok(()), |member| Err(DatabasesError::WideRightWithMember { field, member }))
}

/// Whether no line of `pg_hba.conf` can admit the role by an MD5 hash. Groups and patterns count as matching. A file
/// without a line for SCRAM is the closed gate, which says nothing about the user's lines.
async fn refuses_md5(session: &Session, name: &str) -> Result<bool, DatabasesError> {
    const QUERY: &str = "
        SELECT (bool_or(auth_method = 'scram-sha-256') AND NOT bool_or(error IS NOT NULL
                OR auth_method IN ('md5', 'password') AND (name IN ('all', $1::text) OR name ~ '^[+/]'))) IS TRUE
          FROM pg_hba_file_rules LEFT JOIN unnest(user_name) name ON true";
    Ok(session.value("find whether an MD5 hash can log in", QUERY, &[&name]).await?)
}

async fn is_locked(session: &Session, name: &str) -> Result<bool, DatabasesError> {
    const QUERY: &str = "SELECT NOT rolcanlogin OR coalesce(rolvaliduntil <= now(), false)
                           FROM pg_authid WHERE rolname = $1::text::name";
    Ok(session.value("find whether a role may log in", QUERY, &[&name]).await?)
}

/// The statements for the attributes that have changed in the resource. `name` is quoted.
fn attribute_changes(name: &str, before: &RegistryEntry, wanted: &RoleOptions) -> Vec<String> {
    let mut statements = Vec::new();
    for (attribute, before, wanted) in [
        ("CREATEDB", before.createdb, wanted.createdb),
        ("REPLICATION", before.replication, wanted.replication),
        ("CREATEROLE", before.createrole, wanted.createrole),
        ("BYPASSRLS", before.bypassrls, wanted.bypassrls),
        ("INHERIT", !before.noinherit, !wanted.noinherit),
    ] {
        if before != wanted {
            statements.push(format!("ALTER ROLE {name} {}{attribute}", if wanted { "" } else { "NO" }));
        }
    }
    if before.connection_limit != wanted.connection_limit {
        let limit = wanted.connection_limit.unwrap_or(-1);
        statements.push(format!("ALTER ROLE {name} CONNECTION LIMIT {limit}"));
    }
    statements
}

/// Checks that the resource may take over an existing role. Returns what counts as applied to that role, which
/// includes the password and the memberships of an earlier resource.
fn take_over_role(
    registry: &Registry,
    role: &RoleSpec,
    existing: &ExistingRole,
) -> Result<RegistryEntry, DatabasesError> {
    let earlier = registry.of_object(ObjectKind::Role, &role.name, existing.oid);
    role.claim.check_takeover(ObjectKind::Role, &role.name, earlier)?;
    let stored = existing.password.as_deref().and_then(Verifier::parse);
    // A resource that has the role's password already gains no rights by getting the role back.
    let has_password = role.password.as_ref().is_some_and(|ours| stored.as_ref() == Some(&ours.verifier));
    // A wide right that a resource has given is no obstacle in the cluster's namespace, and always one elsewhere.
    let recorded = earlier.map(given_wide_rights).unwrap_or_default();
    let given: [bool; 3] = std::array::from_fn(|index| existing.wide_rights[index] && recorded[index]);
    let [replication, createrole, bypassrls] = given;
    let is_foreign = role.claim.tenant.as_ref().is_some_and(|tenant| !tenant.is_clusters());
    let is_privileged = existing.privileged || existing.wide_rights != given;
    let gains_nothing = earlier.is_some() && has_password;
    if (is_privileged && !gains_nothing) || (given.contains(&true) && is_foreign) {
        return Err(DatabasesError::Privileged(role.name.clone()));
    }
    let salt = stored.map(|stored| stored.salt_text());
    Ok(RegistryEntry {
        login: Some(existing.login),
        password: salt.filter(|salt| earlier.is_some_and(|earlier| earlier.password.as_ref() == Some(salt))),
        member_of: earlier.map(|earlier| earlier.member_of.clone()).unwrap_or_default(),
        createdb: earlier.is_some_and(|earlier| earlier.createdb),
        replication,
        createrole,
        bypassrls,
        noinherit: earlier.is_some_and(|earlier| earlier.noinherit),
        connection_limit: earlier.and_then(|earlier| earlier.connection_limit),
        parameters: earlier.map(|earlier| earlier.parameters.clone()).unwrap_or_default(),
        ..RegistryEntry::new(ObjectKind::Role, &role.name, Some(existing.oid))
    })
}
