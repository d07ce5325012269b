//! Builds, tests, benchmarks and demonstrates the product. See `cargo xtask help`.

mod bench;
mod cache;
mod checkout;
mod command;
mod conda;
mod crd;
mod demo;
mod deploy;
mod differential;
mod docs;
mod end_to_end;
mod files;
mod fuzz;
mod golang;
mod images;
mod machine;
mod packages;
mod prometheus;
mod release;
mod rig;
mod rights;
mod servers;
mod sim;
mod task;
mod test;
mod tidy;
mod tools;
mod vocabulary;
mod workspace;

use std::process::ExitCode;

fn main() -> ExitCode {
    task::run().unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::FAILURE
    })
}
