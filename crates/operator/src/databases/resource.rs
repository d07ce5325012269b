//! A common view of PostgresRoles and PostgresDatabases, and the checks of their names and namespaces.

use std::collections::HashMap;

use api::{
    PostgresCluster, PostgresDatabase, PostgresRole,
    conditions::reasons,
    databases::{Applied, ClusterReference, DeletionPolicy, Kind, ObjectStatus},
    names,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt as _;

#[derive(Clone, Debug)]
pub(super) struct Resource {
    pub(super) kind: Kind,
    pub(super) metadata: ObjectMeta,
    /// The name in PostgreSQL.
    pub(super) name: String,
    /// Whether the resource is outside its cluster's namespace.
    pub(super) foreign: bool,
    /// Whether deleting the resource drops the role or database.
    pub(super) drops: bool,
    pub(super) status: ObjectStatus,
}

impl Resource {
    pub(super) fn of_role(role: &PostgresRole) -> Self {
        Self {
            kind: Kind::Role,
            metadata: role.metadata.clone(),
            name: role.spec.name.clone().unwrap_or_else(|| role.name_any()),
            foreign: is_foreign(&role.metadata, &role.spec.cluster),
            drops: role.spec.deletion_policy == DeletionPolicy::Delete,
            status: role.status.clone().unwrap_or_default(),
        }
    }

    pub(super) fn of_database(database: &PostgresDatabase) -> Self {
        Self {
            kind: Kind::Database,
            metadata: database.metadata.clone(),
            name: database.spec.name.clone().unwrap_or_else(|| database.name_any()),
            foreign: is_foreign(&database.metadata, &database.spec.cluster),
            drops: database.spec.deletion_policy == DeletionPolicy::Delete,
            status: database.status.clone().unwrap_or_default(),
        }
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.metadata.deletion_timestamp.is_some()
    }

    pub(super) fn uid(&self) -> &str {
        self.metadata.uid.as_deref().unwrap_or_default()
    }

    /// The name in Kubernetes, whereas the field `name` is the name in PostgreSQL.
    pub(super) fn object_name(&self) -> &str {
        self.metadata.name.as_deref().unwrap_or_default()
    }
}

fn is_foreign(metadata: &ObjectMeta, cluster: &ClusterReference) -> bool {
    cluster.namespace.is_some() && cluster.namespace != metadata.namespace
}

/// Why a resource is not forwarded to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ResourceRefusal {
    pub(super) reason: &'static str,
    pub(super) message: String,
}

impl ResourceRefusal {
    pub(super) fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }
}

/// Maps each requested name to the resource that requested it first. Callers check the oldest resource first.
#[derive(Debug, Default)]
pub(super) struct RequestedNames(HashMap<(Kind, String), String>);

impl RequestedNames {
    /// Records the name that the resource requests. Refuses the resource if the cluster does not allow its
    /// namespace, or if the name is invalid, reserved or taken. Accepts at most `Applied::MOST` names.
    pub(super) fn check(
        &mut self,
        cluster: &PostgresCluster,
        resource: &Resource,
    ) -> Result<(), ResourceRefusal> {
        let refused = |message| Err(ResourceRefusal::new(reasons::REFUSED, message));
        let (kind, name) = (resource.kind, &resource.name);
        let namespace = resource.metadata.namespace.as_deref().unwrap_or_default();
        if resource.foreign && !cluster.spec.database_namespaces.iter().any(|allowed| allowed == namespace) {
            let message = format!(
                "the cluster {} does not allow the namespace {namespace}; add it to spec.databaseNamespaces there",
                cluster.name_any()
            );
            return Err(ResourceRefusal::new(reasons::NAMESPACE_NOT_ALLOWED, message));
        }
        if let Some(why) = kind.refusal(name) {
            return refused(why);
        }
        let cluster_name = cluster.name_any();
        if kind == Kind::Role && *name == cluster.spec.bootstrap.init.owner {
            return refused(format!(
                "the role {name:?} was created with the cluster, and its password is in the Secret {}; choose another name",
                names::app_secret(&cluster_name)
            ));
        }
        if self.0.len() >= Applied::MOST {
            return refused(format!(
                "the cluster {cluster_name} has {} roles and databases from resources, and there is no room for more; make this \
                 {} by SQL",
                Applied::MOST,
                kind.name()
            ));
        }
        let key = (kind, name.clone());
        if let Some(other) = self.0.get(&key) {
            return refused(format!(
                "{other} requests the {} {name:?} already; delete one of the two",
                kind.name()
            ));
        }
        self.0.insert(key, format!("{namespace}/{}", resource.object_name()));
        Ok(())
    }
}
