//! Benchmarks that need no Kubernetes nodes. `cargo xtask bench` starts this program and passes it all paths.
//!
//! Results are printed beside their targets, but a missed target is not an error.

#![allow(clippy::cast_precision_loss, reason = "figures are printed with a few digits")]

mod lines;
mod overhead;
mod percentiles;
mod process;
mod scale;

use std::process::ExitCode;

use clap::Parser;

#[derive(Debug, Parser)]
#[command(name = "matriarch-bench")]
enum BenchCommand {
    /// Measures the operator with a growing number of clusters.
    Scale(scale::Arguments),
    /// Measures how much an agent slows down its PostgreSQL server.
    Overhead(overhead::Arguments),
}

fn main() -> ExitCode {
    // The overhead benchmark runs this same binary as each member's supervisor and agent.
    if let Some("supervise" | "run") = std::env::args().nth(1).as_deref() {
        return agent_tests::under_test::main();
    }
    let ended = match BenchCommand::parse() {
        BenchCommand::Scale(arguments) => scale::run(&arguments),
        BenchCommand::Overhead(arguments) => overhead::run(&arguments),
    };
    let Err(error) = ended else { return ExitCode::SUCCESS };
    eprintln!("error: {error:#}");
    ExitCode::FAILURE
}
