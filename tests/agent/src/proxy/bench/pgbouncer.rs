//! Runs Debian's PgBouncer in front of the leader. Like the proxy, it uses SCRAM, and TLS to PostgreSQL.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::{Context as _, Result};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use super::{POOL_SIZE, Route};
use crate::proxy::fixture::{ProxiedCluster, eventually};

pub(super) struct PgBouncer {
    process: Child,
    address: SocketAddr,
    pub(super) version: String,
}

impl PgBouncer {
    pub(super) async fn start(
        home: &Path,
        cluster: &ProxiedCluster,
        mode: &str,
        verifier: &str,
    ) -> Result<Self> {
        let (address, server) =
            (SocketAddr::from((Ipv4Addr::new(127, 1, cluster.number, 30), 5432)), cluster.direct()?);
        let pool_size = if mode == "session" { 200 } else { POOL_SIZE };
        let settings = format!(
            "[databases]\napp = host={} port={}\n[pgbouncer]\nlisten_addr = {}\nlisten_port = {}\nunix_socket_dir =\n\
             auth_type = scram-sha-256\nauth_file = users\npool_mode = {mode}\ndefault_pool_size = {pool_size}\n\
             max_client_conn = 400\nlog_connections = 0\nlog_disconnections = 0\nlog_stats = 0\n\
             server_tls_sslmode = require\nclient_tls_sslmode = allow\n\
             server_tls_ca_file = server-tls/ca.crt\nclient_tls_ca_file = server-tls/ca.crt\n\
             client_tls_cert_file = server-tls/tls.crt\nclient_tls_key_file = server-tls/tls.key\n",
            server.ip(),
            server.port(),
            address.ip(),
            address.port(),
        );
        fs::write(cluster.root().join("pgbouncer.ini"), settings)?;
        fs::write(cluster.root().join("users"), format!("\"bench\" \"{verifier}\"\n"))?;
        let command = || {
            let mut command = Command::new(home.join("usr/sbin/pgbouncer"));
            let libraries = home.join(format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH));
            command.env("LD_LIBRARY_PATH", libraries).current_dir(cluster.root()).kill_on_drop(true);
            command
        };
        let version = String::from_utf8(command().arg("--version").output().await?.stdout)?;
        let version = version.lines().next().context("PgBouncer does not start")?.to_owned();
        let process = command().args(["--quiet", "pgbouncer.ini"]).spawn()?;
        eventually("PgBouncer listens", async || Ok(TcpStream::connect(address).await.is_ok())).await?;
        Ok(Self { process, address, version })
    }

    pub(super) fn route(&self) -> Route {
        Route { address: self.address, pid: self.process.id() }
    }
}
