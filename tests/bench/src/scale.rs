//! Measures the operator's resource usage with 1, 20 and 200 clusters, and how soon an edit takes effect.
//!
//! Runs a real etcd, API server and controller manager without nodes, and the static program of the operator with the
//! arguments and rights of the chart. [`stand_ins`] write what agents would write. Each repetition starts the operator
//! again and measures: the time until it leads and until the last object of the last cluster is applied; memory,
//! processor time and requests while nothing changes (each Lease is still renewed every ten seconds); and the time from
//! an edit of a parameter until the ConfigMap for the agents has it, for one edit after another.
//!
//! Targets with 200 clusters: less than 60 MiB of resident memory, and an edit in the ConfigMap within one second.

mod edits;
mod operator;
mod repetition;
mod stand_ins;
mod table;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use kube::Api;
use kube::api::ListParams;
use operator_tests::world::World;

use crate::lines::Lines;
use operator::Installation;
use repetition::Line;
use stand_ins::StandIns;

/// What is to be measured.
#[derive(Debug, Parser)]
pub(crate) struct Arguments {
    /// How many clusters, in growing numbers.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 20, 200], value_parser = clap::value_parser!(u32).range(1..=2000))]
    clusters: Vec<u32>,
    /// How many repetitions of each, every one with an operator that was started anew.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    reps: u32,
    /// How many edits each repetition makes.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=1000))]
    edits: u32,
    /// How many seconds nothing changes. The operator checks each cluster every ten minutes; 660 seconds include that.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=7200))]
    rest: u64,
    /// Members of each cluster.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=9))]
    instances: u32,
    /// Where the JSON lines are appended.
    #[arg(long, default_value = "target/bench/scale.jsonl")]
    out: PathBuf,
    /// Prints the table of what is in the file, and measures nothing.
    #[arg(long)]
    table: bool,
    /// The operator's program.
    #[arg(long, env = "MATRIARCH_OPERATOR", hide = true)]
    operator: Option<PathBuf>,
}

/// Measures, then prints the table of the whole file.
///
/// # Errors
/// When something cannot be measured.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    // Open the file first: its path may be relative, and `measure` changes the working directory.
    let mut lines = Lines::open(&arguments.out)?;
    if !arguments.table {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        runtime.context("start the runtime")?.block_on(measure(arguments, &mut lines))?;
    }
    println!("{}", table::table(&lines.read()?));
    Ok(())
}

async fn measure(arguments: &Arguments, lines: &mut Lines) -> Result<()> {
    let known: Vec<Line> = lines.read()?;
    let missing = |clusters: u32| {
        let alike = |line: &&Line| {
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
    let program =
        arguments.operator.as_deref().context("which operator? `cargo xtask bench scale` says it")?;
    let program = std::path::absolute(program).context("where this is")?;
    // The paths of CRDs and charts are relative to a package's directory.
    std::env::set_current_dir("tests/bench").context("this is not the root of the tree")?;
    let world = World::new("scale").await;
    ensure_no_clusters(&world).await?;
    let installation = Installation::new(&world, &program).await?;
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
async fn grow(installation: &Installation, stand_ins: &mut StandIns, size: u32) -> Result<()> {
    let operator = installation.start()?;
    operator.wait_until_leading().await?;
    let outcome = stand_ins.grow_to(size).await;
    outcome.with_context(|| format!("the operator said last:\n{}", operator.last_log_lines()))?;
    operator.end().await
}

/// The operator watches all namespaces, so any other cluster would distort the result.
async fn ensure_no_clusters(world: &World) -> Result<()> {
    let all = Api::<api::PostgresCluster>::all(world.calls.client().clone());
    let there = all.list(&ListParams::default()).await.context("list clusters")?;
    ensure!(there.items.is_empty(), "there are clusters already; take the rig down first");
    Ok(())
}

/// The size of the binary identifies the build that was measured.
fn size_of(program: &Path) -> u64 {
    std::fs::metadata(program).map(|it| it.len()).unwrap_or_default()
}
