//! Runs pgbench against a primary, and collects its throughput and latencies.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::names::ports;
use postgres::Binaries;
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use crate::percentiles::percentile;

/// pgbench alternates between two primaries, one with an agent and one without, in turns of this length. The
/// speed of a shared machine varies, and short turns expose both primaries to the same variations.
pub(super) const SLICE: Duration = Duration::from_secs(2);
const THREADS: u32 = 2;

/// Throughput and transaction latencies. Latencies are in milliseconds.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct LoadResult {
    pub(super) clients: u32,
    /// Commits per second.
    pub(super) commits: f64,
    pub(super) p50: f64,
    pub(super) p99: f64,
    pub(super) max: f64,
}

/// The results of all pgbench runs on one primary.
#[derive(Debug, Default)]
pub(super) struct LoadSamples {
    /// Commits per second of each run.
    commits: Vec<f64>,
    /// The latency of every transaction, in milliseconds.
    latencies: Vec<f64>,
}

impl LoadSamples {
    pub(super) fn aggregate(&self, clients: u32) -> LoadResult {
        let commits = self.commits.iter().sum::<f64>() / self.commits.len() as f64;
        let of = |percent| percentile(self.latencies.iter().copied(), percent).unwrap_or_default();
        LoadResult { clients, commits, p50: of(50), p99: of(99), max: of(100) }
    }
}

pub(super) struct Pgbench {
    program: PathBuf,
    scratch: PathBuf,
}

impl Pgbench {
    pub(super) fn new(binaries: &Binaries, scratch: &Path) -> Self {
        Self { program: binaries.program("pgbench"), scratch: scratch.to_owned() }
    }

    pub(super) async fn initialize(&self, at: Ipv4Addr, scale: u32) -> Result<()> {
        self.run(at, &["--initialize", "--quiet", "--scale", &scale.to_string()]).await.map(drop)
    }

    pub(super) async fn drive(&self, at: Ipv4Addr, clients: u32, into: &mut LoadSamples) -> Result<()> {
        let (threads, clients) = (clients.min(THREADS).to_string(), clients.to_string());
        let seconds = SLICE.as_secs().to_string();
        let arguments = ["--builtin", "simple-update", "--protocol", "prepared", "--client", &clients];
        let more = ["--jobs", &threads, "--time", &seconds, "--log", "--log-prefix=transactions"];
        let output = self.run(at, &[&arguments[..], &more[..]].concat()).await?;
        into.commits.push(parse_tps(&output).with_context(|| format!("pgbench printed no tps:\n{output}"))?);
        let latencies = self.latencies()?;
        ensure!(!latencies.is_empty(), "pgbench noted no transaction");
        into.latencies.extend(latencies);
        Ok(())
    }

    async fn run(&self, at: Ipv4Addr, arguments: &[&str]) -> Result<String> {
        let done = Command::new(&self.program)
            .args(["--host", &at.to_string(), "--port", &ports::POSTGRES.to_string(), "--username", "app"])
            .args(arguments)
            .arg("app")
            .current_dir(&self.scratch)
            .env("PGSSLMODE", "disable")
            .env("PGGSSENCMODE", "disable")
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output()
            .await
            .context("start pgbench")?;
        let stderr = String::from_utf8_lossy(&done.stderr);
        ensure!(done.status.success(), "pgbench: {}: {stderr}", done.status);
        Ok(String::from_utf8_lossy(&done.stdout).into_owned())
    }

    /// Reads the latency of each transaction from pgbench's logs, in milliseconds, and removes the logs.
    fn latencies(&self) -> Result<Vec<f64>> {
        let mut latencies = Vec::new();
        for entry in std::fs::read_dir(&self.scratch).context("look for pgbench's logs")? {
            let path = entry.context("look for pgbench's logs")?.path();
            let ours =
                path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("transactions"));
            if !ours {
                continue;
            }
            let text = std::fs::read_to_string(&path).context("read pgbench's log")?;
            latencies.extend(text.lines().filter_map(parse_latency));
            std::fs::remove_file(&path).context("remove pgbench's log")?;
        }
        Ok(latencies)
    }
}

/// Returns the latency in a line of pgbench's log, in milliseconds. The third field has it in microseconds.
fn parse_latency(line: &str) -> Option<f64> {
    Some(line.split(' ').nth(2)?.parse::<f64>().ok()? / 1000.0)
}

/// Parses `tps = 1234.5 (without initial connection time)`.
fn parse_tps(output: &str) -> Option<f64> {
    output.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_of_pgbench_is_parsed() {
        let output = "latency average = 0.5 ms\ntps = 1973.25 (without initial connection time)\n";
        assert_eq!(parse_tps(output), Some(1973.25));
        assert_eq!(parse_latency("0 199 2241 0 1175850568 995598"), Some(2.241));
        assert_eq!((parse_latency("skipped"), parse_latency(""), parse_tps("")), (None, None, None));
    }
}
