//! A test cluster with session proxies, each a process on a loopback address of its own.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Deref;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use api::names::{self, ports};
use jiff::Timestamp;
use pki::{Authority, Leaf};
use postgres::{Binaries, Session};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::clients::{Psql, SqlClient};
use super::raw_client::{RawClient, Security};
use crate::objects::{self, CLUSTER, CLUSTER_UID, LONG_TIMEOUT, NAMESPACE};
use crate::test_cluster::{TestCluster, WAIT_TIMEOUT, until};

/// The password of every role, among them `app` and the superuser `admin`.
pub(super) const PASSWORD: &str = "secret";
/// This environment variable gives the default of [`ProxiedCluster::program`].
const PROGRAM_VARIABLE: &str = "MATRIARCH_PROXY_PROGRAM";

pub(crate) struct ProxiedCluster {
    proxies: Mutex<BTreeMap<u8, Arc<LocalProxy>>>,
    cluster: Arc<TestCluster>,
    pub(super) authority: Authority,
    psql: PathBuf,
    /// A `matriarch-proxy` to run instead of the one in the test program.
    pub(super) program: Option<PathBuf>,
}

/// Dropping it kills the process.
pub(crate) struct LocalProxy {
    /// Where it listens for clients. Its HTTP port is on the same IP address.
    pub(super) address: SocketAddr,
    pub(super) process: Mutex<Child>,
    pub(super) log: PathBuf,
}

impl Drop for LocalProxy {
    fn drop(&mut self) {
        let process = self.process.get_mut().unwrap();
        let _ = process.kill();
        let _ = process.wait();
    }
}

impl LocalProxy {
    pub(super) fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.process.lock().unwrap()), signal)?)
    }

    pub(super) fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }
}

impl Deref for ProxiedCluster {
    type Target = TestCluster;

    fn deref(&self) -> &TestCluster {
        &self.cluster
    }
}

impl ProxiedCluster {
    /// Nothing runs yet. Clients need their password, with or without TLS.
    pub(super) async fn new(number: u8, binaries: &Binaries) -> Self {
        let cluster = TestCluster::new(number, binaries).await;
        cluster.writer.stop();
        Self::around(cluster.into(), binaries)
    }

    /// Call this before the members start.
    pub(crate) fn around(cluster: Arc<TestCluster>, binaries: &Binaries) -> Self {
        cluster.change_settings(&json!({
            "proxy": {"service": names::proxy(CLUSTER), "readService": names::proxy_read_service(CLUSTER)},
            "postgres": {"hba": ["hostnossl all all all scram-sha-256"], "parameters": {"max_connections": "100"}},
        }));
        let authority = objects::put_certificates(&cluster.api);
        for (directory, leaf) in [
            ("agent-tls", Leaf::proxy(CLUSTER)),
            ("sidecar", Leaf::sidecar(CLUSTER)),
            ("server-tls", Leaf::server(vec![names::proxy(CLUSTER)])),
        ] {
            let issued = authority.issue(&leaf, Timestamp::now()).unwrap();
            let directory = cluster.root().join(directory);
            fs::create_dir(&directory).unwrap();
            fs::write(directory.join("tls.crt"), issued.certificate_pem()).unwrap();
            fs::write(directory.join("tls.key"), issued.key_pem()).unwrap();
            fs::write(directory.join("ca.crt"), authority.certificate_pem()).unwrap();
        }
        Self {
            proxies: Mutex::default(),
            cluster,
            authority,
            psql: binaries.program("psql"),
            program: std::env::var_os(PROGRAM_VARIABLE).map(PathBuf::from),
        }
    }

    /// Starts both members and proxy 0. `pg-0` leads.
    pub(super) async fn start(&self) -> Result<()> {
        self.start_leader().await?;
        self.member("pg-1").start();
        self.start_proxy(0, &[]).await?;
        self.wait_for_roles("the standby", "pg-0", Some("pg-1")).await
    }

    /// Starts only `pg-0`, which is faster, and no proxy.
    pub(super) async fn start_leader(&self) -> Result<()> {
        self.member("pg-0").start();
        until("the first leader", || self.status_from("pg-0").map(drop)).await?;
        let session = Session::open(&self.member("pg-0").layout, LONG_TIMEOUT).await?;
        Ok(session
            .batch("make a role", &format!("CREATE ROLE admin LOGIN SUPERUSER PASSWORD '{PASSWORD}'"))
            .await?)
    }

    /// Starts the proxy with this number and further flags, and waits until it is ready.
    pub(crate) async fn start_proxy(&self, number: u8, flags: &[&str]) -> Result<Arc<LocalProxy>> {
        self.proxies.lock().unwrap().remove(&number);
        let (ip, name) = (Ipv4Addr::new(127, 1, self.number, 20 + number), format!("proxy-{number}"));
        let mut command = if let Some(program) = &self.program {
            Command::new(program)
        } else {
            let mut command = Command::new(std::env::current_exe()?);
            command.arg(super::PROCESS);
            command
        };
        for member in &self.members {
            command.arg(format!("--members={}:{}", member.address, ports::PROXY_EVENTS));
        }
        if flags.contains(&"--sidecar") {
            command.arg("--agent-tls=sidecar");
        } else {
            command.args(["--agent-tls=agent-tls", "--server-tls=server-tls"]);
        }
        let log = self.root().join(format!("{name}.log"));
        let output = File::options().create(true).append(true).open(&log)?;
        let process = command
            .args(["--cluster-uid", CLUSTER_UID, "--member-host", &member_host()])
            .args(["--pod", &name, "--pod-uid", &format!("uid-of-{name}"), "--node", "node"])
            .args([format!("--pod-ip={ip}"), format!("--bind={ip}")])
            .arg("--postgres-ca=agent-tls/ca.crt")
            .args(flags)
            .current_dir(self.root())
            .env_clear()
            .env("RUST_LOG", std::env::var("RUST_LOG").unwrap_or_else(|_| "info".to_owned()))
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn()?;
        let proxy =
            Arc::new(LocalProxy { address: (ip, ports::POSTGRES).into(), process: process.into(), log });
        self.proxies.lock().unwrap().insert(number, Arc::clone(&proxy));
        eventually("a ready proxy", async || {
            let ended = proxy.process.lock().unwrap().try_wait()?;
            ensure!(ended.is_none(), "the proxy has ended: {}", proxy.log());
            Ok(is_ready(ip).await.unwrap_or(false))
        })
        .await?;
        Ok(proxy)
    }

    pub(super) fn proxy(&self, number: u8) -> Arc<LocalProxy> {
        Arc::clone(&self.proxies.lock().unwrap()[&number])
    }

    /// The address of the leader's PostgreSQL.
    pub(crate) fn direct(&self) -> Result<SocketAddr> {
        let leader = self.record().and_then(|record| record.leader).context("no leader")?;
        Ok((self.member(&leader.name.0).address, ports::POSTGRES).into())
    }

    /// The authority of all certificates. The proxy's names the host `pg-pgproxy`, PostgreSQL's `pg-pgwrite`.
    pub(super) fn ca(&self) -> PathBuf {
        self.root().join("server-tls/ca.crt")
    }

    /// Logs in as `app` through proxy 0.
    pub(crate) async fn client(&self) -> Result<SqlClient> {
        SqlClient::connect(self.proxy(0).address, "app").await
    }

    /// Logs in as `admin` directly. Its commits wait for the standby.
    pub(super) async fn admin(&self) -> Result<SqlClient> {
        SqlClient::connect(self.direct()?, "admin").await
    }

    /// Logs in to a proxy as `app`. `options` are further parts of the connection string.
    pub(super) fn psql(&self, address: SocketAddr, options: &str) -> Result<Psql> {
        let (ip, port, ca) = (address.ip(), address.port(), self.ca());
        let target = format!(
            "host={} hostaddr={ip} port={port} user=app dbname=app password={PASSWORD} sslrootcert={} {options}",
            names::proxy(CLUSTER),
            ca.display()
        );
        self.psql_at(&target)
    }

    pub(super) fn psql_at(&self, target: &str) -> Result<Psql> {
        Psql::start(&self.psql, target)
    }

    /// Kills the container of `pg-0`, and returns before `pg-1` has taken over.
    pub(super) fn kill_leader(&self) {
        self.member("pg-0").kill();
        self.change_settings(&json!({"failover": {"detectionMs": 2000}}));
    }

    /// Returns when `to` leads.
    pub(super) async fn switch_over(&self, from: &str, to: &str) -> Result<()> {
        self.change_settings(&json!({"handoverAway": [from]}));
        until("the switchover", || self.status_from(to).map(drop)).await?;
        self.change_settings(&json!({"handoverAway": []}));
        Ok(())
    }

    /// Logs in as `app` through this proxy, and runs `statements`.
    pub(super) async fn session(&self, proxy: u8, statements: &[&str]) -> Result<RawClient> {
        let mut client = RawClient::logged_in(self, self.proxy(proxy).address, Security::Plain).await?;
        for sql in statements {
            client.run(sql).await?;
        }
        Ok(client)
    }

    pub(crate) fn print_logs(&self) {
        self.cluster.print_logs();
        for (number, proxy) in self.proxies.lock().unwrap().iter() {
            println!("the log of proxy {number}:\n{}", proxy.log());
        }
    }
}

pub(super) fn member_host() -> String {
    names::member_host(CLUSTER, NAMESPACE, "pg-0")
}

/// Waits until `check` returns true. An error ends the wait.
pub(crate) async fn eventually(what: &str, check: impl AsyncFn() -> Result<bool>) -> Result<()> {
    let start = Instant::now();
    while !check().await.context(what.to_owned())? {
        ensure!(start.elapsed() < WAIT_TIMEOUT, "{what}: not within {WAIT_TIMEOUT:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

async fn is_ready(ip: Ipv4Addr) -> std::io::Result<bool> {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let mut stream = tokio::net::TcpStream::connect((ip, ports::HTTP)).await?;
    stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: proxy\r\n\r\n").await?;
    let mut status = [0; 12];
    tokio::time::timeout(WAIT_TIMEOUT, stream.read_exact(&mut status)).await??;
    Ok(status.ends_with(b" 200"))
}
