//! Applies what the list as a whole says about logins: which roles belong to teams, and which have lost their resource.

use std::collections::BTreeSet;

use api::databases::{Connect, Namespaces, WantedDatabase, WantedObjects};
use postgres::Session;
use postgres::catalog::databases::{
    ALL_ROLES, DatabasesError, ListedRoles, close_deleted_roles, ensure_teams, list_roles_without_resource,
};

use super::specs::claim;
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
    ensure_teams(session, &teams, &open).await
}

fn admits_everybody(database: &WantedDatabase) -> bool {
    database.connect == Some(Connect::Public) || database.grants.iter().any(|grant| grant.role == ALL_ROLES)
}

/// Closes the roles that this attempt and the one before it have found without a resource. The pause between them
/// lets a tool delete a resource just before it creates its successor.
pub(super) async fn review_roles_without_resource(
    session: &Session,
    databases: &ManagedDatabases,
    wanted: &WantedObjects,
    cluster_identity: &str,
) -> Result<(), DatabasesError> {
    let missed_before = databases.missing_roles();
    if wanted.namespaces.as_ref().is_some_and(|namespaces| namespaces.incomplete) {
        databases.set_missing_roles(BTreeSet::new());
        return Ok(());
    }
    let named = wanted.namespaces.iter().flat_map(|namespaces| namespaces.of_resources.keys());
    let uids = named.chain(wanted.roles.iter().map(|role| &role.mark.uid)).map(String::as_str).collect();
    let requests = wanted.roles.iter().chain(&wanted.refused_roles).filter(|role| !role.mark.drop);
    let requests =
        requests.map(|role| (role.name.as_str(), claim(wanted, &WantedObject::Role(role), cluster_identity)));
    let listed = ListedRoles { cluster_identity, uids, requests: requests.collect() };
    // Only a list with namespaces names all resources. A missing list is not an empty one.
    let is_complete = wanted.namespaces.is_some();
    let may_close = if is_complete { missed_before } else { BTreeSet::new() };
    let missing = close_deleted_roles(session, &listed, &may_close).await?;
    databases.set_missing_roles(if is_complete { missing } else { BTreeSet::new() });
    databases.set_roles_without_resource(list_roles_without_resource(session, &listed.uids).await?);
    Ok(())
}
