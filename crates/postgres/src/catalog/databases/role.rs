//! Creates the role of a PostgresRole, takes over an existing one, and applies what changes in the resource.
//!
//! Tested by `tests/servers/databases.rs`.

pub(super) mod attributes;
pub(super) mod closing;
mod memberships;
mod pending_logins;
pub(super) mod withdrawal;

use std::collections::{BTreeMap, BTreeSet};

use super::connect::teams::set_team_membership;
use super::parameters::{Parameters, update_parameters};
use super::registry::{Registry, RegistryEntry};
use super::{Claim, DatabasesError, ExistingRole, ObjectKind, in_transaction};
use crate::catalog::roles::{check_reserved_roles, ensure_monitor_role};
use crate::catalog::scram::Verifier;
use crate::replication::logical_slots::lost::ensure_slots_role;
use crate::server::quoting::{quote_identifier, quote_literal};
use crate::server::session::{Session, column};
use attributes::{Attribute, note_denied, update_attributes};
use closing::{Standing, has_former_password, reopen_restored_role};
use memberships::{has_membership_options, remove_former_team, update_memberships};
use pending_logins::wait_for_pending_logins;
use withdrawal::withdraw_from_role;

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

#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "the attributes of a role")]
pub struct RoleOptions {
    pub createdb: bool,
    pub replication: bool,
    pub createrole: bool,
    pub bypassrls: bool,
    pub noinherit: bool,
    /// The attributes that the manifest switches off. One that it merely leaves out stays if SQL has given it.
    pub denied: BTreeSet<Attribute>,
    /// The groups in `member_of` to which the role may add members.
    pub admin_of: BTreeSet<String>,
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
///
/// An edit is first tried as a whole, so that a role that swaps one group for another always has one of them. If
/// that fails, the role still loses what the edit takes away, and logs in again after a restore in place.
pub async fn ensure_role(session: &Session, role: &RoleSpec) -> Result<bool, DatabasesError> {
    let outcome = Box::pin(apply_role(session, role)).await;
    if outcome.as_ref().is_err_and(DatabasesError::leaves_session_idle) {
        if let Err(error) = Box::pin(withdraw_from_role(session, role)).await {
            tracing::warn!(resource = role.claim.uid, %error, "cannot revoke the rights that an edit removes");
        } else if let Err(error) = Box::pin(reopen_restored_role(session, role)).await {
            tracing::warn!(resource = role.claim.uid, %error, "cannot open a role that a restore has closed");
        }
    }
    let may_not_work = outcome?;
    if role.options.createrole {
        check_reserved_roles(session, None).await?;
    }
    Ok(may_not_work)
}

/// A role that is to open gets `LOGIN` last, for the reason in [`pending_logins`].
async fn apply_role(session: &Session, role: &RoleSpec) -> Result<bool, DatabasesError> {
    if would_open(session, role).await? {
        let closed = RoleSpec { login: false, ..role.clone() };
        in_transaction(session, Box::pin(ensure_role_in_transaction(session, &closed))).await?;
        wait_for_pending_logins(session).await?;
    }
    in_transaction(session, Box::pin(ensure_role_in_transaction(session, role))).await
}

/// Whether the resource gives `LOGIN` to an existing role. It leaves its own role alone if SQL has locked that.
async fn would_open(session: &Session, role: &RoleSpec) -> Result<bool, DatabasesError> {
    let existing = ExistingRole::read(session, &role.name).await?;
    let Some(existing) = existing.filter(|existing| role.login && !existing.login) else { return Ok(false) };
    let registry = Registry::read(session).await?;
    let recorded = registry.of(&role.claim.uid, ObjectKind::Role, &role.name);
    Ok(recorded.is_none_or(|entry| entry.oid != Some(existing.oid) || entry.login != Some(true)))
}

async fn ensure_role_in_transaction(session: &Session, role: &RoleSpec) -> Result<bool, DatabasesError> {
    let mut registry = Registry::read(session).await?;
    let name = quote_identifier(&role.name)?;
    let recorded = registry.of(&role.claim.uid, ObjectKind::Role, &role.name).cloned();
    let salt = role.password.as_ref().map(|password| password.verifier.salt_text());
    let existing = ExistingRole::read(session, &role.name).await?;
    // Apply only what has changed in the resource since the last call. This preserves users' SQL changes.
    let (mut entry, is_edited) = match (&existing, &recorded) {
        (None, Some(_)) => {
            return Err(DatabasesError::Dropped { kind: ObjectKind::Role, name: role.name.clone() });
        }
        (None, None) => {
            role.claim.check_name(&registry, ObjectKind::Role, &role.name)?;
            let make =
                format!("CREATE ROLE {name} NOSUPERUSER NOREPLICATION NOBYPASSRLS NOCREATEDB NOCREATEROLE");
            session.batch("create a role", &make).await?;
            let oid = ExistingRole::read(session, &role.name).await?.map(|made| made.oid);
            (RegistryEntry::new(ObjectKind::Role, &role.name, oid), true)
        }
        (Some(existing), Some(recorded)) if recorded.oid == Some(existing.oid) => {
            (recorded.clone(), recorded.is_edited(role.claim.generation))
        }
        (Some(existing), _) => (take_over_role(&registry, role, existing)?, true),
    };
    prepare_wide_rights(session, role, &entry).await?;
    note_denied(session, role, &mut entry, is_edited).await?;
    update_rights(session, &registry, role, &mut entry).await?;
    if role.claim.tenant.is_some() {
        set_team_membership(session, &role.name, is_team(role)).await?;
    }
    let loses_password =
        existing.as_ref().is_some_and(|it| has_former_password(&registry, &role.claim.uid, &role.name, it));
    let mut stored = existing.and_then(|existing| existing.password);
    if loses_password {
        session
            .batch("remove the password of a closed role", &format!("ALTER ROLE {name} PASSWORD NULL"))
            .await?;
        (stored, entry.password) = (None, None);
    }
    if entry.password.is_none()
        && stored.as_ref().is_some_and(|stored| stored.starts_with("md5"))
        && refuses_md5(session, &role.name).await?
    {
        stored = None;
    }
    let is_new = |password: &&PasswordSpec| match entry.password {
        Some(_) => entry.password != salt,
        // Clients may rely on a password that no resource has set, so a generated one does not replace it.
        None => !password.generated || stored.is_none(),
    };
    if let Some(password) = role.password.as_ref().filter(is_new) {
        let verifier = password.verifier.as_str();
        let set = format!("ALTER ROLE {name} PASSWORD {}", quote_literal(verifier)?);
        session.secret_batch("set the password of a role", &set).await?;
        stored = Some(verifier.to_owned());
    }
    entry.namespace = role.claim.namespace(recorded.as_ref());
    entry.password = salt.or(entry.password);
    entry.generation = role.claim.generation.or(entry.generation);
    entry.standing = role.claim.tenant.as_ref().map(|it| Standing::Applied(it.cluster_identity.clone()));
    entry.has_team_groups = is_team(role) && !entry.member_of.is_empty();
    remove_former_team(session, &mut registry, &entry).await?;
    registry.claim(session, &role.claim.uid, entry).await?;
    let wanted = role.password.as_ref().map(|password| password.verifier.as_str());
    Ok(role.login
        && wanted.is_some()
        && (stored.as_deref() != wanted || is_locked(session, &role.name).await?))
}

/// Applies the memberships, attributes and parameters that differ between `entry` and `role`, and records them.
pub(super) async fn update_rights(
    session: &Session,
    registry: &Registry,
    role: &RoleSpec,
    entry: &mut RegistryEntry,
) -> Result<(), DatabasesError> {
    let before = entry.clone();
    update_attributes(session, role, entry).await?;
    let group_oids = update_memberships(session, registry, role, &before).await?;
    let parameters = &role.options.parameters;
    let object = (ObjectKind::Role, role.name.as_str());
    update_parameters(session, object, &before.parameters, parameters, &role.member_of).await?;
    entry.member_of.clone_from(&role.member_of);
    entry.admin_of.clone_from(&role.options.admin_of);
    entry.parameters.clone_from(parameters);
    // Under an older operator, the registry keeps the format of that release.
    entry.group_oids = role.claim.generation.map_or_default(|_| group_oids);
    Ok(())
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

/// Whether the resource is outside the cluster's namespace.
fn is_team(role: &RoleSpec) -> bool {
    role.claim.tenant.as_ref().is_some_and(|tenant| !tenant.is_clusters())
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
    let recorded = earlier.map_or_default(given_wide_rights);
    let given: [bool; 3] = std::array::from_fn(|index| existing.wide_rights[index] && recorded[index]);
    let [replication, createrole, bypassrls] = given;
    let is_privileged = existing.privileged || existing.wide_rights != given;
    let gains_nothing = earlier.is_some() && has_password;
    if (is_privileged && !gains_nothing) || (given.contains(&true) && is_team(role)) {
        return Err(DatabasesError::Privileged(role.name.clone()));
    }
    let salt = stored.map(|stored| stored.salt_text());
    Ok(RegistryEntry {
        login: Some(existing.login),
        password: salt.filter(|salt| earlier.is_some_and(|earlier| earlier.password.as_ref() == Some(salt))),
        member_of: earlier.map_or_default(|earlier| earlier.member_of.clone()),
        admin_of: earlier.map_or_default(|earlier| earlier.admin_of.clone()),
        group_oids: earlier.map_or_default(|earlier| earlier.group_oids.clone()),
        createdb: earlier.is_some_and(|earlier| earlier.createdb),
        replication,
        createrole,
        bypassrls,
        noinherit: earlier.is_some_and(|earlier| earlier.noinherit),
        connection_limit: earlier.and_then(|earlier| earlier.connection_limit),
        parameters: earlier.map_or_default(|earlier| earlier.parameters.clone()),
        ..RegistryEntry::new(ObjectKind::Role, &role.name, Some(existing.oid))
    })
}
