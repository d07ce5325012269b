//! `cargo xtask test` and `cargo xtask check`: lists the tests of each layer, provides what the chosen ones need,
//! and runs them. The last line says how many passed and failed.

mod background;
mod case;
mod chart;
mod environments;
mod fixtures;
mod layers;
mod listing;
pub(crate) mod packaging;
mod results;
mod runner;
mod selection;
mod simulators;
mod stacks;
mod suites;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Result, ensure};
use clap::ValueEnum as _;

use crate::{checkout, command, machine};
use background::BackgroundBuilds;
pub(crate) use background::build_ahead;
use case::{TestCase, Tier};
use fixtures::Fixtures;
use layers::Layer;
use results::{FailedTests, Results};
use selection::Selection;

/// Runs tests.
#[derive(clap::Args, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are flags")]
pub(crate) struct Arguments {
    /// Only this layer.
    #[arg(value_enum)]
    layer: Option<Layer>,
    /// Only tests whose name contains one of these, also long ones. Their output is shown.
    names: Vec<String>,
    /// The names are whole names.
    #[arg(long, requires = "names")]
    exact: bool,
    /// Add the long tests: all scenarios and environments, every major version, a crash after every step, new seeds.
    #[arg(long)]
    all: bool,
    /// Only tests that failed when they last ran.
    #[arg(long)]
    failed: bool,
    /// Print the layer and name of each chosen test, and run none.
    #[arg(long)]
    list: bool,
    /// Run each test this many times. It must pass every time.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1000))]
    repeat: Option<u16>,
    /// For `postgres` and `agent`: only this major version of PostgreSQL.
    #[arg(long)]
    major: Option<u8>,
    /// For the scenario `upgrade`: the revision to upgrade from.
    #[arg(long, default_value = "9e8ea5b")]
    from: String,
    /// For `e2e`: enforce NetworkPolicies, and do this to the connections that they deny.
    #[arg(long, value_parser = ["drop", "reject"])]
    network_policies: Option<String>,
    /// Stop at the first failure, and keep the rig and its clusters for inspection.
    #[arg(long)]
    keep: bool,
}

pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode> {
    run_tier(arguments, if arguments.all { Tier::Long } else { Tier::Ci })
}

pub(crate) fn check() -> Result<ExitCode> {
    let outcome = run_tier(&Arguments::default(), Tier::Check);
    let changes =
        command::output(command::command("git", ["status", "--short"]).current_dir(checkout::root()))?;
    if !changes.is_empty() {
        print!("\nThese files are not committed, so CI would test something else:\n{changes}");
    }
    outcome
}

fn run_tier(arguments: &Arguments, tier: Tier) -> Result<ExitCode> {
    let home = checkout::target_directory()?.join("test-runs");
    let failed = arguments.failed.then(|| FailedTests::read(&home)).transpose()?;
    if failed.as_ref().is_some_and(FailedTests::is_empty) {
        println!("No test failed when it last ran.");
        return Ok(ExitCode::SUCCESS);
    }
    let Arguments { layer, exact, major, .. } = *arguments;
    let selection = Selection { layer, names: arguments.names.clone(), is_exact: exact, tier, major, failed };
    let layers = Layer::value_variants().iter().copied().filter(|layer| selection.has_layer(*layer));
    if arguments.list {
        for layer in layers {
            for case in selection.choose(layer, layer.tests()?) {
                println!("{layer} {}", case.name);
            }
        }
        return Ok(ExitCode::SUCCESS);
    }
    let is_whole = layer.is_none() && !arguments.failed && tier > Tier::Check;
    let mut builds = is_whole
        .then(|| machine::prepare_for_nodes().and_then(|()| BackgroundBuilds::start()))
        .transpose()?;
    let results = Arc::new(Results::create(&home)?);
    for layer in layers {
        println!("==== {layer}");
        let started = Instant::now();
        if let Some(builds) = builds.take_if(|_| layer == Layer::E2e) {
            builds.wait()?;
        }
        let chosen = layer.tests().and_then(|tests| {
            results.forget_others(layer, &tests)?;
            Ok(selection.choose(layer, tests))
        });
        if let Some(chosen) = chosen.as_ref().ok().filter(|_| !arguments.failed) {
            let unknown = selection.unmatched_names(chosen);
            ensure!(
                !chosen.is_empty() && unknown.is_empty(),
                "no test matches {unknown:?}; `cargo xtask test {layer} --list --all` shows them"
            );
        }
        let outcome = chosen.and_then(|chosen| run_layer(arguments, layer, &chosen, &results));
        results.end_layer(layer, started.elapsed(), outcome)?;
        if results.has_failures() && (arguments.keep || is_whole && layer == Layer::Unit) {
            println!("The other layers are left out after this failure.");
            break;
        }
    }
    drop(builds);
    Ok(if results.print_summary() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn run_layer(arguments: &Arguments, layer: Layer, tests: &[TestCase], results: &Arc<Results>) -> Result<()> {
    let is_named = !arguments.names.is_empty();
    let needs = tests.iter().flat_map(|case| case.needs.iter().cloned()).collect();
    let options = fixtures::Options {
        earlier: &arguments.from,
        every_step: arguments.all,
        keep: arguments.keep,
        network_policies: arguments.network_policies.as_deref(),
        only_pinned_servers: !(arguments.all || arguments.failed || is_named || arguments.major.is_some()),
    };
    let (fixtures, rig) = Fixtures::provide(&needs, &options)?;
    let options = runner::Options {
        repeat: arguments.repeat.unwrap_or(1),
        shows_output: is_named,
        stops_at_failure: arguments.keep,
    };
    runner::run(layer, tests, &Arc::new(fixtures), results, options)?;
    if let Some(rig) = rig.filter(|_| arguments.keep && results.has_failures()) {
        rig.keep();
    }
    Ok(())
}
