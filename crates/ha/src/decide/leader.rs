//! The duties of a running leader, in the order in which they become due (§4 steps 8 and 9, §6).
//!
//! The leader admits no client until all of the following hold (I13):
//! - Enough standbys of the newest electorate have flushed the first WAL record that the server wrote after
//!   becoming primary.
//! - `synchronous_standby_names` is in effect.
//! - The agent has read the server's next transaction id, which becomes the `fence_xid`.
//!
//! In a steady state in quorum mode, the leader writes nothing to the API server (L2).

use std::collections::BTreeSet;
use std::time::Duration;

use super::site;
use crate::action::{Purpose, RouteAction, ServerAction};
use crate::decision::Reason;
use crate::record::Record;
use crate::rules::Rule;
use crate::settings::WhenShort;
use crate::types::MemberId;
use crate::view::{Gate, Primary, Route};
use crate::wait_reasons::Awaited;

use super::context::{DecisionContext, names_for};
use super::standby::leader_opens_first_until;
use super::{
    asynchronous, decoding, electorate_change, fencing, forced_promotion, lone_commits, switchover, upgrade,
};

/// With this many electorates or more, the leader reports [`Reason::ManyElectorates`] (§2).
const MANY_ELECTORATES: usize = 8;
/// How long a change of the standby names may put a planned stop off.
const NAMES_PATIENCE: Duration = Duration::from_secs(5);
/// How long after that change the standbys need to connect again, and their agents to notice.
const NAMES_SETTLING: Duration = Duration::from_secs(1);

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
    let is_alone = ctx.record().current_electorate().is_some_and(|newest| newest.members.is_empty());
    if is_alone && ctx.record().may_commit_alone && ctx.electable_peers().next().is_some() {
        ctx.because(Reason::CommitsAlone);
    }
    let count = ctx.record().electorates.len();
    if count >= MANY_ELECTORATES {
        ctx.because(Reason::ManyElectorates { count });
    }
    electorate_change::observe_standbys(ctx, primary);
    if !is_changing_names(ctx, primary)
        && (upgrade::stops_primary(ctx)
            || site::stops_for_switchover(ctx)
            || switchover::switch_over(ctx, primary))
    {
        // In asynchronous mode, the leader still needs its lease. A switchover begins with a checkpoint,
        // during which the leader serves clients. That checkpoint may outlast the lease.
        asynchronous::renew_lease(ctx, primary);
        return;
    }
    prepare_standbys(ctx, primary);
    set_names(ctx, primary);
    decoding::halt_or_resume(ctx, primary);
    offer_as_rewind_source(ctx, primary);
    open_gate_and_route(ctx, primary);
    raise_epoch_over_seals(ctx);
    forced_promotion::end_requested_epoch(ctx);
    electorate_change::change_electorate(ctx, primary);
    upgrade::begin(ctx, primary);
    site::lead(ctx, primary);
}

/// Whether a planned stop has to wait for [`set_names`], because the stop cannot end before the commits under way.
/// An interrupted change can leave names that no standby satisfies. A completed one ends the streams, and a standby
/// that has not yet seen its new stream seals when a successor is named. Once one is named, waiting is of no use.
fn is_changing_names(ctx: &mut DecisionContext<'_>, primary: &Primary) -> bool {
    let (now, newest) = (ctx.now, ctx.record().current_electorate());
    let until = if newest.is_some_and(|it| primary.names != lone_commits::wanted_names(ctx, primary, it)) {
        ctx.memory.names_settle_at = None;
        ctx.memory.changes_names_since.get_or_insert(now).after(NAMES_PATIENCE)
    } else if ctx.memory.changes_names_since.is_some() {
        let settled = *ctx.memory.names_settle_at.get_or_insert(now.after(NAMES_SETTLING));
        ctx.memory.changes_names_since.take_if(|_| now >= settled);
        let changed_at = Some(settled.before(NAMES_SETTLING));
        let streams_anew = |member: &MemberId| {
            ctx.memory.standbys.get(&member.incarnation).and_then(|it| it.streaming_since) > changed_at
        };
        // Without a successor, only the streams matter, and not what their agents have seen.
        if ctx.view.is_cluster_ending() && newest.is_some_and(|it| it.members.iter().all(streams_anew)) {
            return false;
        }
        settled
    } else {
        return false;
    };
    if ctx.view.is_asked_to_leave() {
        ctx.wake_at(until);
    }
    let has_successor = ctx.record().handover.as_ref().is_some_and(|handover| handover.to.is_some());
    now < until && ctx.snapshot.version.is_some() && !has_successor
}

/// Orders a replication slot and a database role for every peer that was heard recently, so that a peer with
/// an empty volume can clone at once. A silent peer gets no slot, because its slot would only retain WAL.
/// While the gate is closed, peers outside the electorate are briefly skipped, so that the gate opens sooner.
/// They are not skipped if the gate waits for one of them to join, as in a new cluster.
fn prepare_standbys(ctx: &mut DecisionContext<'_>, primary: &Primary) {
    let mut members: BTreeSet<MemberId> = ctx
        .fresh_peers()
        .filter(|said| !site::may_follow_earlier_tenure(ctx.record(), said))
        .map(|said| said.member.clone())
        .filter(|member| !primary.prepared.contains(&member.incarnation))
        .filter(|member| !decoding::relies_on(ctx, primary, member.incarnation))
        .collect();
    let due = leader_opens_first_until(ctx);
    if primary.gate == Gate::Closed && ctx.now < due {
        if let Some(newest) = ctx.record().current_electorate()
            && !lone_commits::lacks_acknowledgers(ctx, newest)
        {
            members.retain(|member| newest.members.contains(member));
        }
        ctx.wake_at(due);
    }
    if !members.is_empty() {
        ctx.order(ServerAction::Prepare { members });
    }
}

/// Sets `synchronous_standby_names` from the record's newest electorate, so the record always changes before
/// the setting does (I9).
///
/// Does nothing if the agent cannot read the record or has heard of a newer one (`snapshot.version` is then
/// `None`). The record that the agent still has may name an electorate that has since been removed. An
/// election could miss the commits that such an electorate acknowledges.
fn set_names(ctx: &mut DecisionContext<'_>, primary: &Primary) {
    if ctx.snapshot.version.is_none() && ctx.holds(Rule::NamesOfReadRecord) {
        return;
    }
    let Some(newest) = ctx.record().current_electorate() else { return };
    let names = lone_commits::wanted_names(ctx, primary, newest);
    if primary.names != names {
        ctx.order(ServerAction::SetNames { names });
    }
}

/// Decides whether other members may rewind to this leader. Normally they may once its epoch is committed,
/// that is, once the record has a `fence_xid`.
///
/// With `whenShort: block`, the leader waits at most `shrink_after` for that, then allows rewinds anyway. It
/// may need a flush from a diverged standby to commit its epoch, and `block` forbids dropping that standby
/// from the electorate. But the standby must rewind before it can flush. Without the time limit, both would
/// wait forever. The early rewind puts that standby's copy at risk, but no acknowledged commit (I12).
fn offer_as_rewind_source(ctx: &mut DecisionContext<'_>, primary: &Primary) {
    let committed = ctx.record().fence_xid.is_some();
    let due = ctx.epoch_seen_at().after(ctx.view.settings.shrink_after);
    let stuck = ctx.view.settings.when_short == WhenShort::Block && ctx.now >= due;
    if !committed && !stuck {
        ctx.wake_at(due);
    }
    ctx.out.rewind_source =
        ctx.snapshot.version.is_some() && primary.timeline == ctx.record().timeline && (committed || stuck);
}

/// Opens the gate and points the write Service at this pod, or reports which precondition is missing.
fn open_gate_and_route(ctx: &mut DecisionContext<'_>, primary: &Primary) {
    let Some(newest) = ctx.record().current_electorate() else { return };
    let epoch = ctx.epoch();
    if primary.gate == Gate::Closed {
        retract_for_consumers(ctx);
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
        if lone_commits::lacks_acknowledgers(ctx, newest) {
            ctx.wait_for(Awaited::Acknowledgers);
            return;
        }
        if decoding::may_run(ctx.view) {
            ctx.wait_for(Awaited::HaltedDecoding);
            return;
        }
        if site::is_unconfirmed(ctx) {
            ctx.wait_for(Awaited::SoleOrigin);
            return;
        }
        if !fencing::has_authority(ctx) {
            ctx.wait_for(Awaited::Authority);
            return;
        }
        ctx.memory.keeps_gate_closed = false;
        ctx.order(ServerAction::OpenGate);
        if ctx.view.logical.is_some() {
            return;
        }
    }
    if ctx.view.route == (Route::Here { epoch }) {
        ctx.memory.published = Some(epoch);
    } else if !(ctx.view.terminating && ctx.memory.published == Some(epoch)) {
        // A terminating leader does not publish again after its route was removed (K3). It is about to be
        // replaced, and each extra change of the EndpointSlice would delay the switch to the new leader (K4).
        ctx.order(RouteAction::Publish { epoch });
    }
}

/// Keeps the consumers of logical slots away from a closed gate. They retry after a refused connection, but
/// some give up for good at the gate's error (§10).
pub(super) fn retract_for_consumers(ctx: &mut DecisionContext<'_>) {
    if ctx.view.logical.is_some() && matches!(ctx.view.route, Route::Here { .. }) {
        ctx.order(RouteAction::Retract);
    }
}

/// Raises the epoch to the highest seal of any member, because a member cannot follow an epoch below its
/// seal. The leader keeps running (§4 "a seal without a successful election").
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
