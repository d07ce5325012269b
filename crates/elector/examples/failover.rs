//! Measures the time without a leader after the leader steps down or is killed. Three sidecars compete for
//! one Lease on a real API server (`docs/elector.md`).
//!
//! `cargo run --release -p matriarch-elector --example failover -- \
//! --program target/release/matriarch-elector --kubeconfig FILE --namespace NAME [--crash]`

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use clap::Parser;
use serde_json::Value;

#[path = "measure/ask.rs"]
mod ask;

use ask::{SidecarConnection, percentiles};

/// Measures failovers.
#[derive(Debug, Parser)]
struct FailoverOptions {
    /// The path of the elector's binary.
    #[arg(long)]
    program: PathBuf,
    /// The kubeconfig for the sidecars.
    #[arg(long)]
    kubeconfig: PathBuf,
    /// An existing namespace for the Lease.
    #[arg(long)]
    namespace: String,
    /// The name of the Lease.
    #[arg(long, default_value = "failover")]
    election: String,
    /// The TTL in seconds.
    #[arg(long, default_value_t = 3)]
    ttl: u32,
    /// The number of failovers.
    #[arg(long, default_value_t = 50)]
    times: u32,
    /// Kill the leader instead of asking it to step down.
    #[arg(long)]
    crash: bool,
}

const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

struct MeasuredSidecar {
    child: Child,
    address: SocketAddr,
}

impl MeasuredSidecar {
    fn start(options: &FailoverOptions, id: usize) -> Result<Self> {
        let address = SocketAddr::from(([127, 0, 0, 1], loopback::port().context("find a port")?));
        let child = Command::new(&options.program)
            .arg(format!("--election={}", options.election))
            .arg(format!("--election-namespace={}", options.namespace))
            .arg(format!("--id=candidate-{id}"))
            .arg(format!("--ttl={}s", options.ttl))
            .arg(format!("--http={address}"))
            .arg("--kubeconfig")
            .arg(&options.kubeconfig)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .with_context(|| format!("start {}", options.program.display()))?;
        Ok(Self { child, address })
    }

    fn kill(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for MeasuredSidecar {
    fn drop(&mut self) {
        self.kill();
    }
}

fn status(address: SocketAddr, path: &str) -> Result<Value> {
    let (_, body) = SidecarConnection::open(address)?.request("GET", path)?;
    serde_json::from_slice(&body).context("read an answer")
}

fn main() -> Result<()> {
    let options = FailoverOptions::parse();
    let mut sidecars = (0..3).map(|id| MeasuredSidecar::start(&options, id)).collect::<Result<Vec<_>>>()?;
    let mut times = Vec::new();
    for round in 0..options.times {
        let leader = wait_for_stable_leader(&sidecars)?;
        // The leader renews its Lease every third of the TTL. Spread the failovers over that interval.
        let part = u64::from(options.ttl) * 1000 / 3 * u64::from(round % 10) / 10;
        std::thread::sleep(Duration::from_millis(part));
        let took = fail_over(&options, &mut sidecars, leader)?;
        println!("{:3}: {:.1} ms", round + 1, took.as_secs_f64() * 1e3);
        times.push(took);
    }
    let what = if options.crash { "crashes" } else { "step-downs" };
    println!("{} {what}, TTL {} s: {}", times.len(), options.ttl, percentiles(times));
    Ok(())
}

/// Waits until exactly one sidecar leads and all sidecars list three candidates. Returns the leader's index.
fn wait_for_stable_leader(sidecars: &[MeasuredSidecar]) -> Result<usize> {
    let start = Instant::now();
    loop {
        let seen: Vec<Value> = sidecars
            .iter()
            .map(|sidecar| status(sidecar.address, "/status").unwrap_or(Value::Null))
            .collect();
        let complete = |status: &Value| status["candidates"].as_array().is_some_and(|all| all.len() == 3);
        let leaders: Vec<usize> = (0..seen.len()).filter(|id| seen[*id]["isLeader"] == true).collect();
        if let [leader] = leaders.as_slice()
            && seen.iter().all(complete)
        {
            return Ok(*leader);
        }
        anyhow::ensure!(start.elapsed() < WAIT_TIMEOUT, "no settled election: {seen:?}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Kills the leader or asks it to step down. Returns the time until another sidecar reports that it leads.
fn fail_over(options: &FailoverOptions, sidecars: &mut [MeasuredSidecar], leader: usize) -> Result<Duration> {
    let epoch =
        status(sidecars[leader].address, "/status")?["epoch"].as_u64().context("the leader's epoch")?;
    let (sender, receiver) = mpsc::channel();
    let addresses = sidecars.iter().map(|sidecar| sidecar.address);
    for (_, address) in addresses.enumerate().filter(|(id, _)| *id != leader) {
        let sender = sender.clone();
        std::thread::spawn(move || {
            let mut known = epoch;
            while let Ok(seen) = status(address, &format!("/wait?epoch={known}&timeout=20")) {
                known = seen["epoch"].as_u64().unwrap_or(known);
                if known > epoch && seen["isLeader"] == true {
                    // The receiver is gone if the measurement has already ended.
                    let _ = sender.send(Instant::now());
                }
                // Keep polling until the new epoch has a named leader. The winning sidecar reports an empty
                // name until the API server has confirmed its write to the Lease.
                if known > epoch && seen["name"] != "" {
                    return;
                }
            }
        });
    }
    // Give the two threads time to send their `/wait` requests.
    std::thread::sleep(POLL_INTERVAL * 5);
    let old = &mut sidecars[leader];
    let start = Instant::now();
    if options.crash {
        old.child.kill().context("kill the leader")?;
    } else {
        let (code, _) = SidecarConnection::open(old.address)?.request("POST", "/step-down")?;
        anyhow::ensure!(code == 200, "the step-down was answered {code}");
    }
    let led = receiver.recv_timeout(WAIT_TIMEOUT).context("nobody leads")?;
    if options.crash {
        old.kill();
        *old = MeasuredSidecar::start(options, leader)?;
    }
    Ok(led.saturating_duration_since(start))
}
