//! `cargo xtask bench`: prepares the rig (a local Kubernetes cluster) and runs the benchmarks.

mod dirty_pages;
mod import;
mod overhead;
mod proxy;
mod scale;
mod sites;

use std::process::{Command, ExitCode};

use anyhow::{Context, Result};
use clap::{Args, Subcommand};

use crate::cache::Cache;
use crate::images::{self, Architecture, clock, earlier};
use crate::release::PLUGIN;
use crate::rig::StartedRig;
use crate::workspace::{self, ForwardedArguments};
use crate::{checkout, end_to_end};

const FAILOVER: &str = "failover";
const PATRONI: [&str; 3] = ["patroni", "patroni-recommended", "patroni-fastest"];
const OLDEST_PEER: &str = "ac912a30";
const OPERATIONS: &str = "operations";

/// Selects the benchmark to run.
#[derive(Args)]
pub(crate) struct Arguments {
    /// The Cargo profile of the programs on the rig and in `overhead`. `rig` builds much faster, and runs slower.
    #[arg(long, default_value = "release", value_parser = ["release", "rig"])]
    profile: String,
    #[command(subcommand)]
    benchmark: Benchmark,
}

#[derive(Subcommand)]
enum Benchmark {
    /// Measures how long clients cannot write after each kind of fault. Writes JSON lines and prints a table
    /// of percentiles.
    Failover(ForwardedArguments),
    /// Compares the transfer of WAL with plain pgBackRest, and measures how much archiving slows pgbench down.
    Backup(ForwardedArguments),
    /// Times what users wait for, from a creation to a major upgrade, beside an earlier commit and the work by hand.
    Operations(ForwardedArguments),
    /// Compares pgbench with and without `postgres.tuning: auto`.
    Tuning(ForwardedArguments),
    /// Measures how long a switchover with many dirty pages stops writes on a disk of limited speed.
    DirtyPages(dirty_pages::Arguments),
    /// Compares an import with pgcopydb: time, memory and disk.
    Import(import::Arguments),
    /// Times switchovers and promotions of standby sites, and what a promotion loses.
    Sites,
    /// Compares the commit rate of members and of plain servers, and measures the resources of an idle agent.
    Overhead(overhead::Arguments),
    /// Compares the session proxy's CPU time per transaction with PgBouncer's.
    Proxy(ForwardedArguments),
    /// Measures the operator's resources with 1, 20 and 200 clusters, and how soon an edit takes effect.
    Scale(ForwardedArguments),
}

/// With `--table`, a benchmark only prints text, so it needs neither a rig nor images.
fn is_offline(arguments: &[String]) -> bool {
    arguments.iter().any(|argument| argument == "--table")
}

/// Starts the rig if necessary, deploys this checkout, and runs the benchmark. An interrupted run is resumed.
pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let profile = &arguments.profile;
    let (task, arguments) = match &arguments.benchmark {
        Benchmark::Failover(forwarded) => (FAILOVER, &forwarded.arguments),
        Benchmark::Backup(forwarded) => ("backup-speed", &forwarded.arguments),
        Benchmark::Operations(forwarded) => (OPERATIONS, &forwarded.arguments),
        Benchmark::Tuning(forwarded) => ("tuning-speed", &forwarded.arguments),
        Benchmark::DirtyPages(arguments) => return dirty_pages::run(arguments),
        Benchmark::Import(arguments) => return import::run(arguments),
        Benchmark::Sites => return sites::run(),
        Benchmark::Overhead(arguments) => return overhead::run(arguments, profile),
        Benchmark::Proxy(forwarded) => return proxy::run(&forwarded.arguments),
        Benchmark::Scale(forwarded) => return scale::run(&forwarded.arguments),
    };
    workspace::forward_help("matriarch-e2e", task, arguments)?;
    let mut program = workspace::program("matriarch-e2e", "dev")?;
    program.arg(task).args(arguments);
    if is_offline(arguments) {
        return run_program(&mut program);
    }
    let own_profile = values_of(arguments, "--profile").pop();
    if [FAILOVER, OPERATIONS].contains(&task) && own_profile.is_none() {
        program.args(["--profile", profile]);
    }
    let profile = own_profile.unwrap_or(profile);
    let peers = values_of(arguments, "--peer");
    let patroni = peers.iter().any(|peer| PATRONI.contains(peer)).then_some("patroni");
    let revisions: Vec<_> = peers
        .into_iter()
        .filter(|it| !PATRONI.contains(it) && !["matriarch", "plain"].contains(it))
        .collect();
    for revision in &revisions {
        let question = ["merge-base", "--is-ancestor", "--end-of-options", OLDEST_PEER, *revision];
        checkout::git(&checkout::root(), &question).with_context(|| {
            format!("--peer {revision} is not plain, patroni, or a commit from {OLDEST_PEER} on")
        })?;
    }
    let _rig = StartedRig::unless_running(None, &["--fsync"])?;
    program.envs(end_to_end::prepare(profile)?);
    for revision in &revisions {
        earlier::ensure(&Cache::open()?, revision, profile)?;
    }
    if task == OPERATIONS && selects(arguments, &["plugin", "in-place"]) {
        provide_plugins(&mut program, &revisions, profile)?;
    }
    let names_major =
        |argument: &String| argument.contains("\"version\"") || argument.contains("rig.test/pg:");
    let majors = arguments.iter().any(names_major).then_some("majors");
    let oldest = (task == OPERATIONS && selects(arguments, &["upgrade"])).then_some("oldest");
    for image in [patroni, clock_image(arguments), majors, oldest].into_iter().flatten() {
        end_to_end::load_image(image)?;
    }
    run_program(&mut program)
}

/// Whether `bench operations` runs an operation whose name begins with one of `prefixes`.
fn selects(arguments: &[String], prefixes: &[&str]) -> bool {
    let only = values_of(arguments, "--only");
    only.is_empty() || only.iter().any(|name| prefixes.iter().any(|prefix| name.starts_with(prefix)))
}

/// Builds the plugin of this checkout and of each revision, and names each in a variable that ends with its peer.
fn provide_plugins(program: &mut Command, revisions: &[&str], profile: &str) -> Result<()> {
    let directory = images::build_static(Architecture::HOST, profile, &[PLUGIN])?;
    program.env("MATRIARCH_PLUGIN_matriarch", directory.join(PLUGIN));
    for revision in revisions {
        let plugin = earlier::ensure_plugin(&Cache::open()?, revision, profile)?;
        program.env(format!("MATRIARCH_PLUGIN_{revision}"), plugin);
    }
    Ok(())
}

fn run_program(program: &mut Command) -> Result<ExitCode> {
    let status = program.status().context("running the measurement")?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns all values of an option that is passed on to the benchmark's program.
fn values_of<'a>(arguments: &'a [String], option: &str) -> Vec<&'a str> {
    let lists =
        arguments.iter().enumerate().filter_map(|(at, argument)| match argument.strip_prefix(option)? {
            "" => arguments.get(at + 1).map(String::as_str),
            rest => rest.strip_prefix('='),
        });
    lists.flat_map(|list| list.split(',')).collect()
}

/// Returns the name of the PostgreSQL image whose wall clock is adjustable, if an argument mentions it.
fn clock_image(arguments: &[String]) -> Option<&'static str> {
    arguments.iter().any(|argument| argument.contains(clock::REFERENCE)).then_some("clock")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_are_found_by_the_arguments() {
        let of = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(values_of(&of("--peer=a,b --reps 5 --peer c"), "--peer"), ["a", "b", "c"]);
        assert!(values_of(&of("--reps 5"), "--peer").is_empty());
        assert!(
            selects(&of("--reps 5"), &["plugin"]) && selects(&of("--only create,plugin-top"), &["plugin"])
        );
        assert!(!selects(&of("--only create"), &["plugin"]));
        assert_eq!(clock_image(&of("--reps 5")), None);
        assert_eq!(
            clock_image(&of(r#"--settings {"spec":{"image":"rig.test/pg-clock:17"}}"#)),
            Some("clock")
        );
    }
}
