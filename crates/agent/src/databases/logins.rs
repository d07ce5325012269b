//! Applies what the list as a whole says about logins: which roles belong to teams, and which have lost their resource.

use std::collections::BTreeSet;

use api::databases::{Connect, Namespaces, WantedDatabase, WantedObjects};
use ha::Instant;
use postgres::Session;
use postgres::catalog::databases::{
    ALL_ROLES, DatabasesError, ListedRoles, RoleSpec, close_deleted_roles, ensure_teams,
    list_roles_without_resource,
};

use super::specs::{claim, role_of};
use super::{ManagedDatabases, WantedObject};

pub(super) async fn restrict_teams(
    session: &Session,
    wanted: &WantedObjects,
    namespaces: &Namespaces,
) -> Result<(), DatabasesError> {
    let all = namespaces.allowed.iter().chain(namespaces.of_resources.values());
    let teams = all.filter(|namespace| **namespace != namespaces.cluster).map(String::as_str).collect();
    let databases = wanted.databases.iter().chain(&wanted.refused_databases);
    let open = databases.filter(|it| admits_everybody(it)).map(|it| it.mark.uid.as_str()).collect();
    ensure_teams(session, &namespaces.cluster, &teams, &open).await
}

fn admits_everybody(database: &WantedDatabase) -> bool {
    database.connect == Some(Connect::Public) || database.grants.iter().any(|grant| grant.role == ALL_ROLES)
}

/// Returns `None` if the list is incomplete and does not say for which namespaces.
pub(crate) fn listed_roles<'a>(
    wanted: &'a WantedObjects,
    cluster_identity: &'a str,
) -> Option<ListedRoles<'a>> {
    let requests = wanted.roles.iter().chain(&wanted.refused_roles).filter(|role| !role.mark.drop);
    let requests =
        requests.map(|role| (role.name.as_str(), claim(wanted, &WantedObject::Role(role), cluster_identity)));
    let mut listed = ListedRoles {
        cluster_identity,
        uids: wanted.roles.iter().map(|role| role.mark.uid.as_str()).collect(),
        not_allowed: BTreeSet::new(),
        incomplete_in: BTreeSet::new(),
        requests: requests.collect(),
    };
    let Some(namespaces) = &wanted.namespaces else { return Some(listed) };
    for (uid, namespace) in &namespaces.of_resources {
        if *namespace == namespaces.cluster || namespaces.allowed.contains(namespace) {
            listed.uids.insert(uid.as_str());
        } else {
            listed.not_allowed.insert(uid.as_str());
        }
    }
    listed.incomplete_in.extend(namespaces.incomplete_in.iter().map(String::as_str));
    (!namespaces.incomplete || !listed.incomplete_in.is_empty()).then_some(listed)
}

/// The roles that the leader applies in full.
pub(crate) fn wanted_roles(wanted: &WantedObjects, cluster_identity: &str) -> Vec<RoleSpec> {
    let roles = wanted.roles.iter().filter(|role| !role.mark.drop);
    roles
        .filter_map(|role| role_of(role, claim(wanted, &WantedObject::Role(role), cluster_identity)).ok())
        .collect()
}

/// Closes the roles that have been without a resource for long enough. `wanted` was read after `began`.
pub(super) async fn review_roles_without_resource(
    session: &Session,
    databases: &ManagedDatabases,
    wanted: &WantedObjects,
    cluster_identity: &str,
    began: Instant,
) -> Result<(), DatabasesError> {
    let Some(listed) = listed_roles(wanted, cluster_identity) else {
        databases.set_missing_roles(BTreeSet::new(), began);
        return Ok(());
    };
    // Only a list with namespaces names all resources. A missing list is not an empty one.
    let is_complete = wanted.namespaces.is_some();
    let may_close = if is_complete { databases.due_closings(began) } else { BTreeSet::new() };
    let missing = close_deleted_roles(session, &listed, &may_close).await?;
    databases.set_missing_roles(if is_complete { missing } else { BTreeSet::new() }, began);
    if listed.incomplete_in.is_empty() {
        let existing = &listed.uids | &listed.not_allowed;
        databases.set_roles_without_resource(list_roles_without_resource(session, &existing).await?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_allowed_namespaces_count_and_an_incomplete_list_must_say_where() {
        let namespaces = Namespaces {
            cluster: "own".to_owned(),
            allowed: ["team", "unread"].map(str::to_owned).into(),
            of_resources: ["own", "team", "removed"].map(|it| (it.to_owned(), it.to_owned())).into(),
            incomplete: true,
            ..Namespaces::default()
        };
        let mut wanted = WantedObjects { namespaces: Some(namespaces), ..WantedObjects::default() };
        assert!(listed_roles(&wanted, "pg").is_none());
        wanted.namespaces.as_mut().unwrap().incomplete_in.insert("unread".to_owned());
        let listed = listed_roles(&wanted, "pg").unwrap();
        assert_eq!(listed.uids, BTreeSet::from(["own", "team"]));
        assert_eq!(listed.not_allowed, BTreeSet::from(["removed"]));
        assert_eq!(listed.incomplete_in, BTreeSet::from(["unread"]));
    }
}
