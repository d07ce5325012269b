//! Measures the operator's resource usage with 1, 20 and 200 clusters, and how soon an edit takes effect.
//!
//! The operator's release build runs with the arguments and permissions from the Helm chart. It uses a real
//! etcd, API server and controller manager. There are no nodes, so [`stand_ins`] simulates the agents. Each
//! repetition starts a new operator process and measures:
//!
//! - the time until the operator wins its own leader election, and until it has applied all objects;
//! - memory, CPU time and API requests in an *idle period*, in which Lease renewals are the only changes;
//! - the time until an edited PostgreSQL parameter reaches the agents' ConfigMap, for one edit at a time.
//!
//! The goals with 200 clusters are under 60 MiB of resident memory, and at most one second per edit.

mod edits;
mod operator;
mod repetition;
mod stand_ins;
mod table;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use kube::Api;
use kube::api::ListParams;
use operator_tests::world::OperatorWorld;

use crate::lines::ResultsFile;
use operator::OperatorLauncher;
use repetition::ScaleResult;
use stand_ins::StandIns;

/// Options of the scale benchmark.
#[derive(Debug, Parser)]
pub(crate) struct Arguments {
    /// The numbers of clusters to measure.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 20, 200], value_parser = clap::value_parser!(u32).range(1..=2000))]
    clusters: Vec<u32>,
    /// The number of repetitions for each number of clusters. Each repetition starts a new operator process.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    reps: u32,
    /// How many edits each repetition makes.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=1000))]
    edits: u32,
    /// The length of the idle period in seconds. Use 660 to include the operator's resync, which runs every
    /// ten minutes.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=7200))]
    rest: u64,
    /// The number of members in each cluster.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=9))]
    instances: u32,
    /// The file to which the results are appended as JSON lines.
    #[arg(long, default_value = "target/bench/scale.jsonl")]
    out: PathBuf,
    /// Do not measure. Print a table of the results that are already in the --out file.
    #[arg(long)]
    table: bool,
    /// The path of the operator's binary.
    #[arg(long, env = "MATRIARCH_OPERATOR", hide = true)]
    operator: Option<PathBuf>,
}

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    // Open the file first: its path may be relative, and `measure` changes the working directory.
    let mut lines = ResultsFile::open(&arguments.out)?;
    if !arguments.table {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        runtime.context("start the runtime")?.block_on(measure(arguments, &mut lines))?;
    }
    println!("{}", table::table(&lines.read()?));
    Ok(())
}

async fn measure(arguments: &Arguments, lines: &mut ResultsFile) -> Result<()> {
    let known: Vec<ScaleResult> = lines.read()?;
    let missing = |clusters: u32| {
        let alike = |line: &&ScaleResult| {
            (line.clusters, line.instances, line.rest_seconds)
                == (clusters, arguments.instances, arguments.rest)
        };
        arguments.reps.saturating_sub(u32::try_from(known.iter().filter(alike).count()).unwrap_or(u32::MAX))
    };
    let mut sizes = arguments.clusters.clone();
    sizes.sort_unstable();
    sizes.dedup();
    sizes.retain(|size| missing(*size) > 0);
    if sizes.is_empty() {
        return Ok(());
    }
    let program = arguments.operator.as_deref().context("no operator; run `cargo xtask bench scale`")?;
    let program = std::path::absolute(program).context("make the operator's path absolute")?;
    // `OperatorWorld` finds the CRDs and charts under `../..`, so it must run in a crate's directory.
    std::env::set_current_dir("tests/bench").context("this is not the root of the tree")?;
    let world = OperatorWorld::new("scale").await;
    ensure_no_clusters(&world).await?;
    let installation = OperatorLauncher::new(&world, &program).await?;
    let mut stand_ins = StandIns::new(&world, arguments.instances);
    for size in sizes {
        grow(&installation, &mut stand_ins, size).await?;
        for rep in 0..missing(size) {
            let rest = Duration::from_secs(arguments.rest);
            let line =
                repetition::measure_once(&installation, &world, &stand_ins, rest, arguments.edits).await?;
            println!("{:>5} clusters, {:>2}: {}", size, rep + 1, line.summary());
            lines.append(&line)?;
        }
    }
    Ok(())
}

/// Creates clusters until there are `size`, using a separate operator process that is not measured.
async fn grow(installation: &OperatorLauncher, stand_ins: &mut StandIns, size: u32) -> Result<()> {
    let operator = installation.start()?;
    operator.wait_until_leading().await?;
    let outcome = stand_ins.grow_to(size).await;
    outcome.with_context(|| format!("the operator said last:\n{}", operator.last_log_lines()))?;
    operator.end().await
}

/// The operator watches all namespaces, so a cluster that already exists would distort the results.
async fn ensure_no_clusters(world: &OperatorWorld) -> Result<()> {
    let all = Api::<api::PostgresCluster>::all(world.calls.client().clone());
    let existing = all.list(&ListParams::default()).await.context("list clusters")?;
    ensure!(existing.items.is_empty(), "there are clusters already; take the rig down first");
    Ok(())
}
