//! The command line of `matriarch-proxy`.

use std::net::{IpAddr, Ipv6Addr};
use std::path::PathBuf;
use std::time::Duration;

use rustls_pki_types::ServerName;

use crate::disposable_tables::DisposableTables;

/// Carries client sessions across switchovers and failovers of one PostgresCluster.
#[derive(Debug, clap::Parser)]
#[command(name = "matriarch-proxy", version)]
pub struct Flags {
    /// The UID of the PostgresCluster. Members of other clusters are ignored.
    #[arg(long, env = "MATRIARCH_CLUSTER_UID")]
    pub cluster_uid: String,
    /// Where the members listen for proxies. The name is resolved again and again. Can be repeated.
    #[arg(long, env = "MATRIARCH_MEMBERS", value_name = "HOST:PORT", required = true)]
    #[arg(value_delimiter = ',', value_parser = host_and_port)]
    pub members: Vec<String>,
    /// The name that the certificate of the members' agents must have.
    #[arg(long, env = "MATRIARCH_MEMBER_HOST", value_name = "NAME", value_parser = server_name)]
    pub member_host: ServerName<'static>,
    /// The name of this pod.
    #[arg(long, env = "MATRIARCH_POD")]
    pub pod: String,
    /// The UID of this pod.
    #[arg(long, env = "MATRIARCH_POD_UID")]
    pub pod_uid: String,
    /// The name of this pod's node.
    #[arg(long, env = "MATRIARCH_NODE")]
    pub node: String,
    /// The address at which clients and other proxies reach this pod.
    #[arg(long, env = "MATRIARCH_POD_IP")]
    pub pod_ip: IpAddr,
    /// The pod's addresses of both IP families, if it has two.
    #[arg(long, env = "MATRIARCH_POD_IPS", value_delimiter = ',')]
    pub pod_ips: Vec<IpAddr>,
    /// The port for clients.
    #[arg(long, env = "MATRIARCH_LISTEN_PORT", default_value_t = 5432)]
    pub listen_port: u16,
    /// The port for clients that only read, and go to the members of the read Service.
    #[arg(long, env = "MATRIARCH_READ_PORT", default_value_t = 5433)]
    pub read_port: u16,
    /// Serves only the clients in this pod: on the loopback address, and without TLS.
    #[arg(long, env = "MATRIARCH_SIDECAR", conflicts_with = "server_tls")]
    pub sidecar: bool,
    /// The port of /livez, /readyz and /metrics.
    #[arg(long, env = "MATRIARCH_HTTP_PORT", default_value_t = 8008)]
    pub http_port: u16,
    /// The address to listen on. The default is every address of both IP families.
    #[arg(long, env = "MATRIARCH_BIND", value_name = "IP", default_value_t = Ipv6Addr::UNSPECIFIED.into())]
    pub bind: IpAddr,
    /// Has tls.crt and tls.key, which are shown to the agents, and the cluster's authorities in ca.crt.
    #[arg(long, env = "MATRIARCH_AGENT_TLS", value_name = "DIR")]
    pub agent_tls: PathBuf,
    /// Has tls.crt and tls.key, which are shown to clients.
    #[arg(long, env = "MATRIARCH_SERVER_TLS", value_name = "DIR")]
    #[arg(required_unless_present = "sidecar")]
    pub server_tls: Option<PathBuf>,
    /// The authorities that PostgreSQL's certificate is verified with.
    #[arg(long, env = "MATRIARCH_POSTGRES_CA", value_name = "FILE")]
    pub postgres_ca: PathBuf,
    /// How long logins and requests wait for a primary.
    #[arg(long = "hold-timeout-ms", env = "MATRIARCH_HOLD_TIMEOUT_MS", value_name = "MS")]
    #[arg(default_value = "30000", value_parser = milliseconds)]
    pub hold_timeout: Duration,
    /// Whether the proxy finds out what has become of a commit whose primary was lost.
    #[arg(long, env = "MATRIARCH_RESOLVE_COMMITS", default_value_t = true, action = clap::ArgAction::Set)]
    pub resolve_commits: bool,
    /// The unlogged tables whose loss ends no session: a list of objects with database, schema and table.
    #[arg(long, env = "MATRIARCH_DISPOSABLE_TABLES", value_name = "JSON", default_value = "[]")]
    pub disposable_tables: DisposableTables,
    /// Turns transaction pooling on, with so many server connections for each database, role and set of options.
    #[arg(long, env = "MATRIARCH_POOL_SIZE", value_parser = clap::value_parser!(u16).range(1..))]
    pub pool_size: Option<u16>,
    /// How many connections of each pool do not count toward its size, because their sessions keep them.
    #[arg(long, env = "MATRIARCH_MAX_PINNED", default_value_t = 0)]
    pub max_pinned: u16,
    /// The age at which a pool replaces a connection.
    #[arg(long = "max-age-ms", env = "MATRIARCH_MAX_AGE_MS", value_name = "MS")]
    #[arg(default_value = "900000", value_parser = milliseconds)]
    pub max_age: Duration,
    /// How many sessions this proxy serves at once.
    #[arg(long, env = "MATRIARCH_MAX_CLIENTS", default_value_t = 10_000)]
    pub max_clients: usize,
    /// How long a terminating proxy serves its sessions. It ends none in the first four fifths.
    #[arg(long = "drain-timeout-ms", env = "MATRIARCH_DRAIN_TIMEOUT_MS", value_name = "MS")]
    #[arg(default_value = "300000", value_parser = milliseconds)]
    pub drain_timeout: Duration,
    /// How long a client has for its part of a login. The wait for a primary does not count.
    #[arg(long = "login-timeout-ms", env = "MATRIARCH_LOGIN_TIMEOUT_MS", value_name = "MS")]
    #[arg(default_value = "60000", value_parser = milliseconds)]
    pub login_timeout: Duration,
    /// How many logins may be unfinished at once. One more replaces the oldest. As many again may wait for the agent.
    #[arg(long, env = "MATRIARCH_MAX_LOGINS", default_value_t = 1024)]
    pub max_logins: usize,
}

fn milliseconds(text: &str) -> Result<Duration, std::num::ParseIntError> {
    text.parse::<u32>().map(|count| Duration::from_millis(count.into()))
}

fn server_name(text: &str) -> Result<ServerName<'static>, rustls_pki_types::InvalidDnsNameError> {
    ServerName::try_from(text.to_owned())
}

fn host_and_port(text: &str) -> Result<String, &'static str> {
    match text.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => Ok(text.to_owned()),
        _ => Err("expected HOST:PORT"),
    }
}
