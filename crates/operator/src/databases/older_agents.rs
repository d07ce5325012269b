//! Keeps a database's rights within its namespace while a member's agent does not know which namespace a role
//! belongs to. Such an agent would give rights to any role of the requested name.
//!
//! The operator knows less than the registry in PostgreSQL: only the roles that have a resource, and the list
//! that it has published last. So it holds back a change that it cannot check.
//!
//! It also holds back a new owner while an agent would leave the tables with the former one.

use api::{
    PostgresCluster,
    conditions::{reasons, types},
    databases::WantedDatabase,
    names::labels,
};
use kube::ResourceExt as _;
use postgres::catalog::databases::{ALL_ROLES, RoleField, RoleReference, Verdict};

use super::resource::{Resource, ResourceRefusal, report_on};

/// What an older agent gets for one PostgresDatabase, and what its user must know.
pub(super) struct Restricted {
    pub(super) request: Option<WantedDatabase>,
    pub(super) refusal: Option<ResourceRefusal>,
    /// Which role keeps its rights although the manifest does not name its namespace.
    pub(super) warning: Option<String>,
}

/// The correction of an owner that the leader has refused does not count, because that role never had the database.
pub(super) fn changes_owner(
    cluster: &PostgresCluster,
    database: &Resource,
    wanted: &WantedDatabase,
    published: Option<&WantedDatabase>,
) -> bool {
    !database.is_deleted()
        && published.is_some_and(|published| published.owner != wanted.owner)
        && report_on(cluster, database).is_none_or(|report| report.error.is_none())
}

/// Repeats the `published` request.
pub(super) fn keep_owner(cluster: &PostgresCluster, published: Option<&WantedDatabase>) -> Restricted {
    let message = format!(
        "spec.owner: the agent of the members of {} would leave the tables with the former owner, so nothing of this edit is \
         applied; take it back, or restart the members with the annotation {} on the PostgresCluster",
        cluster.name_any(),
        labels::RESTARTED_AT
    );
    let refusal = ResourceRefusal::new(reasons::AGENT_TOO_OLD, message);
    Restricted { request: published.cloned(), refusal: Some(refusal), warning: None }
}

/// `roles` are the PostgresRoles that are forwarded, and `published` is the database's last request.
pub(super) fn restrict(
    cluster: &PostgresCluster,
    roles: &[&Resource],
    (database, mut wanted): (&Resource, WantedDatabase),
    published: Option<&WantedDatabase>,
) -> Restricted {
    let namespace = database.namespace();
    // A request that the leader has refused may name a role that did not exist then, so it proves no rights.
    let published = published.filter(|_| report_on(cluster, database).is_none_or(|it| it.error.is_none()));
    let reference = |field, role, named: Option<_>, applied| RoleReference {
        field,
        role,
        expected: named.unwrap_or(namespace),
        applied,
        has_own_role: wanted.mark.own_roles.contains(role),
    };
    // The agent checks the owner of a database in another namespace by `owner_uid`.
    let owner = (!database.foreign).then(|| {
        let applied = published.is_some_and(|published| published.owner == wanted.owner);
        reference(RoleField::Owner, wanted.owner.as_str(), wanted.owner_namespace.as_deref(), applied)
    });
    let grants = wanted.grants.iter().filter(|grant| grant.role != ALL_ROLES).map(|grant| {
        let mut before = published.into_iter().flat_map(|published| &published.grants);
        let applied = before.any(|before| before.role == grant.role && before.access >= grant.access);
        reference(RoleField::Grant, grant.role.as_str(), grant.namespace.as_deref(), applied)
    });
    let (mut refusal, mut warning, mut is_held, mut mistaken) = (None, None, false, Vec::new());
    for reference in owner.into_iter().chain(grants) {
        let Some((verdict, why)) = check(cluster, roles, database, reference) else { continue };
        match (verdict, reference.field) {
            (Verdict::Kept, _) => {
                warning.get_or_insert(why.message);
                continue;
            }
            (Verdict::Mistaken, RoleField::Grant) => mistaken.push(reference.role.to_owned()),
            _ => is_held = true,
        }
        refusal.get_or_insert(why);
    }
    wanted.owner_namespace = None;
    wanted.mark.own_roles.clear();
    for grant in &mut wanted.grants {
        grant.namespace = None;
    }
    let mut request = if is_held { published.cloned() } else { Some(wanted) };
    if let Some(request) = &mut request {
        request.grants.retain(|grant| !mistaken.contains(&grant.role));
    }
    Restricted { request, refusal, warning }
}

/// Returns `None` if the role is the one that the manifest means.
fn check(
    cluster: &PostgresCluster,
    roles: &[&Resource],
    database: &Resource,
    reference: RoleReference<'_>,
) -> Option<(Verdict, ResourceRefusal)> {
    let RoleReference { role, expected, applied, .. } = reference;
    let cluster_namespace = cluster.namespace().unwrap_or_default();
    let holder = roles.iter().find(|holder| holder.name == role);
    let is_applied = holder.and_then(|holder| is_applied(cluster, holder));
    let home = match (holder, is_applied) {
        (Some(holder), Some(true)) => Some(holder.namespace()),
        (Some(holder), None) if holder.foreign => None,
        // The cluster's namespace takes over any role that no other namespace's resource has.
        _ if role == cluster.spec.bootstrap.init.owner
            || (!database.foreign && expected == cluster_namespace) =>
        {
            Some(cluster_namespace.as_str())
        }
        _ => None,
    };
    if let Some(home) = home {
        let unexpected = reference.judge(database.namespace(), home)?;
        return Some((unexpected.verdict, ResourceRefusal::new(reasons::REFUSED, unexpected.to_string())));
    }
    let why = if holder.is_some() && is_applied.is_none() {
        if applied {
            return None;
        }
        ResourceRefusal::new(reasons::WAITING, format!("the leader has not made the role {role:?} yet"))
    } else {
        let message = format!(
            "no ready PostgresRole in the namespace {expected} has the role {role:?}, and the members' agent is too old to \
             tell whose it is; make that PostgresRole, or restart the members with the annotation {} on the PostgresCluster",
            labels::RESTARTED_AT
        );
        ResourceRefusal::new(reasons::AGENT_TOO_OLD, message)
    };
    Some((if applied { Verdict::Kept } else { Verdict::Refused }, why))
}

/// Whether the leader has applied the role or refused it. `None` if no leader has reported on it.
fn is_applied(cluster: &PostgresCluster, role: &Resource) -> Option<bool> {
    report_on(cluster, role).map(|report| report.error.is_none()).or_else(|| {
        let ready = role.status.conditions.iter().find(|condition| condition.type_ == types::READY);
        ready.filter(|_| role.status.reported.is_some()).map(|ready| ready.status == "True")
    })
}
