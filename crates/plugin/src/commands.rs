//! Leads from each command to the function that carries it out.

use anyhow::Result;

use crate::cli::{Cli, Command};
use crate::connection::Connection;
use crate::operate::{backup, diverged_wal, requests, restore, shadow, stop, upgrade};
use crate::outcome::Outcome;
use crate::{access, show, terminal};

pub(crate) async fn run_command(cli: Cli) -> Result<Outcome> {
    // The version needs no kubeconfig.
    if matches!(cli.command, Command::Version) {
        return print_version();
    }
    let connection = &Connection::open(cli.connection).await?;
    match cli.command {
        Command::Status(arguments) => show::status::print(connection, &arguments).await,
        Command::Explain(arguments) => show::explain::print(connection, &arguments).await,
        Command::Psql(arguments) => access::psql::open(connection, &arguments).await,
        Command::Forward(arguments) => Box::pin(access::forward::listen(connection, &arguments)).await,
        Command::Switchover(arguments) => requests::switch_over(connection, &arguments).await,
        Command::Restart(arguments) => requests::restart(connection, &arguments).await,
        Command::ReplaceVolumes(arguments) => requests::replace_volumes(connection, &arguments).await,
        Command::Upgrade(arguments) => Box::pin(upgrade::begin_or_cancel(connection, &arguments)).await,
        Command::Stop(arguments) => Box::pin(stop::stop(connection, &arguments)).await,
        Command::Start(arguments) => stop::start(connection, &arguments).await,
        Command::Reclone(arguments) => requests::reclone(connection, &arguments).await,
        Command::Promote(arguments) => requests::promote(connection, &arguments.member).await,
        Command::Site(command) => Box::pin(crate::operate::site::run(connection, &command)).await,
        Command::DivergedWal(arguments) => diverged_wal::show_or_discard(connection, &arguments).await,
        Command::Backup(arguments) => backup::make(connection, &arguments).await,
        Command::Backups(arguments) => show::backups::print(connection, &arguments).await,
        Command::Restore(arguments) => Box::pin(restore::run(connection, &arguments)).await,
        Command::Shadow(arguments) => shadow::set_replay(connection, &arguments).await,
        Command::Logs(arguments) => show::logs::print(connection, &arguments).await,
        Command::Top(arguments) => show::top::show(connection, &arguments).await,
        Command::Version => print_version(),
        Command::Report(arguments) => show::report::write(connection, &arguments).await,
    }
}

fn print_version() -> Result<Outcome> {
    terminal::print(concat!("kubectl-matriarch ", env!("CARGO_PKG_VERSION"))).map(|()| Outcome::Success)
}
