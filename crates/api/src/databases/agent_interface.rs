//! The formats of the operator's requests for roles and databases, and of the agent's reports on them.
//!
//! The operator writes the requests to `databases.json` in the Secret `<cluster>-databases`. The file
//! describes a desired state, so applying it again changes nothing. It contains SCRAM verifiers instead of
//! passwords. The leader's agent reports on each request in the status of the PostgresCluster.
//!
//! The ConfigMap `<cluster>-settings` holds a digest of `databases.json`, so that an agent notices changes
//! without polling the Secret. If there is no digest, the agent does not read the Secret.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use super::{Connect, Extension, Grant};
use crate::{LocaleProvider, Scalar};

/// The newest version of `databases.json`. An agent refuses a file with a higher version than it knows.
pub const FORMAT: u32 = 2;
/// The version without namespaces. A list that an earlier release has stored may have it.
pub const FIRST_FORMAT: u32 = 1;

/// All roles and databases of one cluster that custom resources manage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WantedObjects {
    /// The version of this format, [`FORMAT`] or [`FIRST_FORMAT`].
    pub format: u32,
    /// One entry for each PostgresRole.
    #[serde(default)]
    pub roles: Vec<WantedRole>,
    /// One entry for each PostgresDatabase.
    #[serde(default)]
    pub databases: Vec<WantedDatabase>,
    /// Absent in [`FIRST_FORMAT`]. The leader then stores no namespaces in PostgreSQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespaces: Option<Namespaces>,
    /// Only agents of revision 5 read this. Without it, they do not write [`Applied::in_extensions`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub report_extensions: bool,
    /// At a standby site, the passwords that the roles would get at a takeover.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub coming_passwords: Vec<ComingPassword>,
    /// The `metadata.generation` of each resource by its UID, by which the leader recognizes an edit. The leader
    /// writes [`Applied::differences`] only for these.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub generations: BTreeMap<String, i64>,
    /// The PostgresRoles whose spec the operator refuses. The leader only takes away what they no longer give.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused_roles: Vec<WantedRole>,
    /// The same for PostgresDatabases.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused_databases: Vec<WantedDatabase>,
}

/// The password of a standby site's PostgresRole. The agent compares it with the replicated one, and never
/// applies it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ComingPassword {
    /// Name in PostgreSQL.
    pub role: String,
    /// The PostgresRole, as `namespace/name`.
    pub resource: String,
    /// Absent if the operator will generate one. The verifier has the role's salt in `status.site.roleSalts`,
    /// so equal passwords give equal verifiers. It is empty while that salt is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<WantedPassword>,
}

/// The namespaces that share a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Namespaces {
    /// The cluster's own namespace.
    pub cluster: String,
    /// The cluster's `spec.databaseNamespaces`.
    pub allowed: BTreeSet<String>,
    /// The namespace of each resource by its UID, including resources that the operator refuses. The leader closes
    /// the role of a PostgresRole that is not among them or not allowed, unless its namespace is in `incomplete_in`.
    pub of_resources: BTreeMap<String, String>,
    /// Whether the resources of an allowed namespace are missing, because the operator cannot read them or
    /// there are too many.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub incomplete: bool,
    /// The namespaces that make the list `incomplete`. Older operators name none, which then means all.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub incomplete_in: BTreeSet<String>,
    /// The untrusted extensions that each namespace may have.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub allowances: BTreeMap<String, BTreeSet<String>>,
}

/// Identifies the PostgresRole or PostgresDatabase that a request comes from, and the request's version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Mark {
    /// UID of the resource.
    pub uid: String,
    /// Digest of the requested state. The agent copies it into its report, [`Applied`].
    pub digest: String,
    /// If true, the resource may take over an existing role or database, and may request extensions that only
    /// a superuser can create. Always false for a resource outside the cluster's namespace.
    #[serde(default)]
    pub adopt: bool,
    /// Whether to drop the role or database, because the resource is being deleted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drop: bool,
    /// Whether the cluster's `spec.databaseAssignments` gives the name to the resource's namespace.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub assigned: bool,
    /// Of the roles that the resource names, those for which its namespace has a PostgresRole.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub own_roles: BTreeSet<String>,
}

/// The desired state of a role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::struct_excessive_bools, reason = "the attributes of a role")]
pub struct WantedRole {
    /// The PostgresRole that requests this role.
    pub mark: Mark,
    /// Name in PostgreSQL.
    pub name: String,
    /// Whether the role may log in.
    pub login: bool,
    /// The role's password. If absent, the password stays as it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<WantedPassword>,
    /// Roles whose privileges this role inherits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub member_of: Vec<String>,
    /// Whether the role may create databases.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub createdb: bool,
    /// Whether the role has the attribute `REPLICATION`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replication: bool,
    /// Whether the role has the attribute `CREATEROLE`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub createrole: bool,
    /// Whether the role has the attribute `BYPASSRLS`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub bypassrls: bool,
    /// Whether the role has the attribute `NOINHERIT`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub noinherit: bool,
    /// The most sessions that the role may have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connection_limit: Option<i32>,
    /// Parameters for the role's sessions.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: BTreeMap<String, Scalar>,
    /// The roles in `member_of` to which this role may add members.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub admin_of: Vec<String>,
    /// The attributes that the role must lose even if SQL has given them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub denied: Vec<DeniedAttribute>,
}

/// An attribute of a role that its spec switches off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DeniedAttribute {
    /// `createdb: false`.
    Createdb,
    /// `replication: false`.
    Replication,
    /// `createrole: false`.
    Createrole,
    /// `bypassrls: false`.
    Bypassrls,
    /// `inherit: true`.
    Noinherit,
}

/// A password. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WantedPassword {
    /// A SCRAM-SHA-256 verifier, as PostgreSQL stores it.
    pub verifier: String,
    /// Whether the operator generated the password. If the PostgresRole takes over an existing role, a
    /// generated password does not replace a password that was set by other means.
    #[serde(default)]
    pub generated: bool,
}

impl fmt::Debug for WantedPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WantedPassword").field("generated", &self.generated).finish_non_exhaustive()
    }
}

/// The desired state of a database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WantedDatabase {
    /// The PostgresDatabase that requests this database.
    pub mark: Mark,
    /// Name in PostgreSQL.
    pub name: String,
    /// The role that owns the database.
    pub owner: String,
    /// If set, `owner` must have been created by the PostgresRole with this UID. The operator sets this field
    /// for a PostgresDatabase outside the cluster's namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner_uid: Option<String>,
    /// The namespace that the PostgresDatabase names for `owner`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner_namespace: Option<String>,
    /// Extensions to create in the database.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub extensions: Vec<Extension>,
    /// Privileges of roles other than the owner.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub grants: Vec<Grant>,
    /// Who may connect. If absent, that stays as it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connect: Option<Connect>,
    /// Schemas that the owner creates.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schemas: Vec<String>,
    /// The default schema of `extensions` and their requirements.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub extension_schema: Option<String>,
    /// The encoding, if it must be a certain one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encoding: Option<String>,
    /// The locale, if it must be a certain one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locale: Option<String>,
    /// The provider of `locale`. Defaults to the C library.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locale_provider: Option<LocaleProvider>,
    /// Parameters for the sessions in the database.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: BTreeMap<String, Scalar>,
}

/// The leader's report on one role or database.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Applied {
    /// UID of the PostgresRole or PostgresDatabase.
    #[schemars(length(max = 64))]
    pub uid: String,
    /// Digest of the request that this report is about.
    #[schemars(length(max = 64))]
    pub digest: String,
    /// Why the request could not be applied in PostgreSQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    pub error: Option<String>,
    /// Whether the role's password in PostgreSQL may differ from the password in its Secret.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub other_password: bool,
    /// Whether a request to drop a role has left it in place, because it is not that resource's role.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub role_stays: bool,
    /// Which role keeps its rights in the database although the request does not name its namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    pub unexpected_role: Option<String>,
    /// The extensions in the database's schema `extensions`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    pub in_extensions: Option<String>,
    /// The rights that differ from the request, and that the leader does not change by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    pub differences: Option<String>,
}

impl Applied {
    /// The maximum length of a reported error, in characters.
    pub const ERROR: usize = 500;
    /// The maximum number of roles plus databases per cluster: as many reports as fit in `status.databases`.
    pub const MOST: usize = 256;
}
