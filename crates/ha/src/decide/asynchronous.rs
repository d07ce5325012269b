//! Asynchronous mode. The leader's *authority*, its right to run as the primary, comes from a time-limited
//! lease in the record instead of a quorum (§1.2, §5).
//!
//! **Lease.** The leader must stop before any peer considers the lease expired. The leader stops after 9/10
//! of the lease duration, counted from when it began to send its last renewal. A peer waits for 5/4 of the
//! duration, counted from when it saw that renewal. The margin allows for clocks that run 10 % fast or slow.
//! A restarted agent gets the lease's start time from the supervisor. Without that time, it has no authority
//! until it rewrites the lease, because the lease that it reads may be old.
//!
//! **API server down.** Suppose that the API server is down, so that a healthy leader cannot renew its lease.
//! It can then get more time from its peers (§1.4). It notes the time and sends an announcement. Each peer
//! that receives the announcement confirms it, and starts no election for 7/10 of the lease duration. Once
//! every possible successor has confirmed, the leader may run until 2/10 of the duration after the noted
//! time. So the leader is due to stop half a lease duration before any election can start. This margin is
//! needed because clocks drift, and because the stop can be late: if the driver hangs, the supervisor needs
//! up to five seconds to kill PostgreSQL (§5).
//!
//! **Loss.** A failover may lose at most `maxLag` bytes, measured against the highest position that the
//! leader is known to have written. That position comes from the leader's announcements, from the record, or
//! from the end of the leader's WAL after a clean stop. A switchover loses nothing as long as a member with
//! all of that WAL is available (test `a_planned_successor_*`).

use std::collections::BTreeSet;
use std::time::Duration;

use crate::action::Purpose;
use crate::decision::Reason;
use crate::record::{LeaderId, Record};
use crate::rules::Rule;
use crate::settings::DurabilityMode;
use crate::types::{Instant, MemberName, Position};
use crate::view::{Primary, RecordView};
use crate::wait_reasons::Awaited;

use super::context::DecisionContext;
use super::divergence::agreement;
use super::switchover;
use super::votes::Vote;

/// The lease duration to write into the record of a new term, or `None` in quorum mode.
pub(super) fn lease_millis(ctx: &DecisionContext<'_>) -> Option<u64> {
    let settings = &ctx.view.settings;
    (settings.mode == DurabilityMode::Async)
        .then(|| u64::try_from(settings.lease.as_millis()).unwrap_or(u64::MAX).max(15_000))
}

/// Whether the leader's lease has certainly expired or was given up. Always true in quorum mode.
pub(super) fn may_elect(ctx: &mut DecisionContext<'_>) -> bool {
    let Some(millis) = ctx.record().lease_millis else { return true };
    note_end_of_log(ctx);
    if let Some(due) = full_copy_needed_until(ctx) {
        ctx.wake_at(due);
    }
    let leader_boot = ctx.record().leader.as_ref().map(|leader| leader.boot);
    let released = ctx.leader_peer().is_some_and(|peer| {
        let said = &peer.announcement;
        said.released && Some(said.boot) == leader_boot && said.record_epoch >= ctx.epoch()
    });
    if released || (ctx.record().names(ctx.me()) && ctx.excludes_older_lives()) {
        return true;
    }
    let RecordView::Known { changed_at, .. } = &ctx.view.record else { return false };
    let lease = changed_at.after(Duration::from_millis(millis.saturating_mul(5) / 4));
    let promised = Duration::from_millis(millis.saturating_mul(7) / 10);
    let granted = ctx.memory.heard_leading.map(|at| at.after(promised));
    let over = lease.max(granted.filter(|_| ctx.holds(Rule::KeepGrant)).unwrap_or(lease));
    if ctx.now >= over {
        return true;
    }
    ctx.wake_at(over);
    ctx.wait_for(Awaited::EndOfLease);
    false
}

/// Remembers when this member first learned where the leader's WAL ends. A leader reports that position after
/// it has stopped PostgreSQL.
fn note_end_of_log(ctx: &mut DecisionContext<'_>) {
    let Some(leader) = ctx.record().leader.as_ref().map(LeaderId::member) else { return };
    let (epoch, record) = (ctx.epoch(), ctx.record());
    let ended = ctx.memory.reports.get(&leader).is_some_and(|known| known.of_recorded_life(record));
    if ended && ctx.memory.ended_since.is_none_or(|(known, _)| known != epoch) {
        ctx.memory.ended_since = Some((epoch, ctx.now));
    }
}

/// Until the returned deadline, a switchover accepts only a successor that has all of the leader's WAL. The
/// deadline is `SWITCHOVER_TIMEOUT` after the start of the switchover. Once the leader has shut down, the
/// timeout starts again, because the shutdown may have been slow.
fn full_copy_needed_until(ctx: &DecisionContext<'_>) -> Option<Instant> {
    let announced = ctx.record().handover.as_ref().and(ctx.memory.switchover_since)?;
    let ended = ctx.memory.ended_since.filter(|(epoch, _)| *epoch == ctx.epoch()).map(|(_, at)| at);
    // While the other standbys hold back for a user's choice, that member must not win with less than theirs.
    let handover = ctx.record().handover.as_ref()?;
    let is_exclusive = handover.only_successor().is_some() || handover.to_site.is_some();
    let held_back = if is_exclusive { switchover::ONLY_SUCCESSOR_DELAY } else { Duration::ZERO };
    Some(ended.unwrap_or(announced).after(switchover::SWITCHOVER_TIMEOUT + held_back))
        .filter(|until| ctx.now < *until)
}

/// Whether a candidate whose WAL ends at `position` is at most `maxLag` behind the leader. `leader` is the
/// leader's own vote in this election, if there is one. That vote says where the leader's WAL ends. A vote
/// from a later life than the one in the record is only a lower bound of what the leader wrote.
///
/// During a switchover, until [`full_copy_needed_until`], the candidate must have all of that WAL. The
/// leader's vote then counts only if no older life of the leader can still lead (`recorded_life`). Without
/// this check, a replacement pod could vote while PostgreSQL still runs on the old node. That server could
/// write WAL that the vote does not include. `maxLag` applies all the same, because a human may declare the
/// old life stopped after it has written such WAL.
pub(super) fn is_within_max_lag(
    ctx: &DecisionContext<'_>,
    position: Position,
    leader: Option<&Vote>,
) -> bool {
    let has_all = leader.is_some_and(|vote| vote.recorded_life && vote.position <= position);
    if !has_all && full_copy_needed_until(ctx).is_some() && ctx.holds(Rule::PlannedHoldsAll) {
        return false;
    }
    let heard = ctx.memory.leader_flushed.filter(|(epoch, _)| *epoch == ctx.epoch()).map(|(_, at)| at);
    let lag_is_known = ctx.holds(Rule::LagIsKnown);
    let recorded = ctx.record().written.filter(|_| lag_is_known);
    let known = [heard, recorded, leader.map(|vote| vote.position.lsn)];
    match (known.into_iter().flatten().max(), agreement(ctx.record(), position)) {
        (Some(written), Some(held)) => written.0.saturating_sub(held.0) <= ctx.view.settings.max_lag_bytes,
        _ => !lag_is_known,
    }
}

/// Does nothing in production, where the lease counts only from a successful swap ([`crate::Memory::won`]).
/// If a simulator switches off `OwnLease` or `DeadlineBeforeRequest`, this function makes the lease count
/// from when the record was read, which is unsafe.
pub(super) fn observe_lease(ctx: &mut DecisionContext<'_>) {
    let (Some(version), rules) = (ctx.snapshot.version, &ctx.memory.rules) else { return };
    let forgotten = ctx.memory.lease_from.is_none() && !rules.hold(Rule::OwnLease);
    let news = ctx.memory.lease_from.as_ref().is_none_or(|(known, _)| known != version);
    if forgotten || (news && !rules.hold(Rule::DeadlineBeforeRequest)) {
        ctx.memory.lease_from = Some((version.clone(), ctx.now));
    }
}

/// When the leader must stop unless it renews its lease first.
fn lease_ends(ctx: &DecisionContext<'_>, millis: u64) -> Instant {
    let from = ctx.memory.lease_from.as_ref().map_or(Instant(0), |(_, at)| *at);
    from.after(Duration::from_millis(millis.saturating_mul(9) / 10))
}

/// When the leader must stop, unless it first renews its lease or all peers confirm a newer announcement.
pub(super) fn authority_ends_at(ctx: &DecisionContext<'_>) -> Option<Instant> {
    let millis = ctx.record().lease_millis?;
    let granted = ctx.memory.granted_at.map(|at| at.after(Duration::from_millis(millis / 5)));
    Some(lease_ends(ctx, millis).max(granted.unwrap_or_default()))
}

/// Finds this leader's latest announcement that every possible successor has confirmed, and stores its send
/// time in `granted_at`. Possible successors are the members in `settings.electable` and all other known
/// peers, because a peer may have newer settings that allow it to lead.
///
/// A passive peer is no successor. If the settings call it electable, it must answer all the same: once it is
/// silent, it may have come back as a spare.
pub(super) fn observe_confirmations(ctx: &mut DecisionContext<'_>) {
    let (now, turn) = (ctx.now, ctx.memory.decision_count);
    // A peer postpones elections only if the announcement says that this member leads. During this member's
    // first decision as the leader, the driver may still resend an older announcement that does not say so.
    // Confirmations therefore count only from the second consecutive decision as the leader.
    let again = std::mem::replace(&mut ctx.memory.last_leading_decision, turn) + 1 == turn;
    let announces_lead_since = ctx.memory.announces_lead_since.take().unwrap_or(now);
    ctx.memory.announces_lead_since = again.then_some(announces_lead_since);
    let me = &ctx.me().name;
    let asks_passive = !ctx.holds(Rule::PassiveNeedNotConfirm);
    let heard = ctx.view.peers.iter().filter(|(_, peer)| !peer.announcement.passive || asks_passive);
    let peers = ctx.view.settings.electable.iter().chain(heard.map(|(name, _)| name));
    let others: BTreeSet<&MemberName> = peers.filter(|name| *name != me).collect();
    let mut oldest = now;
    for name in &others {
        let Some(peer) = ctx.view.peers.get(*name) else { return };
        let confirmed = peer.confirmed_at.filter(|at| again && *at >= announces_lead_since);
        let is_harmless = peer.announcement.passive || peer.announcement.sealed_below <= ctx.epoch();
        let Some(at) = confirmed.filter(|_| is_harmless) else { return };
        oldest = oldest.min(at);
    }
    ctx.memory.granted_at = ctx.memory.granted_at.max(Some(oldest));
}

/// Whether the lease has expired. That can happen even before the leader has started PostgreSQL.
pub(super) fn lease_is_over(ctx: &DecisionContext<'_>) -> bool {
    ctx.record().lease_millis.is_some_and(|millis| ctx.now >= lease_ends(ctx, millis))
}

/// Renews the lease after a third of its duration, or at once if the record lacks the leader's WAL position.
pub(super) fn renew_lease(ctx: &mut DecisionContext<'_>, primary: &Primary) {
    let Some(millis) = ctx.record().lease_millis else { return };
    // An agent that does not know when it renewed the lease renews it at once.
    let renewed = ctx.memory.lease_from.as_ref().map(|(_, at)| at.after(Duration::from_millis(millis / 3)));
    if let Some(due) = renewed.filter(|due| ctx.now < *due && ctx.record().written.is_some()) {
        ctx.wake_at(due);
        return;
    }
    if ctx.may_swap() {
        ctx.because(Reason::Waiting { what: Awaited::RenewedLease });
        let next = Record { written: Some(primary.flushed), ..ctx.record().clone() };
        ctx.swap(next, Purpose::Renew);
    }
}
