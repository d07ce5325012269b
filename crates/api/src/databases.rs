//! The schema of `PostgresRole` and `PostgresDatabase`, and the names that they may have in PostgreSQL.
//!
//! The operator renders all roles and databases of a cluster into [`WantedObjects`]. The leading agent creates them and
//! reports the result in [`Applied`].

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

mod agent_interface;

pub use agent_interface::{Applied, FORMAT, Mark, WantedDatabase, WantedObjects, WantedPassword, WantedRole};

/// A role of PostgreSQL. One that may log in gets a Secret `<name>-login` with the same keys as `<cluster>-app`.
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
    /// The cluster that the role is in.
    pub cluster: ClusterReference,

    /// Name of the role in PostgreSQL. By default that of this object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^[a-z_][a-z0-9_-]*$"))]
    pub name: Option<String>,

    /// Whether the role may log in. Its Secret is made only then.
    #[serde(default = "yes")]
    pub login: bool,

    /// The database in the URIs of the role's Secret. By default the one with the name of the role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^[a-z_][a-z0-9_-]*$"))]
    pub database: Option<String>,

    /// Where the password is. By default one is generated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_secret: Option<SecretKey>,

    /// Roles whose rights this one has, too, such as `pg_read_all_data`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 1, max = 63), regex(pattern = r"^[a-z_][a-z0-9_-]*$")))]
    pub member_of: Vec<String>,

    /// What happens to the role when this object is deleted.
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
)]
pub struct PostgresDatabaseSpec {
    /// The cluster that the database is in.
    pub cluster: ClusterReference,

    /// Name of the database in PostgreSQL. By default that of this object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^[a-z_][a-z0-9_-]*$"))]
    pub name: Option<String>,

    /// The role that owns the database, by its name in PostgreSQL.
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^[a-z_][a-z0-9_-]*$"))]
    pub owner: String,

    /// Extensions in the database. List each one after those that it depends on. Extensions are never dropped.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub extensions: Vec<Extension>,

    /// What other roles may do with the tables of the schema `public`, also with those that the owner makes later.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["role".into()]))]
    pub grants: Vec<Grant>,

    /// What happens to the database when this object is deleted.
    #[serde(default)]
    pub deletion_policy: DeletionPolicy,
}

/// What happens to a role or database when its object is deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub enum DeletionPolicy {
    /// It stays, with everything in it, and so does the Secret of a role.
    #[default]
    Retain,
    /// It is dropped. The object stays until that is done.
    Delete,
}

/// An extension.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Extension {
    /// Its name, such as `pg_trgm`. The image must have it.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,
    /// The schema for its functions and types, which must exist. By default `public`, or `extensions` for an extension
    /// that only a superuser can make.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub schema: Option<String>,
}

/// The rights of one role on the tables of a database.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Grant {
    /// Name of the role in PostgreSQL.
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^[a-z_][a-z0-9_-]*$"))]
    pub role: String,
    /// What it may do.
    pub access: Access,
}

/// The rights on tables that a role is given.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Access {
    /// Read rows.
    Read,
    /// Read and change rows.
    Write,
}

/// A PostgresCluster.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterReference {
    /// Name of the PostgresCluster.
    #[schemars(length(min = 1, max = 40))]
    pub name: String,
    /// Its namespace, by default that of this object. Any other needs `spec.databaseNamespaces` of the PostgresCluster.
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
    /// Key of the password.
    #[serde(default = "password")]
    #[schemars(length(min = 1, max = 253))]
    pub key: String,
}

/// The operator reports here whether the role or database is in PostgreSQL.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ObjectStatus {
    /// The Secret that the role's applications connect with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253))]
    pub secret: Option<String>,

    /// Digest of the state that the conditions describe. They stay until a new leader has checked the database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64))]
    pub reported: Option<String>,

    /// Conditions: `Ready`, and `PasswordsDiffer` for a role whose Secret may not log in.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

fn yes() -> bool {
    true
}

fn password() -> String {
    "password".to_owned()
}

/// A kind of object in PostgreSQL that has a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// A role.
    Role,
    /// A database.
    Database,
}

impl Kind {
    /// The name for messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Role => "role",
            Self::Database => "database",
        }
    }

    /// Returns why this name is refused; `None` for a valid one. The schema cannot refuse all of them, because the name
    /// may be that of the resource itself.
    pub fn refusal(self, name: &str) -> Option<String> {
        let reserved = match self {
            Self::Role => ["postgres", "public", "none"].as_slice(),
            Self::Database => ["postgres", "template0", "template1"].as_slice(),
        };
        let prefixes = ["pg_", "matriarch", "m_"];
        if reserved.contains(&name) || prefixes.iter().any(|prefix| name.starts_with(prefix)) {
            let kind = self.name();
            return Some(format!(
                "the {kind} name {name:?} is reserved, as are {} and names that begin with {}; write another one in spec.name",
                reserved.join(", "),
                prefixes.join(", ")
            ));
        }
        let first = |byte: u8| byte.is_ascii_lowercase() || byte == b'_';
        let later = |byte: u8| first(byte) || byte.is_ascii_digit() || byte == b'-';
        let good = name.len() <= 63 && name.bytes().next().is_some_and(first) && name.bytes().all(later);
        (!good).then(|| {
            format!(
                "{name:?} cannot be the name of a {}: write one in spec.name of at most 63 lower-case letters, digits, _ and -, \
                 which begins with a letter or _",
                self.name()
            )
        })
    }
}

/// PostgreSQL's own roles without access to the server's files and programs.
const GROUPS: [&str; 11] = [
    "pg_checkpoint",
    "pg_create_subscription",
    "pg_maintain",
    "pg_monitor",
    "pg_read_all_data",
    "pg_read_all_settings",
    "pg_read_all_stats",
    "pg_signal_backend",
    "pg_stat_scan_tables",
    "pg_use_reserved_connections",
    "pg_write_all_data",
];

/// Returns why no role may be a member of this one; `None` if it may.
pub fn group_refusal(name: &str) -> Option<String> {
    if GROUPS.contains(&name) {
        return None;
    }
    Kind::Role.refusal(name).map(|_| {
        format!(
            "spec.memberOf: {name:?} is reserved; of PostgreSQL's own roles these are possible: {}",
            GROUPS.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::{Kind, group_refusal};

    #[test]
    fn no_membership_leads_to_the_superuser() {
        for name in
            ["postgres", "pg_execute_server_program", "pg_write_server_files", "matriarch_resources", "m_0a"]
        {
            assert!(group_refusal(name).is_some(), "{name}");
        }
        assert_eq!((group_refusal("pg_read_all_data"), group_refusal("readers")), (None, None));
    }

    #[test]
    fn names_of_postgresql_and_of_the_operator_are_refused() {
        for name in ["postgres", "pg_monitor", "pg_x", "matriarch", "matriarch_app", "m_0a1b", ""] {
            for kind in [Kind::Role, Kind::Database] {
                assert!(kind.refusal(name).is_some(), "{kind:?} {name:?}");
            }
        }
        for (kind, name) in
            [(Kind::Role, "public"), (Kind::Database, "template1"), (Kind::Role, "a.b"), (Kind::Role, "1a")]
        {
            assert!(kind.refusal(name).is_some(), "{kind:?} {name:?}");
        }
        for name in ["shop", "shop-2", "_x", "pgbench", "mmm", "template1"] {
            assert_eq!(Kind::Role.refusal(name), None);
        }
    }
}
