//! The acts: each carries out one action of the protocol on a real PostgreSQL.
//!
//! Every act checks its precondition again just before its irreversible step, and writes the promise before anything
//! rests on it. It may be dropped at any await: what it had begun to change is then unknown in
//! [`super::server_facts`], not assumed. An act that is repeated after a success changes nothing.

pub(super) mod checkpoint_before_stop;
mod checks;
mod clone;
mod clone_from_backup;
pub(super) mod configure;
pub(super) mod databases;
mod first_start;
mod follow;
mod fork_point;
mod gate;
mod init_sql;
mod initialise;
pub(super) mod passwords;
pub(super) mod planted_history;
mod prepare_members;
mod promises;
pub(super) mod promote;
mod provision;
mod record_checks;
mod rejecting_standby;
mod restore;
mod rewind;
mod seal;
mod standby_names;
mod start;
mod stop;
mod upstream_after_rewind;

use ha::ServerAction;

use super::context::Context;

/// Carries out these actions in order, up to the first that fails.
pub(crate) async fn run_actions(context: &Context, actions: Vec<ServerAction>) -> anyhow::Result<()> {
    let _acting = context.begin_act();
    for action in actions {
        run_action(context, action).await?;
    }
    Ok(())
}

async fn run_action(context: &Context, action: ServerAction) -> anyhow::Result<()> {
    match action {
        ServerAction::Initialise => initialise::initialise(context).await,
        ServerAction::WipeUnrecorded => initialise::wipe_unrecorded(context).await,
        ServerAction::Clone { from } => clone::clone_to_empty_volume(context, &from).await,
        ServerAction::Reclone { from, diverged } => clone::replace_by_clone(context, &from, diverged).await,
        ServerAction::Rewind { from } => rewind::rewind(context, &from).await,
        ServerAction::StartStandby => start::start_standby(context).await,
        ServerAction::StartPrimary { fence, names } => start::start_primary(context, &fence, &names).await,
        ServerAction::Follow { upstream } => follow::follow(context, &upstream).await,
        ServerAction::Stop { mode } => stop::stop_postgres(context, mode).await,
        ServerAction::Seal { below } => seal::seal(context, below).await,
        ServerAction::Promote { fence, timeline, names } => {
            Box::pin(promote::promote(context, &fence, timeline, &names)).await
        }
        ServerAction::SetNames { names } => standby_names::set_standby_names(context, &names).await,
        ServerAction::Prepare { members } => prepare_members::prepare_members(context, &members).await,
        ServerAction::Provision => provision::provision(context).await,
        ServerAction::OpenGate => gate::open_to_clients(context).await,
    }
}

/// Finds the end of the log of a standby that streams from nobody.
pub(crate) async fn find_end_of_log(context: &Context) -> anyhow::Result<()> {
    seal::find_end(context).await.map(drop)
}

/// Opens the gate of a standby that the write route does not point to any more.
pub(crate) async fn open_to_readers(context: &Context) -> anyhow::Result<()> {
    gate::open_to_readers(context).await
}

/// Closes the gate of the successor in a switchover.
pub(crate) async fn close_to_succeed(context: &Context) -> anyhow::Result<()> {
    gate::close_to_succeed(context).await
}

/// Stops PostgreSQL cleanly. The next decision starts it again in the role that the record says.
pub(crate) async fn stop_for_restart(context: &Context) -> anyhow::Result<()> {
    stop::stop_postgres(context, ha::StopMode::Fast).await
}
