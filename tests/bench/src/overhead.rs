//! Measures an agent's overhead: compares the commit rate of two members with that of the same servers
//! without agents.
//!
//! The two members start as they do in pods, with supervisors and agents, and a commit needs one standby. The
//! servers without agents are called the *bare pair*. They run on copies of the members' directories, with
//! the same start command, configuration files, certificates and `synchronous_standby_names`. The benchmark
//! checks that both primaries have the same effective settings.
//!
//! The speed of a shared machine varies by more than an agent's overhead. So pgbench (`simple-update`,
//! prepared statements) alternates between the two primaries every two seconds. The agents keep running while
//! pgbench is on the bare pair, so the comparison does not show what an idle agent costs. Each repetition
//! therefore ends by measuring the memory and CPU time of every idle agent and supervisor.
//!
//! Targets: the members reach at least 97 % of the bare pair's commit rate. Each agent uses at most 20 MiB
//! and less than 1 % of a core.

mod bare;
mod idle;
mod load;
mod pair;
mod repetition;
mod settings;
mod table;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Parser, ValueEnum};
use postgres::Binaries;
use serde::{Deserialize, Serialize};

use crate::lines::ResultsFile;
use repetition::{OverheadBench, OverheadResult};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum StorageKind {
    /// On the host's disk. Each commit waits for the disk.
    Disk,
    /// In memory. Commits do not wait for a disk, so the agent's CPU use shows fully in the commit rate.
    Memory,
}

impl StorageKind {
    fn directory(self) -> PathBuf {
        PathBuf::from(match self {
            Self::Disk => "/var/lib/postgresql",
            Self::Memory => "/tmp",
        })
    }
}

/// Options of the overhead benchmark.
#[derive(Debug, Clone, Parser)]
pub(crate) struct Arguments {
    /// The numbers of concurrent clients to measure.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 8, 32], value_parser = clap::value_parser!(u32).range(1..=64))]
    clients: Vec<u32>,
    /// Seconds of load on each primary, for each value of `--clients`. The primaries alternate every 2 s.
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u64).range(2..=3600))]
    seconds: u64,
    /// How long the idle agents are measured, in seconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(5..=3600))]
    idle: u64,
    /// The number of repetitions.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    reps: u32,
    /// pgbench's scale factor, in units of 100,000 rows.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1000))]
    scale: u32,
    /// Where the servers keep their data.
    #[arg(long, value_enum, default_value_t = StorageKind::Disk)]
    storage: StorageKind,
    /// Measure nothing, and only print the table of the results that were saved earlier.
    #[arg(long)]
    table: bool,
}

/// Measures, then prints a table of everything in the results file, which is passed as standard input.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let mut lines = ResultsFile::from_stdin()?;
    if !arguments.table {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        runtime.context("start the runtime")?.block_on(measure(arguments, &mut lines))?;
    }
    println!("{}", table::table(&lines.read()?));
    Ok(())
}

async fn measure(arguments: &Arguments, lines: &mut ResultsFile) -> Result<()> {
    let directory = std::env::var_os("MATRIARCH_POSTGRES")
        .context("MATRIARCH_POSTGRES is not set; run `cargo xtask bench overhead`")?;
    let binaries = Binaries::at(&PathBuf::from(directory)).context("there are no programs of a server")?;
    let known: Vec<OverheadResult> = lines.read()?;
    let mut clients = arguments.clients.clone();
    clients.sort_unstable();
    clients.dedup();
    let wanted = repetition::OverheadSettings {
        major: binaries.major().0,
        storage: arguments.storage,
        scale: arguments.scale,
        seconds: arguments.seconds,
        idle_seconds: arguments.idle,
    };
    let alike = |line: &&OverheadResult| line.settings == wanted && line.clients() == clients;
    let done = u32::try_from(known.iter().filter(alike).count()).unwrap_or(u32::MAX);
    if done >= arguments.reps {
        return Ok(());
    }
    let bench = OverheadBench::prepare(&binaries, wanted, clients).await?;
    for rep in done..arguments.reps {
        let line = bench.measure_once(rep % 2 == 0).await?;
        println!("{:>3}: {}", rep + 1, line.summary());
        lines.append(&line)?;
    }
    Ok(())
}

const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for starting two servers and for slow statements. It is long, since it only detects hangs.
const HANG_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
