//! A common view of PostgresRoles and PostgresDatabases.

use api::{
    PostgresCluster, PostgresDatabase, PostgresRole,
    databases::{Applied, ClusterReference, DeletionPolicy, Kind, ObjectStatus, PostgresRoleSpec},
    health::Reason,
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
    /// The length of the spec as JSON, without `secretTemplate`, which the leader does not get.
    pub(super) spec_bytes: usize,
    pub(super) status: ObjectStatus,
}

impl Resource {
    pub(super) fn of_role(role: &PostgresRole) -> Self {
        let forwarded = PostgresRoleSpec { secret_template: None, ..role.spec.clone() };
        let foreign = is_foreign(&role.metadata, &role.spec.cluster);
        Self {
            kind: Kind::Role,
            metadata: role.metadata.clone(),
            name: role.spec.name.clone().unwrap_or_else(|| role.name_any()),
            foreign,
            drops: role.spec.deletion_policy == DeletionPolicy::Delete,
            spec_bytes: serde_json::to_vec(&forwarded).unwrap_or_default().len(),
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
            spec_bytes: serde_json::to_vec(&database.spec).unwrap_or_default().len(),
            status: database.status.clone().unwrap_or_default(),
        }
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.metadata.deletion_timestamp.is_some()
    }

    pub(super) fn uid(&self) -> &str {
        self.metadata.uid.as_deref().unwrap_or_default()
    }

    pub(super) fn namespace(&self) -> &str {
        self.metadata.namespace.as_deref().unwrap_or_default()
    }

    /// The name in Kubernetes, whereas the field `name` is the name in PostgreSQL.
    pub(super) fn object_name(&self) -> &str {
        self.metadata.name.as_deref().unwrap_or_default()
    }
}

/// The roles, then the databases.
pub(super) fn resources(roles: &[PostgresRole], databases: &[PostgresDatabase]) -> Vec<Resource> {
    roles.iter().map(Resource::of_role).chain(databases.iter().map(Resource::of_database)).collect()
}

/// The leader's last report on a resource. It may be about an older version of the resource.
pub(super) fn report_on<'a>(cluster: &'a PostgresCluster, resource: &Resource) -> Option<&'a Applied> {
    cluster.status.as_ref()?.leader.databases.iter().find(|report| report.uid == resource.uid())
}

fn is_foreign(metadata: &ObjectMeta, cluster: &ClusterReference) -> bool {
    cluster.namespace.is_some() && cluster.namespace != metadata.namespace
}

/// Why a resource is not forwarded to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ResourceRefusal {
    pub(super) reason: Reason,
    pub(super) message: String,
    /// Whether only a change of this resource helps. Other refusals end when another object of a release arrives.
    pub(super) is_final: bool,
}

impl ResourceRefusal {
    pub(super) fn new(reason: Reason, message: impl Into<String>) -> Self {
        Self { reason, message: message.into(), is_final: false }
    }

    /// Adds what the leader could not take away. Its report on a refused resource has no digest.
    pub(super) fn with_kept_rights(self, report: Option<&Applied>) -> Self {
        let report = report.filter(|report| report.digest.is_empty());
        let findings = report.into_iter().flat_map(|report| [&report.differences, &report.error]).flatten();
        let parts: Vec<_> = std::iter::once(&self.message).chain(findings).map(String::as_str).collect();
        Self { message: parts.join(". Also, "), ..self }
    }

    pub(super) fn of_invalid_spec(message: impl Into<String>) -> Self {
        Self { is_final: true, ..Self::new(Reason::Refused, message) }
    }
}
