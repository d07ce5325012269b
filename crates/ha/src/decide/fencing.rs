//! Decides when a running leader must stop itself, which is called fencing (§5, I14, I15).
//!
//! A leader may run only while it has *authority*. In quorum mode, authority comes from recent confirmations
//! by enough standbys or from a recent read of the record. In asynchronous mode, it comes from a lease.
//!
//! In quorum mode, fencing only limits how long clients can read from a deposed leader. Commits are safe
//! without it, because a deposed leader cannot get enough acknowledgements.
//!
//! A leader that is cut off only from the API server keeps running. In quorum mode, a leader whose newest
//! electorate is empty need not even reach its peers, because no other member can be elected.

use crate::action::{ServerAction, StopMode};
use crate::decision::Reason;
use crate::rules::Rule;
use crate::types::{Incarnation, Instant};
use crate::view::{Gate, Names, Postgres, Primary};

use std::collections::BTreeSet;
use std::time::Duration;

use super::asynchronous;
use super::context::DecisionContext;
use super::standby::RESTART_INTERVAL;

/// Applies fencing to a former or current leader whose PostgreSQL does not answer, for example because of a
/// catalog lock, a hung postmaster or crash recovery. The server may still serve open sessions, so it needs
/// the same authority as a responsive server. Returns whether the server is being stopped.
pub(super) fn fence_unresponsive_server(ctx: &mut DecisionContext<'_>) -> bool {
    if !ctx.holds(Rule::FenceUnheard) || !is_unresponsive_primary(ctx) {
        return false;
    }
    if ctx.names_this_life() {
        return fence_without_authority(ctx, None);
    }
    ctx.because(Reason::Superseded { epoch: ctx.epoch() });
    stop_unresponsive_server(ctx);
    true
}

/// Whether PostgreSQL does not answer and was a primary when it last answered.
///
/// A newly started agent may never have had an answer. If the promise says that this life has led, the agent
/// waits for the duration `settings.fence` and then assumes that the server is a primary.
pub(super) fn is_unresponsive_primary(ctx: &mut DecisionContext<'_>) -> bool {
    let unknown = matches!(ctx.view.postgres, Postgres::Unknown { .. });
    if !unknown && ctx.view.postgres != Postgres::Starting {
        return false;
    }
    if let Some(was_primary) = ctx.memory.was_primary {
        return was_primary;
    }
    let led = ctx.view.promise.led.as_ref();
    if !unknown || led.is_none_or(|led| led.boot != ctx.view.boot || led.stopped) {
        return false;
    }
    let due = ctx.memory.first_decision_at.unwrap_or(ctx.now).after(ctx.view.settings.fence);
    ctx.wake_at(due);
    ctx.now >= due
}

/// Orders a stop, with a pause between attempts. A server whose files cannot be read stays `Unknown` even
/// after a stop. Without the pause, every decision would order the stop again.
fn stop_unresponsive_server(ctx: &mut DecisionContext<'_>) {
    if let Postgres::Unknown { why } = &ctx.view.postgres {
        ctx.because(Reason::PostgresUnknown { why: why.clone() });
    }
    ctx.order_paced(RESTART_INTERVAL, ServerAction::Stop { mode: StopMode::Immediate });
}

fn stop_without_authority(ctx: &mut DecisionContext<'_>, primary: Option<&Primary>, silence: Duration) {
    ctx.because(Reason::AuthorityLost { millis: u64::try_from(silence.as_millis()).unwrap_or(u64::MAX) });
    if primary.is_some() {
        ctx.order(ServerAction::Stop { mode: StopMode::Immediate });
    } else {
        stop_unresponsive_server(ctx);
    }
}

/// Stops a leader that has lost its authority, and returns whether it did. `primary` is `None` if PostgreSQL
/// does not answer.
pub(super) fn fence_without_authority(ctx: &mut DecisionContext<'_>, primary: Option<&Primary>) -> bool {
    let now = ctx.now;
    // For a primary that outlived an agent restart, authority begins at the new agent's first decision.
    let first_decision = ctx.memory.first_decision_at.unwrap_or(now);
    let started = *ctx.memory.authority_at.get_or_insert(first_decision);
    if !ctx.holds(Rule::Fencing) {
        return false;
    }
    if ctx.record().has_lease() {
        if primary.is_some() {
            asynchronous::observe_confirmations(ctx);
        }
        let Some(at) = asynchronous::authority_ends_at(ctx) else { return false };
        if now >= at {
            let renewed = ctx.memory.lease_from.as_ref().map_or(started, |(_, at)| *at);
            stop_without_authority(
                ctx,
                primary,
                now.since(renewed.max(ctx.memory.granted_at.unwrap_or_default())),
            );
            return true;
        }
        ctx.wake_at(at);
        return false;
    }
    let Some(newest) = ctx.record().current_electorate() else { return false };
    let waits = primary.is_some_and(|primary| matches!(primary.names, Names::Quorum { .. }));
    if newest.members.is_empty() && !waits {
        ctx.memory.authority_at = Some(now);
        return false;
    }
    let confirmed = newest_confirmation(ctx, primary).max(ctx.snapshot.confirmed_at).max(Some(started));
    ctx.memory.authority_at = confirmed;
    let authority = confirmed.unwrap_or(started);
    let silence = now.since(authority);
    if silence >= ctx.view.settings.fence {
        let is_closed = ctx.memory.keeps_gate_closed && primary.is_none_or(|it| it.gate == Gate::Closed);
        if is_closed && ctx.holds(Rule::ClosedGateNeedsNoFence) {
            // It serves nobody, and a stop would break the clone that it may be waiting for. If it hears nobody,
            // its peers may still hear it, and must not wait for it.
            ctx.out.stands_down = ctx.active_peers().next().is_none();
            return false;
        }
        stop_without_authority(ctx, primary, silence);
        return true;
    }
    ctx.wake_at(authority.after(ctx.view.settings.fence));
    false
}

/// Whether a leader that [`fence_without_authority`] has just spared may open its gate.
pub(super) fn has_authority(ctx: &DecisionContext<'_>) -> bool {
    ctx.record().has_lease()
        || !ctx.holds(Rule::Fencing)
        || ctx.memory.authority_at.is_some_and(|at| ctx.now.since(at) < ctx.view.settings.fence)
}

/// Returns the time from which the standbys' confirmations give this leader authority, or `None` if too few
/// standbys have confirmed. A standby that has sealed against the leader's epoch does not count.
///
/// Suppose that a commit needs two standbys. Three standbys have confirmed announcements that the leader sent
/// 1, 2 and 5 seconds ago. The result is then the time 2 seconds ago, because two standbys were still
/// unsealed at that time. An election needs a seal from one of those two, so no successor existed yet.
fn newest_confirmation(ctx: &DecisionContext<'_>, primary: Option<&Primary>) -> Option<Instant> {
    let newest = ctx.record().current_electorate()?;
    let (members, acks): (BTreeSet<Incarnation>, u32) = match primary.map(|primary| &primary.names) {
        Some(Names::Quorum { members, acks }) => (members.clone(), *acks),
        _ => (newest.members.iter().map(|member| member.incarnation).collect(), newest.acks),
    };
    let mut confirmed: Vec<Instant> = ctx
        .view
        .peers
        .values()
        .filter(|peer| members.contains(&peer.announcement.member.incarnation) && !peer.announcement.passive)
        .filter(|peer| peer.announcement.sealed_below <= ctx.epoch() || !ctx.holds(Rule::UnsealedConfirm))
        .filter_map(|peer| peer.confirmed_at)
        .collect();
    confirmed.sort_unstable_by(|one, other| other.cmp(one));
    confirmed.get((acks as usize).checked_sub(1)?).copied()
}
