//! The subcommands of `cargo xtask`.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;

use crate::end_to_end::life;
use crate::workspace::ForwardedArguments;
use crate::{
    bench, crd, demo, deploy, differential, docs, fuzz, images, release, rig, rights, servers, sim, test,
    tidy, vocabulary,
};

/// Builds, tests, benchmarks and demonstrates Matriarch.
#[derive(Parser)]
#[command(name = "xtask", bin_name = "cargo xtask", max_term_width = 110)]
pub(crate) enum Xtask {
    /// Manage the rig, a real Kubernetes with several nodes on this machine.
    Rig(rig::Arguments),
    /// Build container images of PostgreSQL, the product and the test client.
    Images(images::Arguments),
    /// Install the charts of this checkout on the rig.
    Deploy(deploy::Arguments),
    /// Start three members, kill the primary, and show that nothing is lost. Leaves the cluster running.
    Demo(demo::Arguments),
    /// Run the tests that need no Kubernetes nodes, or any chosen ones.
    Test(test::Arguments),
    /// Run what CI adds to `test`: the linters, the main scenarios on a real Kubernetes, and the demonstration.
    Ci,
    /// Run the linters and the tests that are quick and deterministic, and name uncommitted files. Needs no root.
    Check,
    /// Keep one cluster on the rig through rounds of drawn operations and faults.
    Life(ForwardedArguments),
    /// Run a benchmark.
    Bench(bench::Arguments),
    /// Check project rules that the compiler does not check.
    Tidy(tidy::Arguments),
    /// Write the custom resource definitions.
    Crd(crd::Arguments),
    /// Build the manual as a site with search, in target/manual.
    Docs,
    /// Build and publish a release, or only check that the chart's PostgreSQL images are up to date.
    Release(release::Arguments),
    /// Write the tables of rights in docs/security.md.
    Rights(rights::Arguments),
    /// Run the simulator of the protocol.
    Sim(sim::Arguments),
    /// Compare the simulator's model of PostgreSQL with real servers.
    Differential(differential::Arguments),
    /// Fuzz the code of the proxy that reads what clients send.
    Fuzz(fuzz::Arguments),
    /// Write the proxy's lists of PostgreSQL's built-in functions and keywords.
    Vocabulary,
    /// Build what the later layers of tests need, in this control group.
    #[command(hide = true)]
    BuildAhead {
        group: PathBuf,
        #[arg(value_enum)]
        scope: test::Scope,
    },
    /// Run a program in the root file system of one major version of PostgreSQL.
    #[command(hide = true)]
    Servers(servers::Arguments),
    /// Run the test of cgroup v2 inside its guest.
    #[command(hide = true)]
    Guest,
}

pub(crate) fn run() -> Result<ExitCode> {
    match Xtask::parse() {
        Xtask::Rig(arguments) => rig::run(arguments),
        Xtask::Images(arguments) => images::run(&arguments),
        Xtask::Deploy(arguments) => deploy::command(&arguments),
        Xtask::Demo(arguments) => demo::run(&arguments),
        Xtask::Test(arguments) => test::run(&arguments),
        Xtask::Ci => test::ci(),
        Xtask::Check => test::check(),
        Xtask::BuildAhead { group, scope } => test::build_ahead(&group, scope),
        Xtask::Life(forwarded) => life::run(&forwarded.arguments),
        Xtask::Bench(arguments) => bench::run(&arguments),
        Xtask::Tidy(arguments) => tidy::run(&arguments),
        Xtask::Crd(arguments) => crd::run(&arguments),
        Xtask::Docs => docs::run(),
        Xtask::Release(arguments) => release::run(&arguments),
        Xtask::Rights(arguments) => rights::run(&arguments),
        Xtask::Sim(arguments) => sim::run(&arguments),
        Xtask::Differential(arguments) => differential::run(&arguments),
        Xtask::Fuzz(arguments) => fuzz::run(&arguments),
        Xtask::Vocabulary => vocabulary::run(),
        Xtask::Servers(arguments) => servers::run(&arguments),
        Xtask::Guest => test::packaging::cgroup_v2::run(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_is_left_to_the_program_that_has_the_options() {
        for line in ["xtask life --help", "xtask bench failover -h", "xtask sim -- --help"] {
            assert!(Xtask::try_parse_from(line.split(' ')).is_ok(), "{line}");
        }
    }
}
