//! Runs a scenario or a benchmark, and afterwards ends its faults and removes its namespaces.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Parser;
use libtest_mimic::Trial;
use tokio::signal::unix::{SignalKind, signal};

use crate::bench::operations;
use crate::scenarios::backup::speed;
use crate::scenarios::parameters::tuning_speed;
use crate::scenarios::{SCENARIOS, Scenario};
use crate::world::{self, E2eWorld};
use crate::{bench, diagnose, faults, judge, life, policies};

const SCENARIO_TIMEOUT: Duration = Duration::from_mins(30);

/// End-to-end tests on a real Kubernetes.
#[derive(Parser)]
#[command(name = "matriarch-e2e", args_conflicts_with_subcommands = true)]
pub(crate) struct Options {
    #[command(subcommand)]
    task: Option<Task>,
    #[command(flatten)]
    runner: libtest_mimic::Arguments,
    #[command(flatten)]
    target: Target,
}

#[derive(clap::Args, Clone)]
struct Target {
    /// The kubeconfig of the cluster; defaults to the rig's.
    #[arg(long, env = "KUBECONFIG")]
    kubeconfig: Option<PathBuf>,
    /// Image of the test client.
    #[arg(long, env = "MATRIARCH_CLIENT_IMAGE", default_value = "rig.test/matriarch-client:dev")]
    client_image: String,
    /// Leaves the namespaces of failed scenarios as they are.
    #[arg(long, env = "MATRIARCH_KEEP")]
    keep: bool,
    /// Enforces NetworkPolicies on the rig's nodes during scenarios.
    #[arg(long, value_enum, env = "MATRIARCH_NETWORK_POLICIES")]
    network_policies: Option<policies::Denial>,
}

/// What runs instead of the scenarios.
#[derive(clap::Subcommand)]
enum Task {
    /// Keeps one cluster through rounds of drawn operations and faults.
    Life(life::Arguments),
    #[command(flatten)]
    Benchmark(Benchmark),
}

#[derive(clap::Subcommand)]
enum Benchmark {
    /// Measures how long clients cannot write when the primary fails.
    Failover(Box<bench::Arguments>),
    /// Compares the transfer of WAL with plain pgBackRest, and measures how much archiving slows pgbench.
    BackupSpeed(speed::Arguments),
    /// Times the operations that users wait for, and prints their steps.
    Operations(Box<operations::Arguments>),
    /// Compares pgbench with and without `postgres.tuning: auto`.
    TuningSpeed(tuning_speed::Arguments),
    /// Part of `backup-speed`: delays what the pod in whose network namespace this runs sends.
    #[command(hide = true)]
    DelayLine { milliseconds: u64 },
}

pub(crate) fn run(options: Options) -> Result<ExitCode> {
    if let Some(task) = &options.task {
        let outcome = match task {
            Task::Life(arguments) => block_on(run_life(&options.target, arguments)),
            Task::Benchmark(benchmark) => block_on(measure(&options.target, benchmark)),
        };
        return outcome.map(|()| ExitCode::SUCCESS);
    }
    let trials = SCENARIOS.iter().map(|scenario| {
        let target = options.target.clone();
        let run =
            move || block_on(run_scenario(&target, scenario)).map_err(|error| format!("{error:#}").into());
        let is_left_out = !scenario.in_ci || scenario.needs_rig && world::xtask_program().is_none();
        Trial::test(scenario.name, run).with_kind(scenario.tags()).with_ignored_flag(is_left_out)
    });
    // `cargo xtask test` starts a process for each scenario, and decides which of them overlap.
    let arguments = libtest_mimic::Arguments { test_threads: Some(1), ..options.runner };
    Ok(libtest_mimic::run(&arguments, trials.collect()).exit_code())
}

fn block_on(work: impl Future<Output = Result<()>>) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.context("start the runtime")?.block_on(work)
}

async fn run_scenario(target: &Target, scenario: &Scenario) -> Result<()> {
    println!("{}", scenario.about);
    let mut world = E2eWorld::open(target.kubeconfig.as_ref(), target.client_image.clone()).await?;
    world.shares_machine = !scenario.is_alone;
    let bounded = tokio::time::timeout(SCENARIO_TIMEOUT, (scenario.run)(&world));
    let bounded =
        async { bounded.await.with_context(|| format!("not finished within {SCENARIO_TIMEOUT:?}")) };
    world.policy_denial.set(target.network_policies);
    let with_policies = async {
        tokio::select! {
            outcome = bounded => outcome?.and(world.status_judge.take_verdict()),
            never = Box::pin(judge::status::keep_comparing(&world)) => match never {},
            Err(error) = Box::pin(policies::enforce(&world)) => Err(error),
        }
    };
    let outcome = unless_interrupted(&world, with_policies).await;
    // End the faults first: they may block the API server, which the diagnostics need.
    let outcome = outcome.and(faults::end_all(&world).await.context("end the faults"));
    // Rules that nobody updates would hit later pods with the same addresses, so `--keep` does not keep them.
    let outcome = outcome.and(policies::remove_rules(&world).await);
    if outcome.is_err() {
        Box::pin(diagnose::dump(&world)).await;
    } else {
        for when in world.slow_periods.take() {
            diagnose::explain(&world, &when).await;
        }
    }
    if outcome.is_ok() || !target.keep {
        clean_up(&world).await;
    }
    outcome
}

async fn run_life(target: &Target, arguments: &life::Arguments) -> Result<()> {
    let world = E2eWorld::open(target.kubeconfig.as_ref(), target.client_image.clone()).await?;
    let outcome = Box::pin(life::run(&world, arguments, interruption())).await;
    if outcome.is_ok() || !target.keep {
        clean_up(&world).await;
    } else if !world.namespaces().is_empty() {
        println!("These namespaces stay as long as the rig runs: {}", world.namespaces().join(" "));
    }
    outcome
}

async fn measure(target: &Target, task: &Benchmark) -> Result<()> {
    if let Benchmark::DelayLine { milliseconds } = task {
        return crate::faults::delay_line::run(Duration::from_millis(*milliseconds));
    }
    if let Benchmark::Failover(what) = task
        && what.table
    {
        return bench::print_report(what, None);
    }
    if let Benchmark::Operations(what) = task
        && what.table
    {
        return operations::print_report(what);
    }
    let world = E2eWorld::open(target.kubeconfig.as_ref(), target.client_image.clone()).await?;
    let measurement = async {
        match task {
            Benchmark::Failover(what) => bench::run(&world, what).await,
            Benchmark::BackupSpeed(what) => speed::measure(&world, what).await,
            Benchmark::Operations(what) => operations::run(&world, what).await,
            Benchmark::TuningSpeed(what) => tuning_speed::measure(&world, what).await,
            Benchmark::DelayLine { .. } => Ok(()),
        }
    };
    let outcome = unless_interrupted(&world, Box::pin(measurement)).await;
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

/// Waits for SIGINT or SIGTERM.
async fn interruption() {
    let wait = async |kind| match signal(kind) {
        Ok(mut signals) => signals.recv().await,
        // The handler could not be installed, so the signal keeps its default action.
        Err(_) => std::future::pending().await,
    };
    tokio::select! {
        _ = wait(SignalKind::interrupt()) => {}
        _ = wait(SignalKind::terminate()) => {}
    }
}

/// On SIGINT or SIGTERM, ends all faults and removes the namespaces before the process exits.
async fn unless_interrupted<T>(world: &E2eWorld, work: impl Future<Output = T>) -> T {
    tokio::select! {
        outcome = work => return outcome,
        () = interruption() => {}
    }
    clean_up(world).await;
    if let Err(error) = policies::remove_rules(world).await {
        eprintln!("error: removing the rules of NetworkPolicies: {error:#}");
    }
    std::process::exit(130)
}
