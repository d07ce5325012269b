//! `spec.bootstrap.import`: the running server that a new cluster copies its databases and roles from.
//!
//! `import` and `as` are reserved words in CEL, so rules write them as `__import__` and `__as__`.

use std::collections::BTreeSet;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Init, ObjectKey};

mod status;

pub use status::{ImportPhase, ImportSource, ImportStatus, ImportSummary, ShortList};

/// A running PostgreSQL server to copy from, of version 12 up to the cluster's.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("self.sslMode != 'verify-ca' || has(self.tlsSecret)")
        .message("bootstrap.import.sslMode: verify-ca needs the source's certificate authority; name a Secret with ca.crt in tlsSecret"),
    validation = Rule::new("self.sslMode != 'disable' || !has(self.tlsSecret)")
        .message("bootstrap.import.tlsSecret: has no effect with sslMode: disable; remove one of them")
)]
pub struct Import {
    /// Host name or IP address of the source. It must not be a connection pooler.
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = Rule::new("self.matches('^([A-Za-z0-9_][A-Za-z0-9_.-]*|[0-9A-Fa-f]*:[0-9A-Fa-f]*:[0-9A-Fa-f:.]*)$')")
        .message("bootstrap.import.host: write one host name or IP address, such as shop.example.com, without a scheme, port or brackets; the other parts of a URL go into port, user, passwordSecret and databases"))]
    pub host: String,

    /// Port of the source.
    #[serde(default = "default_port")]
    #[schemars(with = "i32", range(min = 1, max = 65535))]
    pub port: u16,

    /// The role that reads the source. It needs to read all tables, but need not be a superuser.
    #[schemars(length(min = 1, max = 63))]
    pub user: String,

    /// The Secret and its key with the password of `user`. Leave it out if the source asks for none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_secret: Option<ObjectKey>,

    /// How the connections are protected, as with `sslmode` of libpq.
    #[serde(default)]
    pub ssl_mode: ImportSslMode,

    /// Name of a Secret with the source's CA in `ca.crt`, and optionally a client certificate
    /// in `tls.crt` and `tls.key`. Without it, `verify-full` trusts the image's CAs, or the
    /// public ones if it has none. With `ca.crt`,
    /// `require` verifies as `verify-ca` does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub tls_secret: Option<String>,

    /// The databases to copy. One of them must become `init.database`, which is the only one by default.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(
        validation = Rule::new("self.all(one, self.exists_one(other, other.name == one.name))")
            .message("bootstrap.import.databases: a database is listed twice; remove one entry"),
        validation = Rule::new("self.all(one, !has(one.__as__) || self.exists_one(other, (has(other.__as__) ? other.__as__ : other.name) == one.__as__))")
            .message("bootstrap.import.databases: two databases would get the same name; write another name in as")
    )]
    pub databases: Vec<ImportDatabase>,

    /// Schemas to leave out in every database, by their exact names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(min = 1, max = 63)))]
    pub exclude_schemas: Vec<String>,

    /// Extensions to leave out in every database, by their exact names. Needs `spec.version` 17 or later.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(min = 1, max = 63)))]
    pub exclude_extensions: Vec<String>,

    /// How many large tables are copied at once, and how many indexes are built at once.
    #[serde(default = "default_jobs")]
    #[schemars(with = "i32", range(min = 1, max = 32))]
    pub jobs: u16,

    /// Roles of the source whose functions and constraints may run as superuser during the copy. Such code of
    /// other roles is an obstacle, unless they are superusers or `postgres`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256), inner(length(min = 1, max = 63)))]
    pub trust_roles: Vec<String>,

    /// Opens the copy although the source was written to during the import, as in a rehearsal. Setting it does
    /// not begin a new attempt.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_missing_writes: bool,
}

/// One database of the source.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[x_kube(
    validation = Rule::new("!((has(self.__as__) ? self.__as__ : self.name) in ['postgres', 'template0', 'template1'])")
        .message("bootstrap.import.databases: the cluster has its own postgres, template0 and template1; give the copy another name, for example {name: postgres, as: app}")
)]
pub struct ImportDatabase {
    /// Name of the database on the source.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,

    /// Name of the copy, if it differs. The database `postgres` needs one.
    #[serde(default, rename = "as", skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63), regex(pattern = crate::databases::NAME_PATTERN))]
    pub new_name: Option<String>,
}

/// How the connections are protected, as with `sslmode` of libpq.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ImportSslMode {
    /// TLS, with a certificate for `host` from a trusted CA.
    #[default]
    VerifyFull,
    /// TLS, with any certificate from the CA in `tlsSecret`.
    VerifyCa,
    /// TLS, with any certificate. If `tlsSecret` has `ca.crt`, this is the same as `verify-ca`.
    Require,
    /// No TLS.
    Disable,
}

impl Import {
    /// The databases to copy; never empty.
    pub fn databases_or_default(&self, init: &Init) -> Vec<ImportDatabase> {
        if self.databases.is_empty() {
            vec![ImportDatabase { name: init.database.clone(), new_name: None }]
        } else {
            self.databases.clone()
        }
    }

    /// What the import copies.
    pub fn source(&self, init: &Init) -> ImportSource {
        ImportSource {
            host: self.host.clone(),
            port: self.port.into(),
            databases: self
                .databases_or_default(init)
                .into_iter()
                .map(|it| (it.target().to_owned(), it.name))
                .collect(),
            exclude_schemas: self.exclude_schemas.clone(),
            exclude_extensions: self.exclude_extensions.clone(),
        }
    }

    /// Whether both would make the same copy.
    pub fn is_same_copy(&self, other: &Self) -> bool {
        *self == Self { accept_missing_writes: self.accept_missing_writes, ..other.clone() }
    }

    /// The Secrets that the import reads.
    pub fn secret_names(&self) -> BTreeSet<String> {
        self.password_secret.iter().map(|it| it.name.clone()).chain(self.tls_secret.clone()).collect()
    }
}

impl ImportDatabase {
    /// Name of the database in the new cluster.
    pub fn target(&self) -> &str {
        self.new_name.as_deref().unwrap_or(&self.name)
    }
}

fn default_port() -> u16 {
    5432
}

fn default_jobs() -> u16 {
    4
}
