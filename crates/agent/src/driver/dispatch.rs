//! Passes each action of the protocol to the act or the feature that carries it out.

use ha::ServerAction;

use crate::acts::repair::{catch_up, clone, rewind};
use crate::acts::replication::{follow, gate, logical_slots, prepare_members, promote, seal, standby_names};
use crate::acts::{start, stop};
use crate::bootstrap::{initialise, provision};
use crate::major_upgrade::{attempt, outcome, pause_clock};
use crate::member::context::Context;
use crate::{delayed, sites};

pub(super) async fn run_actions(context: &Context, actions: Vec<ServerAction>) -> anyhow::Result<()> {
    let _acting = context.begin_act();
    if actions.contains(&ServerAction::HaltDecoding { halt: false }) {
        // From now on, no clone may rely on the halt.
        context.server.facts.update(|facts| facts.is_halt_verified = false);
    }
    let mut outcome = Ok(());
    for action in actions {
        // Users can take all slots. One member's lack of a slot must not hold up the standby names or the gate.
        if matches!(action, ServerAction::Prepare { .. }) {
            outcome = run_action(context, action).await;
        } else {
            run_action(context, action).await?;
        }
    }
    outcome
}

async fn run_action(context: &Context, action: ServerAction) -> anyhow::Result<()> {
    Box::pin(start::room::make_room_for(context, &action)).await;
    match action {
        ServerAction::Initialise => Box::pin(initialise::initialise(context)).await,
        ServerAction::WipeUnrecorded => initialise::wipe_unrecorded(context).await,
        ServerAction::Clone { from } => clone::clone_to_empty_volume(context, &from).await,
        ServerAction::Reclone { from, diverged } => {
            delayed::clone_unless_held(context, Box::pin(clone::replace_by_clone(context, &from, diverged)))
                .await
        }
        ServerAction::ReplaceDamaged { from } => Box::pin(clone::replace_damaged(context, &from)).await,
        ServerAction::Rewind { from } => rewind::rewind(context, &from).await,
        ServerAction::StartStandby => start::start_standby(context).await,
        ServerAction::StartPrimary { fence, names } => start::start_primary(context, &fence, &names).await,
        ServerAction::Follow { upstream } => follow::follow(context, &upstream).await,
        ServerAction::FetchWal { from } => Box::pin(catch_up::fetch_wal(context, &from)).await,
        ServerAction::Stop { mode } => stop::stop_postgres(context, mode).await,
        ServerAction::Seal { below } => {
            sites::without_feed(context, Box::pin(seal::seal(context, below))).await
        }
        ServerAction::Site { step } => Box::pin(sites::run_step(context, step)).await,
        ServerAction::Promote { fence, timeline, names } => {
            Box::pin(promote::promote(context, &fence, timeline, &names)).await
        }
        ServerAction::SetNames { names } => standby_names::set_standby_names(context, &names).await,
        ServerAction::HaltDecoding { halt } => logical_slots::halt_decoding(context, halt).await,
        ServerAction::Prepare { members } => prepare_members::prepare_members(context, &members).await,
        ServerAction::Provision => provision::provision(context).await,
        ServerAction::OpenGate => {
            start::room::checkpoint_if_short(context).await;
            gate::open_to_clients(context).await.inspect(|()| pause_clock::note_end(context))
        }
        ServerAction::Receive { from } => {
            delayed::receive(context, &from).await;
            Ok(())
        }
        ServerAction::TrimSpool { to } => delayed::trim_spool(context, to).await,
        ServerAction::StopForUpgrade { system_identifier } => {
            attempt::stop_leader(context, system_identifier).await
        }
        ServerAction::Convert { system_identifier, checkpoint } => {
            attempt::convert(context, system_identifier, checkpoint).await
        }
        ServerAction::Prove { system_identifier, checkpoint } => {
            attempt::prove(context, system_identifier, checkpoint).await
        }
        ServerAction::Link { system_identifier, from } => {
            attempt::link(context, system_identifier, &from).await
        }
        ServerAction::Revert => outcome::revert(context).await,
        ServerAction::DiscardConversion => outcome::discard_conversion(context).await,
        ServerAction::Adopt { system_identifier } => {
            context.server.faults.wal.forget();
            outcome::adopt(context, system_identifier).await
        }
    }
}
