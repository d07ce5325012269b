//! Turns PostgresRoles and PostgresDatabases into the list of roles and databases that a cluster's leader
//! must create or drop.

use std::collections::BTreeSet;

use api::{
    PostgresCluster, PostgresDatabase, PostgresRole,
    databases::{FORMAT, Mark, WantedDatabase, WantedObjects},
    health::{Kind, Reason, WantedCondition},
    names,
};
use kube::ResourceExt as _;

use super::{
    admission,
    context::DatabasesContext,
    databases_secret::digest_of,
    failures::Failures,
    login_secret::{self, ListedSecrets},
    resource::{Resource, ResourceRefusal, report_on, resources},
    role_request::RoleRequest,
};
use crate::build::secrets::ClusterAddress;

/// The request that one PostgresRole or PostgresDatabase makes to the leader.
pub(super) struct ResourceRequest {
    pub(super) resource: Resource,
    /// The name of the Secret with the login credentials, if the resource is a role that has one.
    pub(super) secret: Option<String>,
    /// The digest of the requested role or database, or why the resource is refused.
    pub(super) digest: Result<String, ResourceRefusal>,
    /// Conditions that say why a login with the role's Secret may fail although the role exists.
    pub(super) hints: Vec<WantedCondition>,
}

impl ResourceRequest {
    /// Whether no leader has reported on this version of the request yet.
    pub(super) fn awaits_leader(&self, cluster: &PostgresCluster) -> bool {
        self.digest.as_ref().is_ok_and(|digest| {
            self.resource.status.reported.as_ref() != Some(digest)
                && report_on(cluster, &self.resource).is_none_or(|report| report.digest != *digest)
        })
    }
}

/// Builds the list for the leader, and writes the Secret of each role that can log in. `published` is the
/// list that the leader has now. If `secrets` is `None`, it is filled with the roles' Secrets.
pub(super) async fn gather_requests(
    (context, failures): (&DatabasesContext, &mut Failures),
    cluster: &PostgresCluster,
    (roles, databases): (&[PostgresRole], &[PostgresDatabase]),
    secrets: &mut Option<ListedSecrets>,
    address: &ClusterAddress,
    published: &WantedObjects,
) -> (WantedObjects, Vec<ResourceRequest>) {
    let all = resources(roles, databases);
    let refusals = admission::refusals(cluster, &all);
    let mut wanted = WantedObjects {
        format: FORMAT,
        report_extensions: true,
        namespaces: Some(admission::namespaces(cluster, &all, &refusals)),
        ..WantedObjects::default()
    };
    // A resource that is not admitted changes nothing at all, and takes no room in the list.
    let admitted = all.iter().filter(|resource| !refusals.contains_key(resource.uid()));
    wanted.generations =
        admitted.filter_map(|it| Some((it.uid().to_owned(), it.metadata.generation?))).collect();
    let (role_resources, database_resources) = all.split_at(roles.len());
    let calls = &context.calls;
    let with_logins = roles
        .iter()
        .zip(role_resources)
        .filter(|(role, resource)| role.spec.login && !refusals.contains_key(resource.uid()))
        .map(|(_, resource)| resource.namespace().to_owned())
        .collect::<BTreeSet<_>>();
    let secrets = match secrets {
        Some(listed) => listed,
        None => secrets.insert(login_secret::list_secrets(calls, &cluster.name_any(), &with_logins).await),
    };
    let mut requests = Vec::new();
    for (role, resource) in roles.iter().zip(role_resources) {
        let mut mark = mark(cluster, resource);
        mark.own_roles = own_roles(role_resources, resource, &role.spec.groups());
        let is_published = published.roles.iter().any(|before| before.mark.uid == resource.uid());
        let listed_secret =
            secrets.get(&(resource.namespace().to_owned(), names::login_secret(resource.object_name())));
        let request = RoleRequest { cluster, role, resource, mark, is_published, listed_secret, context };
        let mut hints = Vec::from_iter(undeclared_database(cluster, role, resource, database_resources));
        let prepared = match refusals.get(resource.uid()) {
            Some(refusal) => Err(refusal.clone()),
            None => request.prepare(calls, failures, address, &mut hints).await,
        };
        if prepared.is_err() && !refusals.contains_key(resource.uid()) {
            wanted.refused_roles.push(request.as_refused());
        }
        let secret = prepared.as_ref().ok().and_then(|prepared| prepared.secret.clone());
        let digest = prepared.and_then(|prepared| {
            let digest = prepared.wanted.mark.digest.clone();
            wanted.roles.push(prepared.wanted);
            wanted.coming_passwords.extend(prepared.coming);
            prepared.held_back.map_or(Ok(digest), Err)
        });
        requests.push(ResourceRequest { resource: resource.clone(), secret, digest, hints });
    }
    for (database, resource) in databases.iter().zip(database_resources) {
        let request = match refusals.get(resource.uid()) {
            Some(refusal) => Err(refusal.clone()),
            None => wanted_database(cluster, role_resources, database, resource),
        };
        if request.is_err() && !refusals.contains_key(resource.uid()) {
            wanted.refused_databases.push(unchecked_database(cluster, database, resource));
        }
        let digest = request.map(|mut request| {
            let digest = digest_of(&request);
            request.mark.digest.clone_from(&digest);
            wanted.databases.push(request);
            digest
        });
        requests.push(ResourceRequest {
            resource: resource.clone(),
            secret: None,
            digest,
            hints: Vec::new(),
        });
    }
    (wanted, requests)
}

/// The role stays ready, because the operator does not know the databases that were made by SQL.
fn undeclared_database(
    cluster: &PostgresCluster,
    role: &PostgresRole,
    resource: &Resource,
    databases: &[Resource],
) -> Option<WantedCondition> {
    let name = login_secret::database(role, &resource.name);
    let is_declared = ["postgres", &cluster.spec.bootstrap.init.database].contains(&name)
        || cluster.spec.bootstrap.import.iter().flat_map(|it| &it.databases).any(|it| it.target() == name)
        || databases
            .iter()
            .any(|it| it.name == name && !it.is_deleted() && admission::is_allowed(cluster, it));
    let message = format!(
        "the role's Secret names the database {name:?}, for which there is no PostgresDatabase; unless it exists otherwise, \
         logins with the Secret fail: make that PostgresDatabase, or name another database in spec.database"
    );
    (role.spec.login && !is_declared)
        .then(|| WantedCondition::new(Kind::DatabaseDeclared, false, Reason::NoSuchResource, message))
}

fn unchecked_database(
    cluster: &PostgresCluster,
    database: &PostgresDatabase,
    resource: &Resource,
) -> WantedDatabase {
    let spec = &database.spec;
    WantedDatabase {
        mark: mark(cluster, resource),
        name: resource.name.clone(),
        owner: spec.owner.clone(),
        owner_uid: None,
        owner_namespace: spec.owner_namespace.clone(),
        extensions: spec.extensions.clone(),
        grants: spec.grants.clone(),
        connect: spec.connect,
        schemas: spec.schemas.iter().map(|schema| schema.name.clone()).collect(),
        extension_schema: spec.extension_schema.clone(),
        encoding: spec.encoding.clone(),
        locale: spec.locale.clone(),
        locale_provider: spec.locale_provider,
        parameters: spec.parameters.clone(),
    }
}

/// The request for a database, without its digest.
fn wanted_database(
    cluster: &PostgresCluster,
    roles: &[Resource],
    database: &PostgresDatabase,
    resource: &Resource,
) -> Result<WantedDatabase, ResourceRefusal> {
    let spec = &database.spec;
    let mut wanted = unchecked_database(cluster, database, resource);
    if !resource.is_deleted() {
        if let Some(why) = spec.schema_refusal() {
            return Err(ResourceRefusal::of_invalid_spec(why));
        }
        if resource.foreign && spec.extension_schema.is_some() {
            let why = "spec.extensionSchema: only a PostgresDatabase in the cluster's own namespace may choose it; remove it";
            return Err(ResourceRefusal::of_invalid_spec(why));
        }
        let named = spec.grants.iter().map(|grant| &grant.role).chain([&spec.owner]);
        wanted.mark.own_roles = own_roles(roles, resource, named);
        wanted.owner_uid = resource.foreign.then(|| owner_of(roles, database, resource)).transpose()?;
    }
    Ok(wanted)
}

/// Tells the leader which resource a request comes from. Only a resource in the cluster's own namespace may
/// adopt an existing role or database. Users who can write to that namespace can usually read the superuser's
/// Secret too, so adoption gives them no new rights.
fn mark(cluster: &PostgresCluster, resource: &Resource) -> Mark {
    Mark {
        uid: resource.uid().to_owned(),
        adopt: !resource.foreign,
        drop: resource.is_deleted(),
        assigned: admission::assignee(cluster, resource) == Some(resource.namespace()),
        ..Mark::default()
    }
}

/// The oldest PostgresRole for the role `name` in the namespace of `beside`.
fn own_role<'a>(roles: &'a [Resource], beside: &Resource, name: &str) -> Option<&'a Resource> {
    roles.iter().find(|it| it.namespace() == beside.namespace() && it.name == name)
}

fn own_roles<'a>(
    roles: &[Resource],
    resource: &Resource,
    named: impl IntoIterator<Item = &'a String>,
) -> BTreeSet<String> {
    named.into_iter().filter(|name| own_role(roles, resource, name).is_some()).cloned().collect()
}

/// For a PostgresDatabase outside the cluster's namespace, returns the UID of the PostgresRole that
/// `spec.owner` names. The PostgresRole must be in the PostgresDatabase's namespace. Otherwise users could
/// give rights to another tenant's role, or create extensions in that role's name.
fn owner_of(
    roles: &[Resource],
    database: &PostgresDatabase,
    resource: &Resource,
) -> Result<String, ResourceRefusal> {
    let owner = &database.spec.owner;
    if database.spec.owner_namespace.as_ref().is_some_and(|named| named != resource.namespace()) {
        let message = "spec.ownerNamespace: only a PostgresDatabase in the cluster's own namespace may have an owner of \
                       another namespace; remove it";
        return Err(ResourceRefusal::of_invalid_spec(message));
    }
    own_role(roles, resource, owner).map(|role| role.uid().to_owned()).ok_or_else(|| {
        let message = format!(
            "spec.owner: there is no PostgresRole for {owner:?} in this namespace; make one, since the cluster is in another \
             namespace"
        );
        ResourceRefusal::new(Reason::Refused, message)
    })
}
