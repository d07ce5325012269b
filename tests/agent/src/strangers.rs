//! Idle connections from other pods must not make probes fail, cause elections, or keep members out.
//!
//! Fails if a full listener accepts nothing, if a stranger's connection evicts a member's, or if new connections have
//! to wait for a free slot.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use api::names::ports;
use ha::{Epoch, LeaderId};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::corrections::{change, until};
use crate::crash_scenarios::is;
use crate::test_cluster::TestCluster;

/// The network of this cluster on the loopback.
const NETWORK: u8 = 222;
/// Idle connections to each port of each member.
const STRANGERS: usize = 100;
/// Seconds for which the test observes the cluster before it restarts a member.
const WATCHED: usize = 60;
/// The kubelet's period and time-out of a probe (K7).
const SECOND: Duration = Duration::from_secs(1);
/// A restarted member must follow the leader within this time, despite the idle connections.
const RETURN: Duration = Duration::from_secs(20);

/// Runs this cluster; returns whether it succeeded.
pub(crate) async fn run(binaries: &Path, major: u16) -> bool {
    let cluster = TestCluster::new(NETWORK, binaries, major).await;
    let outcome = scenario(&cluster).await;
    cluster.report("strangers", "no probe failed, nobody was elected", &outcome)
}

async fn scenario(cluster: &TestCluster) -> anyhow::Result<()> {
    // With a short detection time, members that cannot hear each other elect quickly.
    change(cluster, &json!({"failover": {"detectionMs": 2000}}));
    cluster.member("pg-0").start();
    until("the first leader", || led(cluster, None).map(drop)).await?;
    cluster.member("pg-1").start();
    until("its standby", || led(cluster, Some("pg-1")).map(drop)).await?;
    let before = led(cluster, Some("pg-1")).map_err(anyhow::Error::msg)?;

    // Dropping the set closes the connections.
    let mut strangers = JoinSet::new();
    for member in &cluster.members {
        for port in [ports::LIVE, ports::HTTP, ports::PEER] {
            let at = SocketAddr::from((member.address, port));
            for _ in 0..STRANGERS {
                strangers.spawn(stay_connected(at));
            }
        }
    }
    for _ in 0..WATCHED {
        tokio::time::sleep(SECOND).await;
        for member in &cluster.members {
            probe(member.address, ports::LIVE, "/livez").await?;
            probe(member.address, ports::HTTP, "/readyz").await?;
        }
    }
    cluster.member("pg-1").kill();
    until("the leader alone", || led(cluster, None).map(drop)).await?;
    cluster.member("pg-1").start();
    let back = until("the standby's return", || led(cluster, Some("pg-1")).map(drop));
    timeout(RETURN, back).await.with_context(|| format!("no standby within {RETURN:?}"))??;
    let after = led(cluster, Some("pg-1")).map_err(anyhow::Error::msg)?;
    anyhow::ensure!(before == after, "there was an election: {before:?}, then {after:?}");
    Ok(())
}

/// The leader pg-0 with its epoch, when it has this standby.
fn led(cluster: &TestCluster, standby: Option<&str>) -> Result<(Epoch, Option<LeaderId>), String> {
    match cluster.record() {
        Some(record) if is(&record, "pg-0", standby) => Ok((record.epoch, record.leader)),
        record => Err(format!("{record:?}")),
    }
}

/// Connects, sends nothing, and connects again when the connection is closed.
async fn stay_connected(to: SocketAddr) {
    loop {
        if let Ok(mut stream) = TcpStream::connect(to).await {
            // Wait until the server closes the connection.
            let _ = stream.read_u8().await;
        }
        tokio::time::sleep(SECOND).await;
    }
}

/// Sends a probe as the kubelet does.
async fn probe(member: Ipv4Addr, port: u16, path: &str) -> anyhow::Result<()> {
    let asked = async {
        let mut stream = TcpStream::connect((member, port)).await?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: {member}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        anyhow::Ok(answer)
    };
    let answer = timeout(SECOND, asked).await;
    anyhow::ensure!(
        matches!(&answer, Ok(Ok(answer)) if answer.starts_with("HTTP/1.1 200")),
        "a probe of {member}:{port}{path} failed: {answer:?}"
    );
    Ok(())
}
