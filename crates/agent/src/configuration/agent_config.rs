//! The agent's and the supervisor's flags: the pod's identity (from the downward API), paths and addresses.
//!
//! The user's settings for the cluster are not flags. They arrive in a ConfigMap.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use api::names::{paths, ports};
use api::parameters::tuning::Memory;
use clap::Args;
use ha::MemberName;
use postgres::failover::outgoing_gate::OutgoingGate;

pub(crate) const COMMIT_GUARD_FILE: &str = "commit_guard.so";

/// Flags and environment of `matriarch-agent run`.
#[derive(Debug, Clone, Args)]
pub struct AgentConfig {
    /// The name of this pod.
    #[arg(long, env = "POD_NAME")]
    pub pod_name: String,
    /// The namespace of this pod.
    #[arg(long, env = "POD_NAMESPACE")]
    pub namespace: String,
    /// The UID of this pod, which distinguishes it from earlier pods of the same name.
    #[arg(long, env = "POD_UID")]
    pub pod_uid: String,
    /// The IP address of this pod.
    #[arg(long, env = "POD_IP")]
    pub pod_ip: IpAddr,
    /// The addresses of this pod in both IP families, in a dual-stack cluster.
    #[arg(long, env = "POD_IPS", value_delimiter = ',')]
    pub pod_ips: Vec<IpAddr>,
    /// The node on which this pod runs.
    #[arg(long, env = "NODE_NAME")]
    pub node_name: String,
    /// The name of the PostgresCluster.
    #[arg(long, env = "CLUSTER_NAME")]
    pub cluster: String,
    /// The UID of the PostgresCluster.
    #[arg(long, env = "CLUSTER_UID", default_value = "")]
    pub cluster_uid: String,
    /// The pool of `spec.pools` that this member belongs to. Unset in the default pool.
    #[arg(long, env = "MATRIARCH_POOL", requires = "pool_role")]
    pub pool: Option<String>,
    /// The role of that pool. It is no setting, so that it cannot change while the pod runs.
    #[arg(long, env = "MATRIARCH_POOL_ROLE", requires = "pool")]
    pub pool_role: Option<api::PoolRole>,
    /// This pod's image, if it is being rolled out. The member then checks its collations before it serves.
    #[arg(long, env = api::names::NEW_IMAGE_VARIABLE)]
    pub new_image: Option<String>,
    /// Whether settings follow the member's size. It is no setting, because it must fit this pod's memory.
    #[arg(long, env = api::names::TUNED_VARIABLE)]
    pub tuned: bool,
    /// The memory from which settings are derived, in bytes.
    #[arg(long, env = api::names::MEMORY_VARIABLE)]
    pub memory: Option<u64>,
    /// The huge pages beside that memory, in bytes.
    #[arg(long, env = api::names::HUGE_PAGES_VARIABLE, default_value_t = 0)]
    pub huge_pages: u64,
    /// The directories of this pod.
    #[command(flatten)]
    pub places: Directories,
    /// The address on which the agent serves `/readyz`, `/status` and `/metrics`.
    #[arg(long, env = "MATRIARCH_HTTP_LISTEN", default_value_t = any_address(ports::HTTP))]
    pub http_listen: SocketAddr,
    /// The address on which the agent listens for the other agents.
    #[arg(long, env = "MATRIARCH_PEER_LISTEN", default_value_t = any_address(ports::PEER))]
    pub peer_listen: SocketAddr,
    /// The directory with `postgres` and its tools. By default, PATH and the usual directories are searched.
    #[arg(long, env = "MATRIARCH_PG_BIN")]
    pub pg_bin: Option<PathBuf>,
    /// The addresses on which PostgreSQL listens. Members that share a machine need one address each.
    #[arg(long, env = "MATRIARCH_PG_LISTEN", default_value = "*", hide = true)]
    pub pg_listen: String,
    /// The directory with pgBackRest. A pod without pgBackRest archives nothing.
    #[arg(long, env = "MATRIARCH_PGBACKREST", default_value = paths::PGBACKREST, hide = true)]
    pub pgbackrest: PathBuf,
    /// The library that keeps commits waiting for standbys, which `install` has put beside the agent.
    #[arg(long, env = "MATRIARCH_COMMIT_GUARD", default_value_os_t = Path::new(paths::BIN).join(COMMIT_GUARD_FILE), hide = true)]
    pub commit_guard: PathBuf,
    /// Writes every decision and its inputs to this file, for `cargo xtask sim --replay`. Logging begins when
    /// the agent starts and ends when the file reaches 256 MiB.
    #[arg(long, env = "MATRIARCH_DECISION_LOG")]
    pub decision_log: Option<PathBuf>,
}

/// Directories that both the supervisor and the agent need.
#[derive(Debug, Clone, Args)]
pub struct Directories {
    /// The data volume.
    #[arg(long, env = "MATRIARCH_VOLUME", default_value = paths::VOLUME)]
    pub volume: PathBuf,
    /// The memory volume for certificates and keys.
    #[arg(long, env = "MATRIARCH_TLS_DIR", default_value = paths::TLS)]
    pub tls: PathBuf,
    /// The directory of PostgreSQL's Unix socket.
    #[arg(long, env = "MATRIARCH_SOCKET_DIR", default_value = paths::SOCKET)]
    pub socket: PathBuf,
}

impl Directories {
    /// The directory beside PGDATA for the volume's lock file, the promise and the last settings received.
    pub fn state(&self) -> PathBuf {
        self.volume.join("matriarch")
    }

    /// The volume's lock file. The supervisor holds the lock for as long as it runs.
    pub fn lock(&self) -> PathBuf {
        self.state().join("lock")
    }

    /// The pipes of PostgreSQL's log are on the memory volume, because the data volume may be full.
    pub fn log_pipes(&self) -> PathBuf {
        self.tls.join("log")
    }

    pub(crate) fn outgoing_gate(&self) -> OutgoingGate {
        OutgoingGate { directory: self.tls.join("libpq") }
    }
}

impl AgentConfig {
    pub fn member(&self) -> MemberName {
        MemberName(self.pod_name.clone())
    }

    /// Whether this is a reporting member or a shadow.
    pub fn is_passive(&self) -> bool {
        self.pool_role.is_some_and(api::PoolRole::is_passive)
    }

    /// The parameters that follow from this pod's memory, unless `written` has them.
    pub fn derived_parameters(&self, written: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        let stated = self.memory.filter(|bytes| self.tuned && *bytes > 0);
        let memory = stated.map(|ordinary| Memory { ordinary, huge_pages: self.huge_pages });
        memory.into_iter().flat_map(|it| it.parameters_besides(written.keys())).collect()
    }

    pub fn layout(&self) -> postgres::Layout {
        postgres::Layout::new(&self.places.volume)
            .with_socket(&self.places.socket, api::names::ports::POSTGRES)
    }

    /// The field of the spec that sets the size of this member's volume, for messages.
    pub fn size_field(&self) -> String {
        match &self.pool {
            None => "spec.storage.size".to_owned(),
            Some(pool) => format!("storage.size of the pool {pool} in spec.pools"),
        }
    }

    /// The host name of a member of this cluster. The member's certificates are valid for this name (K5).
    pub fn host_of(&self, member: &MemberName) -> String {
        api::names::member_host(&self.cluster, &self.namespace, &member.0)
    }
}

/// Flags and environment of `matriarch-agent supervise`.
#[derive(Debug, Clone, Args)]
pub struct SupervisorConfig {
    /// The directories of this pod.
    #[command(flatten)]
    pub places: Directories,
    /// The address on which the supervisor answers the liveness probe.
    #[arg(long, env = "MATRIARCH_LIVE_LISTEN", default_value_t = any_address(ports::LIVE))]
    pub live_listen: SocketAddr,
    /// The pod's terminationGracePeriodSeconds.
    #[arg(long, env = "MATRIARCH_TERMINATION_GRACE_SECONDS", default_value_t = 1800)]
    pub grace_seconds: u64,
    /// How long to wait for the volume's lock. The agent then starts anyway; PostgreSQL still needs the lock.
    #[arg(long, env = "MATRIARCH_LOCK_WAIT_SECONDS", default_value_t = 30)]
    pub lock_wait_seconds: u64,
    /// The program to run as the agent, instead of `/proc/self/exe run`.
    #[arg(long, env = "MATRIARCH_AGENT_PROGRAM", hide = true)]
    pub agent_program: Option<PathBuf>,
}

impl SupervisorConfig {
    /// Returns the supervisor's two delays during pod termination:
    /// 1. from SIGTERM until it orders a fast shutdown of PostgreSQL;
    /// 2. from that order until it sends SIGKILL.
    ///
    /// Their sum is less than the grace period, after which the kubelet kills the supervisor.
    pub fn termination_delays(&self) -> (Duration, Duration) {
        let grace = Duration::from_secs(self.grace_seconds);
        let margin = (grace / 2).min(Duration::from_secs(30));
        (grace.saturating_sub(margin), margin / 2)
    }
}

fn any_address(port: u16) -> SocketAddr {
    SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), port)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct SupervisorCli {
        #[command(flatten)]
        supervisor: SupervisorConfig,
    }

    #[test]
    fn the_supervisor_kills_before_the_grace_period_ends() {
        for grace in [0, 1, 10, 30, 60, 1800] {
            let text = grace.to_string();
            let cli = SupervisorCli::parse_from(["x", "--grace-seconds", &text]);
            let (fast, kill) = cli.supervisor.termination_delays();
            assert!(fast + kill <= Duration::from_secs(grace), "{grace}");
            assert!(grace == 0 || fast + kill < Duration::from_secs(grace), "{grace}");
        }
    }
}
