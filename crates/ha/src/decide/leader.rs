//! What a running leader does, in the order in which it becomes due (§4 steps 8 and 9, §6).
//!
//! It serves nobody before w standbys of the newest electorate have flushed this start's first record, the
//! names are in force, and the next transaction id has been read: the tests `i13_*`. At rest it writes nothing
//! to the API server (I13, L2).

use std::collections::BTreeSet;

use crate::action::{Purpose, RouteAction, ServerAction};
use crate::decision::Reason;
use crate::record::Record;
use crate::rules::Rule;
use crate::settings::{DurabilityMode, WhenShort};
use crate::types::MemberId;
use crate::view::{Gate, Primary, Route};
use crate::wait_reasons::Awaited;

use super::context::{DecisionContext, names_for};
use super::standby::leader_opens_first_until;
use super::{asynchronous, electorate_change, fencing, forced_promotion, switchover};

/// With this many electorates or more, the leader reports [`Reason::ManyElectorates`] (§2).
const MANY: usize = 8;

/// Runs when the record names this life, and its PostgreSQL is out of recovery on the recorded timeline.
pub(super) fn serve_as_leader(ctx: &mut DecisionContext<'_>, primary: &Primary) {
    ctx.memory.won = None;
    ctx.memory.led = Some(ctx.epoch());
    ctx.memory.acting = None;
    ctx.memory.down_since = None;
    if fencing::fence_without_authority(ctx, Some(primary)) {
        return;
    }
    ctx.because(Reason::Leading { epoch: ctx.epoch() });
    let count = ctx.record().electorates.len();
    if count >= MANY {
        ctx.because(Reason::ManyElectorates { count });
    }
    electorate_change::observe_standbys(ctx, primary);
    if switchover::switch_over(ctx, primary) {
        // The checkpoint before the stop may take longer than the lease, and clients are served until it ends.
        asynchronous::renew_lease(ctx, primary);
        return;
    }
    prepare_standbys(ctx, primary);
    set_names(ctx, primary);
    offer_as_rewind_source(ctx, primary);
    open_gate_and_route(ctx, primary);
    raise_epoch_over_seals(ctx);
    forced_promotion::end_requested_epoch(ctx);
    electorate_change::change_electorate(ctx, primary);
}

/// Orders slots and roles for every member that is heard, so that an empty volume can be cloned at once. A slot
/// for a silent member would only keep WAL. Members that are not needed to open the gate come after the
/// clients, or a moment later.
fn prepare_standbys(ctx: &mut DecisionContext<'_>, primary: &Primary) {
    let mut members: BTreeSet<MemberId> = ctx
        .fresh_peers()
        .map(|said| said.member.clone())
        .filter(|member| !primary.prepared.contains(&member.incarnation))
        .collect();
    let due = leader_opens_first_until(ctx);
    if primary.gate == Gate::Closed && ctx.now < due {
        if let Some(newest) = ctx.record().current_electorate() {
            members.retain(|member| newest.members.contains(member));
        }
        ctx.wake_at(due);
    }
    if !members.is_empty() {
        ctx.order(ServerAction::Prepare { members });
    }
}

/// Sets the names of the newest electorate in the record, so the record is widened before the setting (I9).
///
/// Only for a record that this agent has read. An older one from the promise may name an electorate that has
/// left the record since, and its names would acknowledge commits that no election has to hear of.
fn set_names(ctx: &mut DecisionContext<'_>, primary: &Primary) {
    if ctx.snapshot.version.is_none() && ctx.holds(Rule::NamesOfReadRecord) {
        return;
    }
    let Some(newest) = ctx.record().current_electorate() else { return };
    let names = names_for(newest);
    if primary.names != names {
        ctx.order(ServerAction::SetNames { names });
    }
}

/// Allows other members to rewind to this leader once its epoch is committed (I12).
///
/// Under `block` the electorate keeps members that must rewind before they can flush anything. If the epoch
/// cannot be committed without them, they may rewind earlier: this risks copies, but otherwise the cluster
/// would stand still for ever. No commit depends on I12.
fn offer_as_rewind_source(ctx: &mut DecisionContext<'_>, primary: &Primary) {
    let committed = ctx.record().fence_xid.is_some();
    let since = ctx.memory.epoch_seen.map_or(ctx.now, |(_, at)| at);
    let due = since.after(ctx.view.settings.shrink_after);
    let stuck = ctx.view.settings.when_short == WhenShort::Block && ctx.now >= due;
    if !committed && !stuck {
        ctx.wake_at(due);
    }
    ctx.out.rewind_source =
        ctx.snapshot.version.is_some() && primary.timeline == ctx.record().timeline && (committed || stuck);
}

/// Opens the gate and points the write route here, or says what is missing.
fn open_gate_and_route(ctx: &mut DecisionContext<'_>, primary: &Primary) {
    let Some(newest) = ctx.record().current_electorate() else { return };
    let epoch = ctx.epoch();
    if primary.gate == Gate::Closed {
        if ctx.snapshot.version.is_none() {
            ctx.wait_for(Awaited::RecordToServe);
            return;
        }
        if ctx.holds(Rule::SealBindsToken) && ctx.view.promise.sealed_below > epoch {
            ctx.wait_for(Awaited::EpochAboveSeal);
            return;
        }
        let flushed = electorate_change::members_flushed_to(ctx, primary, primary.first_record);
        let quorum = newest.acknowledged_by(&flushed) || !ctx.holds(Rule::GateAfterQuorum);
        if !quorum {
            ctx.because(Reason::WaitingForQuorumFlush { flushed: flushed.len(), acks: newest.acks });
            return;
        }
        if primary.names != names_for(newest) {
            ctx.wait_for(Awaited::NamesInForce);
            return;
        }
        if !primary.provisioned {
            ctx.order(ServerAction::Provision);
            return;
        }
        if primary.fence_xid.is_none() && ctx.holds(Rule::GateAfterFenceXid) {
            ctx.wait_for(Awaited::FenceXid);
            return;
        }
        if lacks_acknowledgers(ctx) {
            ctx.wait_for(Awaited::Acknowledgers);
            return;
        }
        ctx.order(ServerAction::OpenGate);
    }
    if ctx.view.route == (Route::Here { epoch }) {
        ctx.memory.published = Some(epoch);
    } else if !(ctx.view.terminating && ctx.memory.published == Some(epoch)) {
        // A terminating pod whose route was taken away does not take it back. It leads for a moment longer
        // (K3), but each change of the slice delays the next one, which points at the new leader (K4).
        ctx.order(RouteAction::Publish { epoch });
    }
}

/// Whether `block` forbids to serve, because the electorate has fewer acks than the user asked for.
fn lacks_acknowledgers(ctx: &DecisionContext<'_>) -> bool {
    let settings = &ctx.view.settings;
    let others = settings.electable.iter().filter(|name| **name != ctx.me().name).count();
    let floor = (settings.acks as usize).min(others);
    let acks = ctx.record().current_electorate().map_or(0, |newest| newest.acks as usize);
    settings.when_short == WhenShort::Block && settings.mode == DurabilityMode::Quorum && acks < floor
}

/// Raises the epoch above every seal, because a member can follow only an epoch that is not below its seal. The
/// leader itself goes on (§4, after the steps).
fn raise_epoch_over_seals(ctx: &mut DecisionContext<'_>) {
    let sealed = ctx
        .fresh_peers()
        .map(|said| said.sealed_below)
        .chain([ctx.view.promise.sealed_below])
        .max()
        .unwrap_or_default();
    if sealed <= ctx.epoch() || !ctx.may_swap() {
        return;
    }
    ctx.because(Reason::RaisingEpoch { to: sealed });
    let mut next = Record { epoch: sealed, ..ctx.record().clone() };
    next.remember_term(None);
    ctx.swap(next, Purpose::LeadOn);
}
