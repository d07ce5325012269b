//! A planned change of leader, and the end of the leader's pod (§4 "planned switchover", K3, K16).
//!
//! The leader names its successor in the record, stops cleanly, seals itself, and reports the end of its
//! shutdown checkpoint. That report alone satisfies its electorates, so one standby that holds everything wins
//! at once. Naming the successor beforehand lets it prepare while the leader stops, and the others let it go
//! first.
//!
//! Without a possible successor, no leader stops because a user asks for it. The leader of a terminating pod
//! stops anyway.

use std::cmp::Reverse;
use std::time::Duration;

use crate::action::{Purpose, RouteAction, ServerAction, StopMode};
use crate::decision::Reason;
use crate::record::{Handover, Record};
use crate::types::{Lsn, MemberId, MemberName};
use crate::view::Primary;
use crate::wait_reasons::Awaited;

use super::context::DecisionContext;

/// How long the successor may take before the old leader leads on.
pub(super) const BOUND: Duration = Duration::from_secs(10);
/// Pause after a switchover that failed.
const AGAIN: Duration = Duration::from_secs(30);
/// How far behind the successor may be when the stop begins. The stop sends it the rest.
const NEAR: u64 = 16 << 20;

/// The successor: of the members that could take over at once, the one that the user prefers. In quorum mode it
/// must be in the electorate. The stop sends it the WAL that it lacks.
///
/// Clients would wait while the successor replays a backlog, so no switchover begins with such a member unless the
/// leader terminates.
fn find_successor(ctx: &DecisionContext<'_>, primary: &Primary) -> Option<MemberName> {
    let newest = ctx.record().current_electorate()?;
    let settings = &ctx.view.settings;
    let is_decided = ctx.view.terminating || ctx.record().handover.is_some();
    let is_near = |at: Lsn| primary.flushed.0.saturating_sub(at.0) <= NEAR;
    let has_backlog = |member: &MemberId| {
        let replayed = primary.walsenders.get(&member.incarnation).and_then(|sender| sender.replayed);
        replayed.is_some_and(|at| !is_near(at))
    };
    let able = ctx.fresh_peers().filter(|said| {
        (newest.members.contains(&said.member) || ctx.record().has_lease())
            && !said.terminating
            && !settings.is_leaving(&said.member.name)
            && settings.electable.contains(&said.member.name)
            && said.sealed_below <= ctx.epoch()
            && (is_decided || !has_backlog(&said.member))
            && primary
                .walsenders
                .get(&said.member.incarnation)
                .is_some_and(|sender| sender.streaming && sender.flushed.is_some_and(is_near))
    });
    able.map(|said| (has_backlog(&said.member), &said.member.name))
        .min_by_key(|&(has_backlog, name)| {
            (has_backlog, Reverse(settings.priority(name)), name.ordinal(), name)
        })
        .map(|(_, name)| name.clone())
}

/// Switches over when that is wanted and possible. True when nothing else is left to do.
pub(super) fn switch_over(ctx: &mut DecisionContext<'_>, primary: &Primary) -> bool {
    let view = ctx.view;
    let terminating = view.terminating;
    let announced = ctx.record().handover.is_some();
    if !(terminating || announced || view.settings.is_leaving(&ctx.me().name)) {
        ctx.memory.switchover_since = None;
        return false;
    }
    let (now, failed) = (ctx.now, ctx.memory.switchover_failed);
    if !terminating && let Some(again) = failed.map(|at| at.after(AGAIN)).filter(|again| now < *again) {
        ctx.wait_for(Awaited::NextSwitchover);
        ctx.wake_at(again);
        if announced {
            cancel_switchover(ctx);
        }
        return false;
    }
    let to = ctx.record().handover.as_ref().and_then(|handover| handover.to.as_ref());
    if !terminating && to == Some(&ctx.me().name) {
        // This member leads already.
        cancel_switchover(ctx);
        return false;
    }
    let since = *ctx.memory.switchover_since.get_or_insert(now);
    let successor = find_successor(ctx, primary);
    if announced && (successor.is_some() || terminating) {
        ctx.because(Reason::HandingOver);
        ctx.order(ServerAction::Stop { mode: StopMode::Fast });
        return true;
    }
    if announced {
        if now.since(since) >= BOUND {
            ctx.memory.switchover_failed = Some(now);
            cancel_switchover(ctx);
        } else {
            ctx.wake_at(since.after(BOUND));
            ctx.wait_for(Awaited::Successor);
        }
        return false;
    }
    if successor.is_some() {
        if ctx.may_swap() {
            ctx.because(Reason::HandingOver);
            let next = Record { handover: Some(Handover { to: successor }), ..ctx.record().clone() };
            ctx.swap(next, Purpose::Handover);
        } else if terminating && now.since(since) >= BOUND {
            ctx.because(Reason::Terminating);
            ctx.order(ServerAction::Stop { mode: StopMode::Fast });
            return true;
        }
        return false;
    }
    if terminating {
        let nobody = view.settings.electable.iter().all(|name| *name == ctx.me().name)
            || ctx.fresh_peers().all(|said| said.terminating);
        if nobody || now.since(since) >= BOUND {
            ctx.because(Reason::Terminating);
            ctx.order(RouteAction::Retract);
            ctx.order(ServerAction::Stop { mode: StopMode::Fast });
            return true;
        }
        ctx.wake_at(since.after(BOUND));
    }
    ctx.wait_for(Awaited::Successor);
    false
}

fn cancel_switchover(ctx: &mut DecisionContext<'_>) {
    if ctx.may_swap() {
        let next = Record { handover: None, ..ctx.record().clone() };
        ctx.swap(next, Purpose::Handover);
    }
}
