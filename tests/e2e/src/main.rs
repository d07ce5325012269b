//! End-to-end tests on a real Kubernetes. They cause real faults, and then check the logs of test clients.
//!
//! Each scenario has clusters of its own on one rig (the local Kubernetes), and prints what it measured.
//! In a scenario's doc comment, "fails if" introduces the product defects that the scenario detects.
//! The operator must already be installed; `cargo xtask test e2e` takes care of that.

mod bench;
mod client;
mod cluster;
mod diagnose;
mod elector_log;
mod faults;
mod judge;
mod life;
mod object_history;
mod plugin;
mod policies;
mod runner;
mod scenarios;
mod snapshot;
mod steps;
mod wait;
mod walkthrough;
mod workbench;
mod world;

use std::process::ExitCode;

use clap::Parser;

fn main() -> ExitCode {
    runner::run(runner::Options::parse()).unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::FAILURE
    })
}
