//! `spec.bootstrap`: how the first primary is created.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use super::Restore;
use crate::{Import, Size};

/// How the first primary is created. Once there is data, only `restore`, `import` and `init.sql` can be
/// changed, which changes no data.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.__import__) || !has(self.restore) || (has(self.restore.optional) && self.restore.optional)")
        .message("bootstrap.import: excludes bootstrap.restore, unless that has optional: true; remove one of them"),
    validation = Rule::new("!has(self.__import__) || self.init.database != 'postgres'")
        .message("bootstrap.init.database: an import cannot fill the cluster's own database postgres; write for example app, and in bootstrap.import databases: [{name: postgres, as: app}]"),
    validation = Rule::new("!has(self.__import__) || !has(self.__import__.databases) || self.__import__.databases.size() == 0 || self.__import__.databases.exists(it, (has(it.__as__) ? it.__as__ : it.name) == self.init.database)")
        .message("bootstrap.import.databases: none becomes bootstrap.init.database (app by default), so the application's Secret would name an empty database; write one of their names in init.database, or rename one with as")
)]
pub struct Bootstrap {
    /// Creates an empty database.
    #[serde(default)]
    pub init: Init,

    /// Restores the data of another cluster from its backups. If data is restored, `init` only provides the
    /// role name and the database name for the Secret `<cluster>-app`. So `init.sql` needs `optional`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<Restore>,

    /// Copies databases and roles from a running PostgreSQL server, of version 12 up to the cluster's. The copy
    /// shows one moment, so applications must stop writing first. Existing data and an optional restore take
    /// precedence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub import: Option<Box<Import>>,
}

/// Options for creating an empty database.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.icuLocale) || (has(self.localeProvider) && self.localeProvider == 'icu')")
        .message("bootstrap.init.icuLocale: needs localeProvider: icu"),
    validation = Rule::new("!has(self.builtinLocale) || (has(self.localeProvider) && self.localeProvider == 'builtin')")
        .message("bootstrap.init.builtinLocale: needs localeProvider: builtin")
)]
pub struct Init {
    /// Name of the application's database. May be `postgres`, the database that most tools use by default.
    #[serde(default = "default_name")]
    #[schemars(length(min = 1, max = 63), regex(pattern = crate::databases::NAME_PATTERN))]
    #[x_kube(validation = Rule::new("!(self in ['template0', 'template1'])")
        .message("bootstrap.init.database: template0 and template1 belong to PostgreSQL; write for example app"))]
    pub database: String,

    /// Role that owns the database. The role's password is in the Secret `<cluster>-app`.
    #[serde(default = "default_name")]
    #[schemars(length(min = 1, max = 63), regex(pattern = crate::databases::NAME_PATTERN))]
    #[x_kube(validation = Rule::new("self != 'postgres' && self != 'public' && self != 'none' && !self.startsWith('pg_') && !self.startsWith('matriarch')")
        .message("bootstrap.init.owner: postgres, public, none and names that begin with pg_ or matriarch are reserved; write for example app"))]
    pub owner: String,

    /// Encoding of the databases.
    #[serde(default = "default_encoding")]
    #[schemars(length(min = 1, max = 32), regex(pattern = r"^[A-Za-z0-9_-]+$"))]
    pub encoding: String,

    /// Locale of the databases; must exist in the image.
    #[serde(default = "default_locale")]
    #[schemars(length(min = 1, max = 64), regex(pattern = r"^[A-Za-z0-9_.@-]+$"))]
    pub locale: String,

    /// The provider of collations: the image's C library (`libc`, the default), ICU (`icu`), or PostgreSQL
    /// itself (`builtin`, from version 17).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locale_provider: Option<LocaleProvider>,

    /// Locale of the databases for the provider `icu`, such as `en-US` or `de-DE-u-co-phonebk`. PostgreSQL 15
    /// requires this field for `icu`. With later versions, it defaults to the value of `locale`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 128), regex(pattern = r"^[A-Za-z0-9_@=;-]+$"))]
    pub icu_locale: Option<String>,

    /// Locale of the databases for the provider `builtin`: `C`, `C.UTF-8` or, from version 18,
    /// `PG_UNICODE_FAST`. Defaults to `locale`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64), regex(pattern = r"^[A-Za-z0-9_.-]+$"))]
    pub builtin_locale: Option<String>,

    /// Whether pages carry checksums.
    #[serde(default = "crate::yes")]
    pub data_checksums: bool,

    /// Size of WAL segments: a power of two from 1Mi to 32Mi. During a failover, the new primary copies the
    /// last segment to its new timeline, and the standbys fetch that segment. Clients wait meanwhile, so
    /// larger segments prolong a failover. Smaller segments mean more files.
    #[serde(default = "default_wal_segment")]
    #[x_kube(validation = Rule::new("self in ['1Mi', '2Mi', '4Mi', '8Mi', '16Mi', '32Mi']")
        .message("bootstrap.init.walSegmentSize: a power of two from 1Mi to 32Mi; write for example 16Mi"))]
    pub wal_segment_size: Size,

    /// SQL files that run once, in this order, as superuser in the application's database, before clients can
    /// connect. If a statement fails, the cluster is not created until the file is corrected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    pub sql: Vec<SqlFile>,
}

/// SQL, either in a ConfigMap or Secret of the cluster's namespace, or in this manifest.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("(has(self.configMap) ? 1 : 0) + (has(self.secret) ? 1 : 0) + (has(self.text) ? 1 : 0) == 1")
        .message("bootstrap.init.sql: each file needs one of configMap, secret and text; write for example configMap: {name: pg-init, key: schema.sql}")
)]
pub struct SqlFile {
    /// Reads the file from a ConfigMap.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config_map: Option<ObjectKey>,

    /// Reads the file from a Secret, for example because it contains passwords.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<ObjectKey>,

    /// The SQL itself. Whoever can read the PostgresCluster sees it, so put passwords into a `secret`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 8192))]
    pub text: Option<String>,
}

/// One key of a ConfigMap or Secret.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ObjectKey {
    /// Name of the object.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,

    /// Key within the object.
    #[schemars(length(min = 1, max = 253))]
    pub key: String,
}

/// The provider of collations: the image's C library (`libc`, the default), ICU (`icu`), or PostgreSQL itself
/// (`builtin`, from version 17).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum LocaleProvider {
    /// The C library of the image.
    Libc,
    /// ICU.
    Icu,
    /// PostgreSQL itself.
    Builtin,
}

impl Init {
    /// Whether both create the same database, apart from what `sql` does in it.
    pub fn is_same_but_for_sql(&self, other: &Self) -> bool {
        Self { sql: other.sql.clone(), ..self.clone() } == *other
    }

    /// A CEL transition rule for a whole PostgresCluster: no field of `init` changes but `sql`.
    pub(super) fn unchanged_rule() -> String {
        let (new, old) = ("self.spec.bootstrap.init", "oldSelf.spec.bootstrap.init");
        let equal = |field: &str| format!("{new}.{field} == {old}.{field}");
        let defaulted =
            ["database", "owner", "encoding", "locale", "dataChecksums", "walSegmentSize"].map(equal);
        let optional = ["localeProvider", "icuLocale", "builtinLocale"].map(|field| {
            format!("(has({new}.{field}) ? has({old}.{field}) && {} : !has({old}.{field}))", equal(field))
        });
        [&defaulted[..], &optional[..]].concat().join(" && ")
    }
}

impl Default for Init {
    fn default() -> Self {
        Self {
            database: default_name(),
            owner: default_name(),
            encoding: default_encoding(),
            locale: default_locale(),
            locale_provider: None,
            icu_locale: None,
            builtin_locale: None,
            data_checksums: true,
            wal_segment_size: default_wal_segment(),
            sql: Vec::new(),
        }
    }
}

fn default_name() -> String {
    "app".to_owned()
}

fn default_encoding() -> String {
    "UTF8".to_owned()
}

fn default_locale() -> String {
    "C.UTF-8".to_owned()
}

/// Smaller than PostgreSQL's 16 MiB to shorten failovers. The new primary copies the current segment into its
/// timeline, and a standby fetches it from its beginning on both timelines. `pg_switch_wal()` before a
/// switchover would not help, because the standbys must receive the padding too.
fn default_wal_segment() -> Size {
    Size::from_mebibytes(4)
}
