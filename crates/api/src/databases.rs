//! The schemas of `PostgresRole` and `PostgresDatabase`, and the rules for their names in PostgreSQL.
//!
//! The operator lists all roles and databases of a cluster in [`WantedObjects`]. The leader's agent creates
//! them in PostgreSQL and reports each result as an [`Applied`].

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

use crate::{LocaleProvider, Scalar};

mod agent_interface;
mod reserved_names;
mod schemas;
mod secret_template;

pub use agent_interface::{
    Applied, ComingPassword, DeniedAttribute, FIRST_FORMAT, FORMAT, Mark, Namespaces, WantedDatabase,
    WantedObjects, WantedPassword, WantedRole,
};
pub use reserved_names::{Kind, group_refusal};
pub use schemas::Schema;
pub use secret_template::SecretTemplate;

/// The names of roles and databases. All its characters are ASCII, so a limit of 63 characters is one of bytes.
pub(crate) const NAME_PATTERN: &str = "^[A-Za-z0-9_][A-Za-z0-9_.@-]*$";
/// The most parameters of one role or database.
const MAX_PARAMETERS: u32 = 32;

/// A role in PostgreSQL. A role that may log in gets a Secret `<name>-login`, with the same keys as the
/// Secret `<cluster>-app`.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "matriarch.dev",
    version = "v1alpha1",
    kind = "PostgresRole",
    plural = "postgresroles",
    shortname = "pgr",
    category = "matriarch",
    namespaced,
    status = "ObjectStatus",
    derive = "PartialEq",
    doc = "A role of a PostgresCluster.",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.cluster.name"),
    printcolumn(
        name = "Ready",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].status"#,
        description = "Whether the role is in PostgreSQL as the spec says"
    ),
    printcolumn(name = "Secret", type_ = "string", json_path = ".status.secret", description = "What applications connect with"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("self.metadata.name.size() <= 63").message(
        "metadata.name: must have at most 63 characters, because the name of the Secret is made from it"
    )
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("self.cluster == oldSelf.cluster")
        .message("spec.cluster: cannot be changed; create another PostgresRole"),
    validation = Rule::new("has(self.name) == has(oldSelf.name) && (!has(self.name) || self.name == oldSelf.name)")
        .message("spec.name: cannot be changed; create another PostgresRole"),
)]
pub struct PostgresRoleSpec {
    /// The cluster that the role is in. Cannot be changed.
    pub cluster: ClusterReference,

    /// Name of the role in PostgreSQL. Defaults to the name of this object. Cannot be changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63), regex(pattern = NAME_PATTERN))]
    pub name: Option<String>,

    /// Whether the role may log in. If false, the role gets no Secret.
    #[serde(default = "crate::yes")]
    pub login: bool,

    /// The database that the URIs in the role's Secret connect to. Defaults to the name of the role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63), regex(pattern = NAME_PATTERN))]
    pub database: Option<String>,

    /// The Secret with the role's password. When left out, a password is generated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_secret: Option<SecretKey>,

    /// More keys, annotations and labels of the role's Secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_template: Option<SecretTemplate>,

    /// Roles whose privileges this role inherits, such as `pg_read_all_data`. Outside the cluster's namespace, only
    /// those that a PostgresRole of the same namespace has made.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 1, max = 63), regex(pattern = NAME_PATTERN)))]
    pub member_of: Vec<String>,

    /// Like `memberOf`, and this role may also add other roles to them (`ADMIN OPTION`). Only in the cluster's
    /// namespace.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 1, max = 63), regex(pattern = NAME_PATTERN)))]
    pub admin_of: Vec<String>,

    /// Whether the role may create databases. Only for a PostgresRole in the cluster's namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub createdb: Option<bool>,

    /// Whether the role may use logical replication slots. It can then read all data and password hashes, so this
    /// is only for a PostgresRole in the cluster's namespace. Its Secret's `host` is never the session proxy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<bool>,

    /// Whether the role may create roles, and manage those. Needs PostgreSQL 16. Only in the cluster's namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub createrole: Option<bool>,

    /// Whether the role bypasses row security. Only in the cluster's namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bypassrls: Option<bool>,

    /// If false, the role has the rights of `memberOf` only after `SET ROLE`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inherit: Option<bool>,

    /// The most sessions that the role may have on each member. When left out, there is no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 262_143))]
    pub connection_limit: Option<i32>,

    /// Parameters for the role's new sessions, such as `search_path` or `statement_timeout`. Only those that
    /// an ordinary role may set. With `role`, the sessions act as that role of `memberOf`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = MAX_PARAMETERS))]
    pub parameters: BTreeMap<String, Scalar>,

    /// Decides whether the role is kept or dropped when this object is deleted.
    #[serde(default)]
    pub deletion_policy: DeletionPolicy,
}

/// A database of PostgreSQL.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "matriarch.dev",
    version = "v1alpha1",
    kind = "PostgresDatabase",
    plural = "postgresdatabases",
    shortname = "pgd",
    category = "matriarch",
    namespaced,
    status = "ObjectStatus",
    derive = "PartialEq",
    doc = "A database of a PostgresCluster.",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.cluster.name"),
    printcolumn(name = "Owner", type_ = "string", json_path = ".spec.owner"),
    printcolumn(
        name = "Ready",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].status"#,
        description = "Whether the database is in PostgreSQL as the spec says"
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("self.metadata.name.size() <= 63").message(
        "metadata.name: must have at most 63 characters, as the names of databases in PostgreSQL"
    )
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("self.cluster == oldSelf.cluster")
        .message("spec.cluster: cannot be changed; create another PostgresDatabase"),
    validation = Rule::new("has(self.name) == has(oldSelf.name) && (!has(self.name) || self.name == oldSelf.name)")
        .message("spec.name: cannot be changed; create another PostgresDatabase"),
    validation = Rule::new("!has(self.localeProvider) || has(self.locale)")
        .message("spec.localeProvider: needs spec.locale; write for example locale: en-US"),
)]
pub struct PostgresDatabaseSpec {
    /// The cluster that the database is in. Cannot be changed.
    pub cluster: ClusterReference,

    /// Name of the database in PostgreSQL. Defaults to the name of this object. Cannot be changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63), regex(pattern = NAME_PATTERN))]
    pub name: Option<String>,

    /// The role that owns the database, by its name in PostgreSQL. After an edit, the new owner also gets the former
    /// owner's objects in this database.
    #[schemars(length(min = 1, max = 63), regex(pattern = NAME_PATTERN))]
    pub owner: String,

    /// The namespace that the role `owner` belongs to. Defaults to the namespace of this object. Only a
    /// PostgresDatabase in the cluster's namespace may name another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub owner_namespace: Option<String>,

    /// Encoding of the database. Defaults to the cluster's. PostgreSQL cannot change it later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 32), regex(pattern = r"^[A-Za-z0-9_-]+$"))]
    pub encoding: Option<String>,

    /// Locale of the database, such as `C`, or `de-DE` with the provider `icu`. Defaults to the cluster's.
    /// PostgreSQL cannot change it later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64), regex(pattern = r"^[A-Za-z0-9_.@-]+$"))]
    pub locale: Option<String>,

    /// The provider of `locale`: `libc` (the default), `icu`, or `builtin` (from version 17).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locale_provider: Option<LocaleProvider>,

    /// Parameters for new sessions in the database. Only those that an ordinary role may set.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = MAX_PARAMETERS))]
    pub parameters: BTreeMap<String, Scalar>,

    /// Who may connect: `granted` (the owner, the roles in `grants`, and those granted it by SQL) or `public`.
    /// When left out, PostgreSQL's privileges stay as they are, and other teams get in only where they are granted something.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connect: Option<Connect>,

    /// Schemas that the owner creates. None is ever dropped, or taken from another role.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub schemas: Vec<Schema>,

    /// The default `schema` of `extensions`, and of those that they require. Whoever can create objects in it can
    /// become superuser through their scripts. Only in the cluster's namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub extension_schema: Option<String>,

    /// Extensions in the database. Those that they require are created too. Extensions are never dropped.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub extensions: Vec<Extension>,

    /// Privileges of roles other than the owner. They include the tables that the owner creates later.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["role".into()]))]
    pub grants: Vec<Grant>,

    /// Decides whether the database is kept or dropped when this object is deleted.
    #[serde(default)]
    pub deletion_policy: DeletionPolicy,
}

impl PostgresRoleSpec {
    /// `memberOf` and `adminOf`, each role once.
    pub fn groups(&self) -> Vec<String> {
        let more = self.admin_of.iter().filter(|group| !self.member_of.contains(group));
        self.member_of.iter().chain(more).cloned().collect()
    }

    /// The attributes that the spec switches off, as opposed to leaving them out.
    pub fn denied_attributes(&self) -> Vec<DeniedAttribute> {
        let attributes = [
            (DeniedAttribute::Createdb, self.createdb),
            (DeniedAttribute::Replication, self.replication),
            (DeniedAttribute::Createrole, self.createrole),
            (DeniedAttribute::Bypassrls, self.bypassrls),
            (DeniedAttribute::Noinherit, self.inherit.map(|inherit| !inherit)),
        ];
        attributes.into_iter().filter(|(_, value)| *value == Some(false)).map(|(it, _)| it).collect()
    }
}

/// Who may connect: `granted` (the owner, the roles in `grants`, and those granted it by SQL) or `public`.
/// When left out, PostgreSQL's privileges stay as they are, and other teams get in only where they are granted something.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Connect {
    /// Only roles that were granted `CONNECT`.
    Granted,
    /// Every role.
    Public,
}

/// What another namespace's resources may do beyond the usual.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Allowance {
    /// A namespace in `spec.databaseNamespaces`.
    #[schemars(length(min = 1, max = 63))]
    pub namespace: String,
    /// Untrusted extensions that its PostgresDatabases may list or require. Removing one drops nothing.
    #[schemars(length(max = 16), inner(length(min = 1, max = 63), regex(pattern = NAME_PATTERN)))]
    pub extensions: Vec<String>,
}

/// Decides whether a role or database is kept or dropped when its object is deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub enum DeletionPolicy {
    /// Keeps the role and its Secret, or the database and its contents. The role can no longer log in.
    #[default]
    Retain,
    /// Drops the role or database. The Kubernetes object remains until the drop has succeeded.
    Delete,
}

/// A PostgreSQL extension.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Extension {
    /// Name of the extension, such as `pg_trgm`. The image must contain it.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,
    /// An existing schema for the extension's functions and types. Defaults to `extensions` if only a
    /// superuser can create the extension, and to `public` otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub schema: Option<String>,
    /// The version to create, or to update to. When left out, the image's default version is created and never
    /// updated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64))]
    pub version: Option<String>,
}

/// The rights of one role on the tables of a database.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Grant {
    /// Name of the role in PostgreSQL.
    #[schemars(length(min = 1, max = 63), regex(pattern = NAME_PATTERN))]
    pub role: String,
    /// The role's level of access to the tables.
    pub access: Access,
    /// The schemas of these tables: `public`, the default, and those in `spec.schemas`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(min = 1, max = 32), inner(length(min = 1, max = 63)))]
    pub schemas: Vec<String>,
    /// The namespace that the role belongs to. Defaults to the namespace of this object. A role that was made
    /// by SQL belongs to the cluster's namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub namespace: Option<String>,
}

/// Names of roles and databases that only one namespace may use. Its resources take over what exists under
/// these names, whomever it has belonged to.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Assignment {
    /// The cluster's own namespace, or one in `spec.databaseNamespaces`.
    #[schemars(length(min = 1, max = 63))]
    pub namespace: String,
    /// Names of roles in PostgreSQL.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256), inner(length(min = 1, max = 63)))]
    pub roles: Vec<String>,
    /// Names of databases in PostgreSQL.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256), inner(length(min = 1, max = 63)))]
    pub databases: Vec<String>,
}

/// The rights on tables that a role is given.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, schemars::JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Access {
    /// Read rows.
    Read,
    /// Read and change rows.
    Write,
}

/// A reference to a PostgresCluster.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterReference {
    /// Name of the PostgresCluster.
    #[schemars(length(min = 1, max = 40))]
    pub name: String,
    /// Namespace of the PostgresCluster. Defaults to the namespace of this object. If the namespaces differ,
    /// the cluster must list this object's namespace in `spec.databaseNamespaces`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub namespace: Option<String>,
}

/// A password in a Secret of the same namespace.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SecretKey {
    /// Name of the Secret.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// The key under which the Secret stores the password.
    #[serde(default = "password")]
    #[schemars(length(min = 1, max = 253))]
    pub key: String,
}

/// Whether the role or database exists in PostgreSQL as specified. Written by the operator.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ObjectStatus {
    /// The `metadata.generation` that the operator last acted on, or -1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,

    /// The Secret that applications use to connect as this role. Only a PostgresRole has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253))]
    pub secret: Option<String>,

    /// Digest of the desired state that the conditions refer to. After a change of leader, the operator keeps
    /// the conditions until the new leader reports, unless the desired state has changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub reported: Option<String>,

    /// Conditions: `Ready`, `PasswordsDiffer` and `RoleOfOtherNamespace`. `PasswordsDiffer` means that the
    /// role's password in PostgreSQL may differ from the password in its Secret. `RoleOfOtherNamespace` means
    /// that a role has rights in the database although the spec does not name that role's namespace.
    /// `PasswordSuspicious`, `SecretKeysMissing` and `DatabaseDeclared` warn that a login with a role's Secret may fail.
    /// `RightsDiffer` means that a role has other rights than the spec gives.
    /// `Stalled` means that the spec must be corrected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

fn password() -> String {
    "password".to_owned()
}
