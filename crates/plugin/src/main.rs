//! `kubectl matriarch`: shows and operates clusters with the rights of its user.
//!
//! The plugin decides nothing. It reads what the operator and the agents report, and writes the same
//! annotations and objects that a user could write by hand.

mod access;
mod agent;
mod cli;
mod completion;
mod connection;
mod members;
mod moment;
mod operate;
mod outcome;
mod rights;
mod show;
mod terminal;

use std::process::ExitCode;

use anyhow::Result;
use clap::Parser as _;

use crate::cli::{Cli, Command};
use crate::connection::Connection;
use crate::operate::{backup, requests, restore, shadow, stop};
use crate::outcome::Outcome;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let result = match completion::requested_words() {
        Some(words) => terminal::print(&completion::answer(&words)).map(|()| Outcome::Success),
        None => Box::pin(run_command(Cli::parse())).await,
    };
    result.unwrap_or_else(|error| outcome::report(&error)).into()
}

async fn run_command(cli: Cli) -> Result<Outcome> {
    let connection = &Connection::open(cli.connection).await?;
    match cli.command {
        Command::Status(arguments) => show::status::print(connection, &arguments).await,
        Command::Explain(arguments) => show::explain::print(connection, &arguments).await,
        Command::Psql(arguments) => access::psql::open(connection, &arguments).await,
        Command::Forward(arguments) => access::forward::listen(connection, &arguments).await,
        Command::Switchover(arguments) => requests::switch_over(connection, &arguments).await,
        Command::Restart(arguments) => requests::restart(connection, &arguments).await,
        Command::Stop(arguments) => stop::stop(connection, &arguments).await,
        Command::Start(arguments) => stop::start(connection, &arguments).await,
        Command::Reclone(arguments) => requests::reclone(connection, &arguments).await,
        Command::Promote(arguments) => requests::promote(connection, &arguments.member).await,
        Command::Backup(arguments) => backup::make(connection, &arguments).await,
        Command::Backups(arguments) => show::backups::print(connection, &arguments).await,
        Command::Restore(arguments) => restore::create_copy(connection, &arguments).await,
        Command::Shadow(arguments) => shadow::set_replay(connection, &arguments).await,
        Command::Logs(arguments) => show::logs::print(connection, &arguments).await,
        Command::Top(arguments) => show::top::show(connection, &arguments).await,
        Command::Report(arguments) => show::report::write(connection, &arguments).await,
    }
}
