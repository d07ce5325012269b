//! End-to-end tests on a real Kubernetes: they cause real faults, and judge by what the clients logged.
//!
//! The scenarios run one after another on one rig, and each prints what it measured. They need a cluster with the
//! operator installed; `cargo xtask test e2e` provides it. The doc comment of each scenario names ways to break the
//! product that make it fail ("Turned red by").

mod bench;
mod client;
mod cluster;
mod diagnose;
mod elector_log;
mod faults;
mod judge;
mod object_history;
mod runner;
mod scenarios;
mod snapshot;
mod steps;
mod wait;
mod world;

use std::process::ExitCode;

use clap::Parser;

fn main() -> ExitCode {
    let arguments = runner::Arguments::parse();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let outcome = match runtime {
        Ok(runtime) => runtime.block_on(runner::run(&arguments)),
        Err(error) => Err(anyhow::Error::new(error).context("start the runtime")),
    };
    outcome.unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::FAILURE
    })
}
