//! Turns PostgresRoles and PostgresDatabases into the list of roles and databases that a cluster's leader
//! must create or drop.

use api::{
    PostgresCluster, PostgresDatabase, PostgresRole,
    conditions::reasons,
    databases::{FORMAT, Mark, WantedDatabase, WantedObjects, WantedPassword, WantedRole, group_refusal},
    names,
};
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;
use kubernetes::{CallError, Calls, FieldManager};

use super::{
    databases_secret::digest_of,
    login_secret::{self, ClusterAddress},
    resource::{RequestedNames, Resource, ResourceRefusal},
};

/// The request that one PostgresRole or PostgresDatabase makes to the leader.
pub(super) struct ResourceRequest {
    pub(super) resource: Resource,
    /// The name of the Secret with the login credentials, if the resource is a role that can log in.
    pub(super) secret: Option<String>,
    /// The digest of the requested role or database, or why the resource is refused.
    pub(super) digest: Result<String, ResourceRefusal>,
}

/// Builds the list for the leader, and writes the Secret of each role that can log in.
pub(super) async fn gather_requests(
    calls: &Calls,
    cluster: &PostgresCluster,
    (roles, databases): (&[PostgresRole], &[PostgresDatabase]),
    address: &ClusterAddress,
) -> Result<(WantedObjects, Vec<ResourceRequest>), CallError> {
    let mut names = RequestedNames::default();
    let mut wanted = WantedObjects { format: FORMAT, ..WantedObjects::default() };
    let mut all = Vec::new();
    for role in roles {
        let resource = Resource::of_role(role);
        let requested = match names.check(cluster, &resource) {
            _ if resource.is_deleted() => Ok(role_request(&resource, false, None, Vec::new())),
            Ok(()) => wanted_role(calls, role, &resource, address).await?,
            Err(refusal) => Err(refusal),
        };
        let digest = requested.map(|role| {
            let digest = role.mark.digest.clone();
            wanted.roles.push(role);
            digest
        });
        let secret = (role.spec.login && digest.is_ok()).then(|| names::login_secret(&role.name_any()));
        all.push(ResourceRequest { resource, secret, digest });
    }
    for database in databases {
        let resource = Resource::of_database(database);
        let checked = names.check(cluster, &resource);
        let owner = match checked {
            _ if resource.is_deleted() => Ok(None),
            Ok(()) if resource.foreign => owner_of(roles, database).map(Some),
            Ok(()) => Ok(None),
            Err(refusal) => Err(refusal),
        };
        let digest = owner.map(|owner_uid| {
            let requested = wanted_database(database, &resource, owner_uid);
            let digest = requested.mark.digest.clone();
            wanted.databases.push(requested);
            digest
        });
        all.push(ResourceRequest { resource, secret: None, digest });
    }
    Ok((wanted, all))
}

fn wanted_database(
    database: &PostgresDatabase,
    resource: &Resource,
    owner_uid: Option<String>,
) -> WantedDatabase {
    let mut wanted = WantedDatabase {
        mark: mark(resource),
        name: resource.name.clone(),
        owner: database.spec.owner.clone(),
        owner_uid,
        extensions: database.spec.extensions.clone(),
        grants: database.spec.grants.clone(),
    };
    wanted.mark.digest = digest_of(&wanted);
    wanted
}

/// Tells the leader which resource a request comes from. Only a resource in the cluster's own namespace may
/// adopt an existing role or database. Users who can write to that namespace can usually read the superuser's
/// Secret too, so adoption gives them no new rights.
fn mark(resource: &Resource) -> Mark {
    Mark {
        uid: resource.uid().to_owned(),
        digest: String::new(),
        adopt: !resource.foreign,
        drop: resource.is_deleted(),
    }
}

/// For a PostgresDatabase outside the cluster's namespace, returns the UID of the PostgresRole that
/// `spec.owner` names. The PostgresRole must be in the PostgresDatabase's namespace. Otherwise users could
/// give rights to another tenant's role, or create extensions in that role's name.
fn owner_of(roles: &[PostgresRole], database: &PostgresDatabase) -> Result<String, ResourceRefusal> {
    let owner = &database.spec.owner;
    let same = |role: &&PostgresRole| {
        role.namespace() == database.namespace() && Resource::of_role(role).name == *owner
    };
    let refusal = || {
        let message = format!(
            "spec.owner: there is no PostgresRole for {owner:?} in this namespace; make one, since the cluster is in another \
             namespace"
        );
        ResourceRefusal::new(reasons::REFUSED, message)
    };
    roles.iter().find(same).and_then(kube::ResourceExt::uid).ok_or_else(refusal)
}

/// Builds the request to create a role. For a role that can log in, first writes the role's Secret, so that
/// the password is stored before the leader sets it.
async fn wanted_role(
    calls: &Calls,
    role: &PostgresRole,
    resource: &Resource,
    address: &ClusterAddress,
) -> Result<Result<WantedRole, ResourceRefusal>, CallError> {
    let member_of = role.spec.member_of.clone();
    if let Some(why) = member_of.iter().find_map(|group| group_refusal(group)) {
        return Ok(Err(ResourceRefusal::new(reasons::REFUSED, why)));
    }
    if resource.foreign && !member_of.is_empty() {
        let why = "spec.memberOf: only a PostgresRole in the cluster's own namespace may have the rights of other roles; \
                   remove it";
        return Ok(Err(ResourceRefusal::new(reasons::REFUSED, why)));
    }
    if !role.spec.login {
        return Ok(Ok(role_request(resource, false, None, member_of)));
    }
    let namespace = role.namespace().unwrap_or_default();
    let user_password = match &role.spec.password_secret {
        None => None,
        Some(key) => {
            let secret = calls.get::<Secret>(&namespace, &key.name).await?;
            match login_secret::user_password(&key.name, &key.key, secret.as_ref()) {
                Ok(password) => Some(password),
                Err(refusal) => return Ok(Err(refusal)),
            }
        }
    };
    let generated = user_password.is_none();
    let existing = calls.get::<Secret>(&namespace, &names::login_secret(&role.name_any())).await?;
    let (secret, verifier) =
        match login_secret::build_secret(role, &resource.name, existing.as_ref(), user_password, address) {
            Ok(made) => made,
            Err(refusal) => return Ok(Err(refusal)),
        };
    if !login_secret::is_current(existing.as_ref(), &secret) {
        calls.apply(FieldManager::OPERATOR, &secret).await?;
    }
    Ok(Ok(role_request(resource, true, Some(WantedPassword { verifier, generated }), member_of)))
}

fn role_request(
    resource: &Resource,
    login: bool,
    password: Option<WantedPassword>,
    member_of: Vec<String>,
) -> WantedRole {
    let mut wanted =
        WantedRole { mark: mark(resource), name: resource.name.clone(), login, password, member_of };
    wanted.mark.digest = digest_of(&wanted);
    wanted
}
