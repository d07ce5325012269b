//! Closes roles, which means `NOLOGIN`: when their PostgresRole is deleted, and after a restore.
//!
//! A closed role keeps its objects and rights. A resource opens it again, and `ALTER ROLE … LOGIN` releases it from
//! all resources. Tested by `tests/servers/databases/closing.rs`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::given_wide_rights;
use super::pending_logins::wait_for_pending_logins;
use crate::catalog::databases::registry::{Registry, RegistryEntry};
use crate::catalog::databases::{Claim, DatabasesError, ExistingRole, ObjectKind, RoleSpec, in_transaction};
use crate::catalog::scram::Verifier;
use crate::server::quoting::{quote_identifier, quote_literal};
use crate::server::raw_text::RawText;
use crate::server::session::{Session, column};
use crate::settings::MEMBER_GROUP;

/// Whether a role's login depends on a resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::catalog::databases) enum Standing {
    /// The cluster with this identity has applied the resource. Only that cluster can tell that it is deleted, because
    /// each site has resources of its own.
    Applied(String),
    /// Closed, because the resource is deleted.
    Deleted,
    /// Closed by a restore.
    Restored,
    /// Only SQL decides whether the role logs in.
    Released,
}

impl Standing {
    fn is_closed(&self) -> bool {
        matches!(self, Self::Deleted | Self::Restored)
    }
}

/// All PostgresRoles that refer to a cluster.
#[derive(Debug)]
pub struct ListedRoles<'a> {
    /// As in [`crate::catalog::databases::Tenant`].
    pub cluster_identity: &'a str,
    /// The resources in the cluster's namespace and in those that it allows.
    pub uids: BTreeSet<&'a str>,
    /// The resources in other namespaces, which count as deleted.
    pub not_allowed: BTreeSet<&'a str>,
    /// The namespaces whose resources may be missing from the list.
    pub incomplete_in: BTreeSet<&'a str>,
    /// The name that each resource requests.
    pub requests: Vec<(&'a str, Claim)>,
}

impl ListedRoles<'_> {
    /// Whether it is certain that no resource declares the role.
    fn lacks(&self, role: &RegisteredRole) -> bool {
        let is_complete = match &role.entry.namespace {
            Some(namespace) => !self.incomplete_in.contains(namespace.as_str()),
            None => self.incomplete_in.is_empty(),
        };
        is_complete && !self.uids.contains(role.uid.as_str()) && !self.has_successor(role)
    }

    /// Whether a resource may take the role over, and has not done so yet, for example because it has a mistake.
    fn has_successor(&self, role: &RegisteredRole) -> bool {
        self.requests.iter().any(|(name, claim)| {
            *name == role.name && claim.check_takeover(ObjectKind::Role, name, Some(&role.entry)).is_ok()
        })
    }
}

/// An existing role with its entry in the registry.
struct RegisteredRole {
    uid: String,
    entry: RegistryEntry,
    /// It differs from the name in `entry` if SQL has renamed the role.
    name: String,
    can_log_in: bool,
}

impl RegisteredRole {
    async fn read_all(session: &Session, registry: &Registry) -> Result<Vec<Self>, DatabasesError> {
        const WHAT: &str = "find the roles that resources have made";
        const QUERY: &str =
            "SELECT oid, rolname::text, rolcanlogin FROM pg_roles WHERE oid = ANY ($1::oid[])";
        let mut roles = Vec::new();
        for row in session.rows(WHAT, QUERY, &[&registry.roles_except(&BTreeSet::new())]).await? {
            let (name, can_log_in): (String, bool) = (column(WHAT, &row, 1)?, column(WHAT, &row, 2)?);
            if let Some((uid, entry)) = registry.holder_of(ObjectKind::Role, &name, column(WHAT, &row, 0)?) {
                roles.push(Self { uid: uid.clone(), entry: entry.clone(), name, can_log_in });
            }
        }
        Ok(roles)
    }

    fn is_released(&self) -> bool {
        let standing = self.entry.standing.as_ref();
        standing.is_some_and(|it| *it == Standing::Released || (it.is_closed() && self.can_log_in))
    }

    fn is_outdated_by(&self, resource: &RoleSpec) -> bool {
        let may_take_over =
            || resource.claim.check_takeover(ObjectKind::Role, &self.name, Some(&self.entry)).is_ok();
        if resource.name != self.name || (resource.claim.uid != self.uid && !may_take_over()) {
            return false;
        }
        let is_replaced = resource.password.as_ref().is_some_and(|password| match &self.entry.password {
            Some(salt) => *salt != password.verifier.salt_text(),
            None => !password.generated,
        });
        is_replaced || (!resource.login && self.entry.login == Some(true))
    }

    /// PostgreSQL reads the password when a login begins, and `LOGIN` when it ends. So a login with a password that
    /// goes only as the role opens could still succeed. A privileged role keeps it, because a new resource can take
    /// such a role over only with the same password. Call [`Self::set_standing`] in the same transaction.
    async fn remove_password_of_resource(&mut self, session: &Session) -> Result<(), DatabasesError> {
        let Some(existing) = ExistingRole::read(session, &self.name).await? else { return Ok(()) };
        let is_privileged = existing.privileged || existing.wide_rights != given_wide_rights(&self.entry);
        if is_from_resource(&existing, &self.entry) && !is_privileged {
            let remove = format!("ALTER ROLE {} PASSWORD NULL", quote_identifier(&self.name)?);
            session.batch("remove the password of a restored role", &remove).await?;
            self.entry.password = None;
        }
        Ok(())
    }

    /// Call this in a transaction.
    async fn set_standing(
        mut self,
        session: &Session,
        registry: &mut Registry,
        standing: Standing,
    ) -> Result<(), DatabasesError> {
        // If SQL has locked the role, `login` stays true, so that the same resource does not unlock it.
        if standing.is_closed() && self.can_log_in {
            session
                .batch("close a role", &format!("ALTER ROLE {} NOLOGIN", quote_identifier(&self.name)?))
                .await?;
            self.entry.login = Some(false);
        }
        self.entry.standing = Some(standing);
        registry.claim(session, &self.uid, self.entry).await
    }
}

/// Closes the roles that this cluster has applied and that `listed` lacks, if the UIDs of their resources are in
/// `may_close`. Returns the UIDs of the others that it lacks.
///
/// A role that lost its resource under an agent that closed none counts as released.
pub async fn close_deleted_roles(
    session: &Session,
    listed: &ListedRoles<'_>,
    may_close: &BTreeSet<String>,
) -> Result<BTreeSet<String>, DatabasesError> {
    in_transaction(session, async {
        let mut registry = Registry::read(session).await?;
        let applied_here = Standing::Applied(listed.cluster_identity.to_owned());
        let mut missing = BTreeSet::new();
        for role in RegisteredRole::read_all(session, &registry).await? {
            let is_unmanaged = role.entry.standing.is_none() || role.is_released();
            let standing = if listed.uids.contains(role.uid.as_str()) {
                is_unmanaged.then(|| applied_here.clone())
            } else if !listed.lacks(&role) {
                None
            } else if role.entry.standing.is_none() && listed.not_allowed.contains(role.uid.as_str()) {
                missing.insert(role.uid.clone());
                Some(applied_here.clone())
            } else if is_unmanaged {
                Some(Standing::Released)
            } else if role.entry.standing.as_ref() != Some(&applied_here) {
                None
            } else if may_close.contains(&role.uid) {
                tracing::info!(
                    role = role.name,
                    "closing a role, because its PostgresRole is deleted or not allowed"
                );
                Some(Standing::Deleted)
            } else {
                missing.insert(role.uid.clone());
                None
            };
            if let Some(standing) = standing {
                role.set_standing(session, &mut registry, standing).await?;
            }
        }
        Ok(missing)
    })
    .await
}

/// The names, by OID, of the roles that [`close_deleted_roles`] would close. This works on a standby too.
pub(in crate::catalog::databases) async fn find_deleted_roles(
    session: &Session,
    listed: &ListedRoles<'_>,
) -> Result<BTreeMap<u32, String>, DatabasesError> {
    let registry = Registry::read(session).await?;
    let applied_here = Some(Standing::Applied(listed.cluster_identity.to_owned()));
    let roles = RegisteredRole::read_all(session, &registry).await?.into_iter();
    let deleted = roles.filter(|role| role.entry.standing == applied_here && listed.lacks(role));
    Ok(deleted.filter_map(|role| Some((role.entry.oid?, role.name))).collect())
}

/// The names of the roles whose password or `LOGIN` the resources in `wanted` take away. This works on a standby too.
pub(in crate::catalog::databases) async fn find_outdated_roles(
    session: &Session,
    wanted: &[RoleSpec],
) -> Result<Vec<String>, DatabasesError> {
    let registry = Registry::read(session).await?;
    let roles = RegisteredRole::read_all(session, &registry).await?.into_iter();
    let outdated = roles.filter(|role| wanted.iter().any(|resource| role.is_outdated_by(resource)));
    Ok(outdated.map(|role| role.name).collect())
}

/// Gives back the `LOGIN` that a restore in place has taken, although the rest of the role's resource cannot be
/// applied. The role gets the resource's password, because that in the backup may have been replaced since.
pub(super) async fn reopen_restored_role(session: &Session, role: &RoleSpec) -> Result<(), DatabasesError> {
    if !in_transaction(session, prepare_reopening(session, role)).await? {
        return Ok(());
    }
    wait_for_pending_logins(session).await?;
    in_transaction(session, async {
        let mut registry = Registry::read(session).await?;
        let uid = &role.claim.uid;
        let Some(mut entry) = registry.of(uid, ObjectKind::Role, &role.name).cloned() else { return Ok(()) };
        let open = format!("ALTER ROLE {} LOGIN", quote_identifier(&role.name)?);
        session.batch("open a restored role", &open).await?;
        entry.login = Some(true);
        entry.standing = role.claim.tenant.as_ref().map(|it| Standing::Applied(it.cluster_identity.clone()));
        registry.claim(session, uid, entry).await
    })
    .await
}

/// Returns whether the role may open, and replaces its former password if so. Call this in a transaction.
async fn prepare_reopening(session: &Session, role: &RoleSpec) -> Result<bool, DatabasesError> {
    let mut registry = Registry::read(session).await?;
    let uid = &role.claim.uid;
    let Some(mut entry) = registry.of(uid, ObjectKind::Role, &role.name).cloned() else { return Ok(false) };
    let Some(existing) = ExistingRole::read(session, &role.name).await? else { return Ok(false) };
    let is_closed = entry.standing == Some(Standing::Restored) && entry.login == Some(false);
    if !is_closed || !role.login || existing.login || entry.oid != Some(existing.oid) {
        return Ok(false);
    }
    let lacks_password = existing.password.is_none() && role.password.is_some();
    if lacks_password || has_former_password(&registry, uid, &role.name, &existing) {
        let Some(password) = &role.password else { return Ok(false) };
        let (name, verifier) = (quote_identifier(&role.name)?, quote_literal(password.verifier.as_str())?);
        session
            .secret_batch("set the password of a role", &format!("ALTER ROLE {name} PASSWORD {verifier}"))
            .await?;
        entry.password = Some(password.verifier.salt_text());
        registry.claim(session, uid, entry).await?;
    }
    Ok(true)
}

/// Closes every role of a resource that is not released. Call this before restored data admits a client.
///
/// It releases `application`, whose password comes from the cluster's Secret, and which no resource may name.
pub async fn close_restored_roles(session: &Session, application: &str) -> Result<(), DatabasesError> {
    in_transaction(session, async {
        let mut registry = match Registry::read(session).await {
            // Nobody can repair the registry in a backup, so it must not prevent the restore.
            Err(DatabasesError::DamagedRegistry) => return close_all_roles(session, application).await,
            read => read?,
        };
        for mut role in RegisteredRole::read_all(session, &registry).await? {
            let stays = role.is_released() || role.name == application;
            if !stays {
                role.remove_password_of_resource(session).await?;
            }
            let standing = if stays { Standing::Released } else { Standing::Restored };
            role.set_standing(session, &mut registry, standing).await?;
        }
        Ok(())
    })
    .await
}

/// Without the registry, any role may be that of a resource. Only `application` and the operator's own roles stay open.
async fn close_all_roles(session: &Session, application: &str) -> Result<(), DatabasesError> {
    const CLOSE: &str = "
        WITH closed AS (
            UPDATE pg_authid r SET rolcanlogin = false
             WHERE rolcanlogin AND rolname::text NOT IN (session_user::text, $1::text)
               AND NOT starts_with(rolname::text, 'matriarch_')
               AND NOT EXISTS (SELECT FROM pg_auth_members WHERE member = r.oid AND roleid = to_regrole($2::text))
            RETURNING rolname::text)
        SELECT ARRAY(TABLE closed ORDER BY 1)";
    let closed: Vec<RawText> =
        session.value("close all roles", CLOSE, &[&application, &MEMBER_GROUP]).await?;
    let roles = closed.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    tracing::warn!(
        roles,
        "the restored data does not tell which roles belong to PostgresRoles, so all are closed; open those that you \
         need with ALTER ROLE ... LOGIN and a new password"
    );
    Ok(())
}

/// The OIDs of the closed roles, among them those that SQL has just released.
pub(in crate::catalog::databases) fn closed_roles(registry: &Registry) -> Vec<u32> {
    let closed = registry.entries().filter(|entry| entry.standing.as_ref().is_some_and(Standing::is_closed));
    closed.filter_map(|entry| entry.oid).collect()
}

/// Whether a closed role must lose its password when the resource `uid` gets it. A new resource brings its own
/// password only after the role was applied once, and the former one must not log in meanwhile.
///
/// A password that SQL has set stays, unless another cluster's role had it.
pub(super) fn has_former_password(registry: &Registry, uid: &str, name: &str, role: &ExistingRole) -> bool {
    let holder = registry.holder_of(ObjectKind::Role, name, role.oid);
    let Some((holder, entry)) = holder.filter(|_| !role.login) else { return false };
    let is_from_resource = is_from_resource(role, entry);
    match entry.standing {
        Some(Standing::Deleted) => is_from_resource,
        Some(Standing::Restored) => is_from_resource || holder != uid,
        Some(Standing::Applied(_) | Standing::Released) | None => false,
    }
}

/// Whether the role has the password that its resource gave it.
fn is_from_resource(role: &ExistingRole, entry: &RegistryEntry) -> bool {
    let salt = role.password.as_deref().and_then(Verifier::parse).map(|stored| stored.salt_text());
    salt.is_some() && salt == entry.password
}
