//! Runs scenarios one after another, ends any injected faults after each, and prints the results.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};

use crate::scenarios::backup::speed;
use crate::scenarios::{SCENARIOS, Scenario};
use crate::world::E2eWorld;
use crate::{bench, diagnose, faults};

const SCENARIO_TIMEOUT: Duration = Duration::from_secs(1800);

/// End-to-end tests on a real Kubernetes.
#[derive(Parser)]
#[command(name = "matriarch-e2e", args_conflicts_with_subcommands = true)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    task: Option<Benchmark>,
    /// Runs only the scenarios whose name contains one of these words.
    names: Vec<String>,
    /// Lists the scenarios.
    #[arg(long)]
    list: bool,
    /// Also runs the scenarios that take too long for CI.
    #[arg(long)]
    all: bool,
    /// The kubeconfig of the cluster; defaults to the rig's.
    #[arg(long, env = "KUBECONFIG")]
    kubeconfig: Option<PathBuf>,
    /// Image of the test client.
    #[arg(long, env = "MATRIARCH_CLIENT_IMAGE", default_value = "rig.test/matriarch-client:dev")]
    client_image: String,
    /// Leaves the namespaces of failed scenarios as they are, and stops at the first failure.
    #[arg(long)]
    keep: bool,
    /// Runs the chosen scenarios this many times, to find intermittent failures.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    repeat: u32,
}

/// Benchmarks that run instead of the scenarios.
#[derive(clap::Subcommand)]
enum Benchmark {
    /// Measures how long clients cannot write when the primary fails.
    Failover(Box<bench::Arguments>),
    /// Compares backup speed with a manual pgBackRest run, and measures how much archiving slows pgbench.
    BackupSpeed(speed::Arguments),
    /// Part of `backup-speed`: delays what the pod in whose network namespace this runs sends.
    #[command(hide = true)]
    DelayLine { milliseconds: u64 },
}

pub(crate) async fn run(arguments: &Arguments) -> Result<ExitCode> {
    if arguments.list {
        for scenario in SCENARIOS {
            println!("{:<20} {}", scenario.name, scenario.about);
        }
        return Ok(ExitCode::SUCCESS);
    }
    if let Some(task) = &arguments.task {
        return Box::pin(measure(arguments, task)).await.map(|()| ExitCode::SUCCESS);
    }
    let chosen: Vec<&Scenario> = SCENARIOS.iter().filter(|scenario| is_chosen(arguments, scenario)).collect();
    if chosen.is_empty() {
        bail!("no scenario is called {:?}; --list shows them", arguments.names);
    }
    let world = E2eWorld::open(arguments.kubeconfig.as_ref(), arguments.client_image.clone()).await?;
    let rounds = usize::try_from(arguments.repeat)?;
    let scenarios = Box::pin(run_scenarios(&world, chosen.repeat(rounds), arguments.keep));
    let outcome = unless_interrupted(scenarios).await;
    if !(arguments.keep && matches!(outcome, Ok(false))) {
        clean_up(&world).await;
    }
    Ok(if outcome? { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns whether all scenarios passed.
async fn run_scenarios(world: &E2eWorld, scenarios: Vec<&Scenario>, keep: bool) -> Result<bool> {
    let (mut passed, mut failed, mut skipped) = (0, 0, 0);
    for scenario in scenarios {
        if scenario.needs_rig && !world.has_rig() {
            println!("SKIP  {:<20} needs the rig", scenario.name);
            skipped += 1;
            continue;
        }
        println!("RUN   {:<20} {}", scenario.name, scenario.about);
        let start = Instant::now();
        let outcome = match tokio::time::timeout(SCENARIO_TIMEOUT, (scenario.run)(world)).await {
            Ok(outcome) => outcome,
            Err(_) => Err(anyhow::anyhow!("not finished within {SCENARIO_TIMEOUT:?}")),
        };
        let seconds = start.elapsed().as_secs_f64();
        match outcome {
            Ok(()) => {
                println!("OK    {:<20} {seconds:.1} s", scenario.name);
                passed += 1;
                faults::end_all(world).await?;
                for when in world.slow_periods.take() {
                    diagnose::explain(world, &when).await;
                }
            }
            Err(error) => {
                println!("FAIL  {:<20} {seconds:.1} s: {error:#}", scenario.name);
                failed += 1;
                // End the faults first: they may block the API server, which the diagnostics need.
                if let Err(error) = faults::end_all(world).await {
                    println!("      and ending the faults failed: {error:#}");
                }
                diagnose::dump(world).await;
                if keep {
                    break;
                }
                if let Err(error) = world.discard_shared().await {
                    println!("      and removing the shared cluster failed: {error:#}");
                }
            }
        }
    }
    let skipped = if skipped > 0 { format!(", {skipped} skipped") } else { String::new() };
    println!("{passed} passed, {failed} failed{skipped}");
    Ok(failed == 0)
}

async fn measure(arguments: &Arguments, task: &Benchmark) -> Result<()> {
    if let Benchmark::DelayLine { milliseconds } = task {
        return crate::faults::delay_line::run(Duration::from_millis(*milliseconds));
    }
    if let Benchmark::Failover(what) = task
        && what.table
    {
        return bench::print_report(what);
    }
    let world = E2eWorld::open(arguments.kubeconfig.as_ref(), arguments.client_image.clone()).await?;
    let measurement = async {
        match task {
            Benchmark::Failover(what) => bench::run(&world, what).await,
            Benchmark::BackupSpeed(what) => speed::measure(&world, what).await,
            Benchmark::DelayLine { .. } => Ok(()),
        }
    };
    let outcome = unless_interrupted(Box::pin(measurement)).await;
    clean_up(&world).await;
    outcome
}

async fn clean_up(world: &E2eWorld) {
    if let Err(error) = faults::end_all(world).await {
        eprintln!("error: ending the faults: {error:#}");
    }
    for namespace in world.namespaces() {
        if let Err(error) = world.remove_namespace(&namespace).await {
            eprintln!("error: removing {namespace}: {error:#}");
        }
    }
}

/// Fails on SIGINT or SIGTERM instead of exiting, so that the caller can still end all faults.
async fn unless_interrupted<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let wait = async |kind| match signal(kind) {
        Ok(mut signals) => signals.recv().await,
        // The handler could not be installed, so the signal keeps its default action.
        Err(_) => std::future::pending().await,
    };
    tokio::select! {
        outcome = work => outcome,
        _ = wait(SignalKind::interrupt()) => bail!("ended by SIGINT"),
        _ = wait(SignalKind::terminate()) => bail!("ended by SIGTERM"),
    }
}

fn is_chosen(arguments: &Arguments, scenario: &Scenario) -> bool {
    if arguments.names.is_empty() {
        return arguments.all || scenario.in_ci;
    }
    arguments.names.iter().any(|name| scenario.name.contains(name.as_str()))
}
