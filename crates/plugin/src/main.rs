//! `kubectl matriarch`: shows and operates clusters with the rights of its user.
//!
//! The plugin decides nothing. It reads what the operator and the agents report, and writes the same
//! annotations and objects that a user could write by hand.

mod access;
mod agent;
mod cli;
mod commands;
mod completion;
mod connection;
mod members;
mod moment;
mod operate;
mod outcome;
mod rights;
mod show;
mod terminal;

#[cfg(test)]
#[path = "../../../tests/released/samples.rs"]
mod samples;

use std::process::ExitCode;

use clap::Parser as _;

use crate::cli::Cli;
use crate::outcome::Outcome;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let result = match completion::requested_words() {
        Some(words) => terminal::print(&completion::answer(&words)).map(|()| Outcome::Success),
        None => Box::pin(commands::run_command(Cli::parse())).await,
    };
    result.unwrap_or_else(|error| outcome::report(&error)).into()
}
