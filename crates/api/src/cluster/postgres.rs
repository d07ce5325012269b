//! `spec.postgres`: the settings of PostgreSQL that users control.

pub(super) mod extension_image;

use std::collections::BTreeMap;

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use crate::{Scalar, parameters};

/// A CEL rule for `pg_hba.conf` lines that approximates the agent's check, [`parameters::hba`]. It refuses:
///
/// - control characters other than tab, which could inject another line
/// - a trailing backslash, which joins the next line
/// - `@name`, which reads another file
/// - `local` lines, because the Unix socket is reserved for the agent
const HBA: &str = r#"self.all(line, line.matches('^(host|hostssl|hostnossl|hostgssenc|hostnogssenc)[ \\t][^\\x00-\\x08\\x0a-\\x1f]*$') && !line.matches('\\\\[ \\t]*$') && !line.matches('[ \\t,]"*@'))"#;

/// Settings of PostgreSQL.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Postgres {
    /// Parameters of `postgresql.conf`, except those that the operator sets for failover, archiving, TLS and logs.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = parameters::MAX_PARAMETERS))]
    pub parameters: BTreeMap<String, Scalar>,

    /// `auto` derives `shared_buffers`, `effective_cache_size` and `maintenance_work_mem` from each pod's memory
    /// limit or request, and lets `max_wal_size` follow the volume up to 4 GB instead of 1 GB. `parameters` win.
    /// Defaults to `none`. A change replaces all pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tuning: Option<Tuning>,

    /// Libraries that are loaded at the start of the server.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 1, max = 128), regex(pattern = r"^[A-Za-z0-9_.$/-]+$")))]
    pub shared_preload_libraries: Vec<String>,

    /// Images with extensions that PostgreSQL's image lacks. Needs PostgreSQL 18 and image volumes. A change replaces
    /// all pods.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into(), "major".into()]))]
    pub extension_images: Vec<super::ExtensionImage>,

    /// Lines of `pg_hba.conf`. They come after the operator's own lines and before the default line, which
    /// accepts password logins over TLS from anywhere. The first matching line applies. References to other
    /// files (`@file`) are refused. `local` lines are also refused, because the Unix socket is reserved for
    /// the agent. An option can take its value from the Secret `hbaSecret`, as in
    /// `ldapbindpasswd=$(bind-password)`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(min = 1, max = 512)))]
    #[x_kube(validation = Rule::new(HBA).message("postgres.hba: each item is one line that begins with host, hostssl, hostnossl, hostgssenc or hostnogssenc, ends without a backslash and reads no @file, such as hostssl all all 10.0.0.0/8 scram-sha-256"))]
    pub hba: Vec<String>,

    /// The Secret whose values replace the `$(key)` placeholders in the options of `hba` lines.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hba_secret: Option<HbaSecret>,

    /// Where the superuser may log in from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub superuser_login: Option<SuperuserLogin>,

    /// The oldest version of TLS that members and session proxies accept, in quotes. Defaults to `"1.2"`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_tls_version: Option<TlsVersion>,
}

impl Postgres {
    /// Whether members derive settings from their size.
    pub fn is_tuned(&self) -> bool {
        self.tuning == Some(Tuning::Auto)
    }

    /// Whether TLS 1.2 is refused.
    pub fn requires_tls_13(&self) -> bool {
        self.min_tls_version == Some(TlsVersion::V1_3)
    }
}

/// `auto` derives the memory settings from each pod's memory, and allows more WAL between checkpoints. Defaults to
/// `none`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Tuning {
    /// Memory settings have PostgreSQL's defaults.
    None,
    /// Settings follow the pod's memory and the volume.
    Auto,
}

/// The oldest version of TLS that members and session proxies accept, in quotes. Defaults to `"1.2"`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub enum TlsVersion {
    /// TLS 1.2.
    #[serde(rename = "1.2")]
    V1_2,
    /// TLS 1.3.
    #[serde(rename = "1.3")]
    V1_3,
}

/// A Secret in the cluster's namespace.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HbaSecret {
    /// Name of the Secret.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
}

/// Where the superuser `postgres` may log in from: `local` (only a member's own pod) or `network` (anywhere).
/// When left out, new clusters use `local`. Clusters that were created before this field existed keep
/// `network` and have the condition `SuperuserOverNetwork`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum SuperuserLogin {
    /// From a member's own pod without a password: `kubectl exec pg-0 -c postgres -- psql -U postgres`.
    Local,
    /// Like `local`, and also from anywhere else with the password in the Secret `<cluster>-superuser`.
    #[default]
    Network,
}
