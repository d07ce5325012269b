//! Passes each action of the protocol to the act or the feature that carries it out.

use std::sync::Arc;

use ha::ServerAction;

use crate::acts::repair::{catch_up, clone, rewind};
use crate::acts::replication::{follow, gate, logical_slots, prepare_members, promote, seal, standby_names};
use crate::acts::{start, stop};
use crate::bootstrap::{BootstrapContext, initialise, provision};
use crate::delayed::{self, ShadowContext};
use crate::major_upgrade::{UpgradeContext, attempt, outcome, pause_clock};
use crate::member::Member;
use crate::sites::{self, SiteContext};

/// The state of each feature. Only the driver knows all of them.
pub(super) struct Features {
    pub(super) bootstrap: BootstrapContext,
    pub(super) shadow: Arc<ShadowContext>,
    pub(super) site: Arc<SiteContext>,
    pub(super) upgrade: Arc<UpgradeContext>,
}

impl Features {
    pub(super) fn new(member: &Arc<Member>) -> Self {
        let upgrade = Arc::new(UpgradeContext::new(Arc::clone(member)));
        Self {
            bootstrap: BootstrapContext::new(Arc::clone(member)),
            shadow: Arc::new(ShadowContext::new(Arc::clone(member))),
            site: Arc::new(SiteContext::new(Arc::clone(member), Arc::clone(&upgrade))),
            upgrade,
        }
    }
}

pub(super) async fn run_actions(
    member: &Member,
    features: &Features,
    actions: Vec<ServerAction>,
) -> anyhow::Result<()> {
    let _acting = member.begin_act();
    if actions.contains(&ServerAction::HaltDecoding { halt: false }) {
        // From now on, no clone may rely on the halt.
        member.server.facts.update(|facts| facts.is_halt_verified = false);
    }
    let mut outcome = Ok(());
    for action in actions {
        // Users can take all slots. One member's lack of a slot must not hold up the standby names or the gate.
        if matches!(action, ServerAction::Prepare { .. }) {
            outcome = run_action(member, features, action).await;
        } else {
            run_action(member, features, action).await?;
        }
    }
    outcome
}

async fn run_action(member: &Member, features: &Features, action: ServerAction) -> anyhow::Result<()> {
    let Features { bootstrap, shadow, site, upgrade } = features;
    Box::pin(start::room::make_room_for(member, &action)).await;
    match action {
        ServerAction::Initialise => Box::pin(initialise::initialise(bootstrap)).await,
        ServerAction::WipeUnrecorded => initialise::wipe_unrecorded(member).await,
        ServerAction::Clone { from } => clone::clone_to_empty_volume(member, shadow, &from).await,
        ServerAction::Reclone { from, diverged } => {
            delayed::clone_unless_held(
                shadow,
                Box::pin(clone::replace_by_clone(member, shadow, &from, diverged)),
            )
            .await
        }
        ServerAction::ReplaceDamaged { from } => {
            Box::pin(clone::replace_damaged(member, shadow, &from)).await
        }
        ServerAction::Rewind { from } => rewind::rewind(member, &from).await,
        ServerAction::StartStandby => start::start_standby(member).await,
        ServerAction::StartPrimary { fence, names } => start::start_primary(member, &fence, &names).await,
        ServerAction::Follow { upstream } => follow::follow(member, &upstream).await,
        ServerAction::FetchWal { from } => Box::pin(catch_up::fetch_wal(member, &from)).await,
        ServerAction::Stop { mode } => stop::stop_postgres(member, mode).await,
        ServerAction::Seal { below } => sites::without_feed(site, Box::pin(seal::seal(member, below))).await,
        ServerAction::Site { step } => Box::pin(sites::run_step(site, step)).await,
        ServerAction::Promote { fence, timeline, names } => {
            Box::pin(promote::promote(member, &fence, timeline, &names)).await
        }
        ServerAction::SetNames { names } => standby_names::set_standby_names(member, &names).await,
        ServerAction::HaltDecoding { halt } => logical_slots::halt_decoding(member, halt).await,
        ServerAction::Prepare { members } => prepare_members::prepare_members(member, &members).await,
        ServerAction::Provision => provision::provision(member).await,
        ServerAction::OpenGate => {
            start::room::checkpoint_if_short(member).await;
            gate::open_to_clients(member).await.inspect(|()| pause_clock::note_end(upgrade))
        }
        ServerAction::Receive { from } => {
            delayed::receive(shadow, &from).await;
            Ok(())
        }
        ServerAction::TrimSpool { to } => delayed::trim_spool(shadow, to).await,
        ServerAction::StopForUpgrade { system_identifier } => {
            attempt::stop_leader(upgrade, system_identifier).await
        }
        ServerAction::Convert { system_identifier, checkpoint } => {
            attempt::convert(upgrade, system_identifier, checkpoint).await
        }
        ServerAction::Prove { system_identifier, checkpoint } => {
            attempt::prove(upgrade, system_identifier, checkpoint).await
        }
        ServerAction::Link { system_identifier, from } => {
            attempt::link(upgrade, system_identifier, &from).await
        }
        ServerAction::Revert => outcome::revert(upgrade).await,
        ServerAction::DiscardConversion => outcome::discard_conversion(upgrade).await,
        ServerAction::Adopt { system_identifier } => {
            member.server.faults.wal.forget();
            outcome::adopt(upgrade, system_identifier).await
        }
    }
}
