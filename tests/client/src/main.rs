//! The test client. It writes rows and logs which writes were acknowledged, so that every fault test can
//! check the database against that log.
//!
//! Each write attempt has one of three outcomes. An `ok` write must be in the database exactly once, an
//! `error` write must be absent, and an `unknown` write may be present or absent. The client must never count
//! an unknown outcome as `ok` or `error` (see the tests in `outcome.rs` and `real.rs`). It must never lose an
//! outcome either, so the `journal` module writes each outcome to the log file immediately.

mod arguments;
mod attempt;
mod clock;
mod control;
mod journal;
mod login;
mod observer;
mod other_logs;
mod outcome;
mod promotion;
mod reader;
#[cfg(test)]
mod real;
mod report;
mod session;
mod verdict;
mod workload;
mod writer;

use std::process::ExitCode;

use clap::Parser;

fn main() -> ExitCode {
    let command = arguments::ClientCommand::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let ended = runtime.map_err(anyhow::Error::from).and_then(|runtime| runtime.block_on(command.run()));
    ended.unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::FAILURE
    })
}
