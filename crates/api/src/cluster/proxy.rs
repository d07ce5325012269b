//! `spec.proxy`: the session proxy, which keeps clients connected when the leader changes.

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Resources, Scheduling};
use crate::{Duration, duration::cel_between};

/// The session proxy. Changing a field other than `replicas` and `default` replaces its pods, which ends their
/// sessions within `gracePeriod`.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Proxy {
    /// Number of proxies. Each uses at most one core.
    #[serde(default = "default_replicas")]
    #[schemars(range(min = 1, max = 32))]
    pub replicas: i32,

    /// `session`: each client has a server connection of its own. `transaction`: clients share pools of them.
    #[serde(default)]
    pub mode: ProxyMode,

    /// With `mode: transaction`: how many server connections each proxy may open for one database, role and set
    /// of startup options.
    #[serde(default = "default_pool_size")]
    #[schemars(range(min = 1, max = 10_000))]
    pub pool_size: i32,

    /// With `mode: transaction`: how many connections of each pool do not count toward `poolSize`, because their
    /// sessions keep them, as with `LISTEN` or an advisory lock. When left out, all count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 10_000))]
    pub max_pinned: Option<i32>,

    /// How long a terminating proxy serves its sessions, 5m when left out. It ends none in the first four fifths, so
    /// applications that renew their connections sooner see no error. A node drain can wait this long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new(cel_between("10s", "24h"))
        .message("proxy.gracePeriod: write a duration from 10s to 24h, such as 5m"))]
    pub grace_period: Option<Duration>,

    /// How long a login or a statement waits for a primary, or for a connection of its pool, before it fails.
    #[serde(default = "default_hold_timeout")]
    #[x_kube(validation = Rule::new(cel_between("1s", "10m"))
        .message("proxy.holdTimeout: write a duration from 1s to 10m, such as 30s"))]
    pub hold_timeout: Duration,

    /// Whether the proxy finds out what has become of a commit whose primary was lost. That costs a round trip
    /// to the primary for some commits. With false, such a commit gets the error 08007.
    #[serde(default = "crate::yes")]
    pub resolve_commits: bool,

    /// Unlogged tables whose rows the application can do without, such as those of a cache. A change of primary
    /// empties every unlogged table, and ends the sessions that may have used one that is not named here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub disposable_tables: Vec<DisposableTable>,

    /// Whether the ordinary keys in the Secrets of logins, such as `host` and `uri`, name the proxy too. Before
    /// you remove the proxy, write false and restart the applications that have read these keys.
    #[serde(default, rename = "default")]
    pub is_default: bool,

    /// Resources of a proxy. When left out, it requests 100m of CPU and 64Mi of memory, and has no limits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,

    /// Where proxies may run. By default, they are spread over nodes and zones, and prefer nodes without
    /// members. `spec.scheduling` does not apply to them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scheduling: Option<Scheduling>,
}

/// An unlogged table whose loss ends no session.
#[derive(JsonSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DisposableTable {
    /// The name of the database in PostgreSQL.
    #[schemars(length(min = 1, max = 63))]
    pub database: String,

    /// The schema of the table.
    #[schemars(length(min = 1, max = 63))]
    pub schema: String,

    /// The name as the catalog has it, without quotes or patterns. It includes the table's partitions and the
    /// sequences that it owns. It can also be that of an unlogged sequence.
    #[schemars(length(min = 1, max = 63))]
    pub table: String,
}

/// For how long a client has a server connection.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ProxyMode {
    /// For its whole session.
    #[default]
    Session,
    /// For one transaction.
    Transaction,
}

impl Default for Proxy {
    fn default() -> Self {
        Self {
            replicas: default_replicas(),
            mode: ProxyMode::default(),
            pool_size: default_pool_size(),
            max_pinned: None,
            grace_period: None,
            hold_timeout: default_hold_timeout(),
            resolve_commits: true,
            disposable_tables: Vec::new(),
            is_default: false,
            resources: None,
            scheduling: None,
        }
    }
}

fn default_pool_size() -> i32 {
    20
}

fn default_replicas() -> i32 {
    2
}

/// Longer than a failover takes in asynchronous mode.
fn default_hold_timeout() -> Duration {
    Duration::from_secs(30)
}
