//! End-to-end tests on a real Kubernetes: they cause real faults, and judge the result by the clients' logs.
//!
//! The scenarios run one after another on one rig (the local test cluster), and each prints what it measured.
//! They need a cluster with the operator installed, which `cargo xtask test e2e` provides. The doc comment of
//! a scenario says which product defects make it fail.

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
