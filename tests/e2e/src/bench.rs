//! Injects faults into the primary, measures how long clients cannot write, and reports percentiles.
//!
//! Each fault is injected several times, and each injection is a *repetition*. A repetition fails if the
//! epoch did not change as expected, the cluster did not recover fully by itself, or acknowledged rows were
//! lost. A failure is recorded, and the benchmark continues.
//!
//! Each repetition's result is appended to a file as one line of JSON. Repetitions that are already in the
//! file are not measured again, so a long benchmark can be run in parts. The report and its charts are made
//! from that file alone.

mod busy;
mod foreign_objects;
mod isolated;
mod line;
mod load;
mod machine;
mod objects;
pub(crate) mod operations;
mod page;
mod patroni;
mod peer;
mod picture;
mod plain;
mod rejoin;
mod repetition;
mod series;
mod slices;
mod speed;
mod steps;
mod system;
mod table;
mod targets;
mod timeline;
mod unknown;

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::PostgresCluster;
use clap::Parser;
use kube::ResourceExt as _;
use kube::api::{Api, ListParams};
use serde_json::Value;

use crate::faults::Fault;
use crate::wait;
use crate::world::E2eWorld;
use line::ResultLine;
use load::BackgroundLoad;
use peer::Peer;

const DELETION_TIMEOUT: Duration = Duration::from_secs(120);

/// Options of the failover benchmark.
#[derive(Debug, Parser)]
pub(crate) struct Arguments {
    /// The faults to inject. Defaults to all except the clock faults, which need
    /// `--settings '{"spec":{"image":"rig.test/pg-clock:17"}}'`.
    #[arg(long, value_delimiter = ',', value_enum)]
    faults: Vec<Fault>,
    /// A second fault. It is injected once the first fault has caused a new epoch, or after one second if no
    /// new epoch is expected. It hits the member that leads at that time.
    #[arg(long, value_enum)]
    then: Option<Fault>,
    /// The number of repetitions of each fault, including those of this commit and profile in the file.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    reps: u32,
    /// What alternates with this checkout, in blocks of five rounds: `plain` (servers without an election), `patroni`
    /// (both `patroni-recommended` and `patroni-fastest`), or a commit from ac912a30 on.
    #[arg(long, value_delimiter = ',')]
    peer: Vec<String>,
    /// The Cargo profile of this checkout's programs and of a peer's. `rig` builds much faster, and runs slower.
    #[arg(long, default_value = "release", value_parser = ["release", "rig"])]
    profile: String,
    /// A JSON merge patch for `examples/minimal.yaml`, such as `{"spec":{"failover":{"detection":"1s"}}}`. With
    /// `{"spec":{"proxy":{"default":true}}}`, the clients connect through the session proxy.
    #[arg(long, default_value = "{}")]
    settings: String,
    /// Changes an unrelated EndpointSlice every 500 ms, to make kube-proxy's rate limit delay route updates.
    #[arg(long)]
    slice_changes: bool,
    /// Adds workloads, such as transfers and list appends, that detect more anomalies than single-row writes.
    /// Also polls every member for whether it is a primary.
    #[arg(long)]
    more_clients: bool,
    /// Background load on the system.
    #[arg(long, value_enum)]
    under: Option<BackgroundLoad>,
    /// The duration in seconds of faults that should cause no failover, such as an outage of the API server.
    #[arg(long, default_value = "60", value_parser = seconds)]
    away: Duration,
    /// Ends every fault after this many seconds, even if it has had no effect yet.
    #[arg(long, value_parser = seconds, conflicts_with = "then")]
    lasts: Option<Duration>,
    /// The result file, to which JSON lines are appended. The report, its charts and the members' logs are written beside it.
    #[arg(long, default_value = "target/bench/failover.jsonl")]
    out: PathBuf,
    /// Only writes and prints the report for the last build in the file, without measuring.
    #[arg(long)]
    pub(crate) table: bool,
}

pub(crate) async fn run(world: &E2eWorld, arguments: &Arguments) -> Result<()> {
    let settings: Value = serde_json::from_str(&arguments.settings).context("--settings is no JSON")?;
    ensure!(settings.is_object(), "--settings must be a JSON object");
    let faults = if arguments.faults.is_empty() {
        Fault::all().filter(|fault| !fault.steps_a_clock()).collect()
    } else {
        arguments.faults.clone()
    };
    if let Some(then) = arguments.then {
        ensure!(!then.affects_whole_node(), "--then {} may take the clients' node along", then.name());
        ensure!(then != Fault::Switchover, "a planned switchover is no second fault");
        ensure!(!then.without_operator(), "--then {} is made while the operator is down", then.name());
        let cuts_from_peers = then == Fault::CutFromPeers || faults.contains(&Fault::CutFromPeers);
        ensure!(
            !(cuts_from_peers && repetition::is_asynchronous(&settings)),
            "in asynchronous mode, cut-from-peers causes no failover and cannot be combined with a second fault; \
             choose other faults with --faults and --then"
        );
    }
    ensure!(
        !Peer::list(&arguments.peer).contains(&Peer::Plain)
            || (arguments.then.is_none() && !arguments.more_clients),
        "the peer plain fails over once, for one client; leave out --then and --more-clients"
    );
    let build = Box::pin(series::alternate(world, &faults, &settings, arguments)).await?;
    print_report(arguments, Some(build))
}

/// Fails if another PostgresCluster exists. That cluster would be hit by the same faults, and compete for the
/// CPU during the failover. It would also delay kube-proxy's update of the route to the new primary (K4).
/// Waits for clusters that are being deleted.
async fn ensure_no_other_cluster(world: &E2eWorld) -> Result<()> {
    let clusters = Api::<PostgresCluster>::all(world.client.clone());
    let others = wait::until("clusters that are being deleted are gone", DELETION_TIMEOUT, async || {
        let clusters = clusters.list(&ListParams::default()).await.context("list the clusters")?;
        let named =
            |it: &PostgresCluster| format!("{}/{}", it.namespace().unwrap_or_default(), it.name_any());
        let leaving = clusters.iter().find(|it| it.metadata.deletion_timestamp.is_some());
        let others: Vec<String> = clusters.iter().map(named).collect();
        Ok(leaving.map_or(Ok(others), |leaving| Err(named(leaving))))
    })
    .await?;
    ensure!(others.is_empty(), "delete {} first, or they are measured as well", others.join(", "));
    Ok(())
}

/// Reports the results of one build, by default of the last one in the file.
pub(crate) fn print_report(arguments: &Arguments, build: Option<String>) -> Result<()> {
    let mut lines: Vec<ResultLine> = line::read_and_warn(&arguments.out)?;
    let build = build.or_else(|| Some(lines.last()?.build.clone())).unwrap_or_default();
    lines.retain(|line| line.build == build);
    let mut report = format!("# Failover: {build}\n\n{}", page::page(&lines));
    match writeln!(std::io::stdout(), "{report}") {
        // The reader, such as `head`, closed the pipe.
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => {}
        other => other.context("print the report")?,
    }
    let pictures = arguments.out.with_extension("pictures");
    for name in picture::write(&lines, &pictures)? {
        let directory = pictures.file_name().unwrap_or_default().display();
        let _ = write!(report, "\n![]({directory}/{name})\n");
    }
    let file = arguments.out.with_extension("md");
    std::fs::write(&file, report).with_context(|| format!("write {}", file.display()))
}

fn seconds(text: &str) -> Result<Duration, String> {
    match text.parse() {
        Ok(seconds @ 1..=3600) => Ok(Duration::from_secs(seconds)),
        _ => Err("a number of seconds from 1 to 3600".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_of_away_is_the_one_that_result_lines_assume() {
        let arguments = Arguments::parse_from(["failover"]);
        assert_eq!(arguments.away, Duration::from_secs(line::DEFAULT_AWAY_S));
    }
}
