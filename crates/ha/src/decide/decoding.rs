//! Halts logical decoding while a member's slot may overstate what the member has (§10, S9).
//!
//! Decoding waits for the physical slots of all *listed* members, which are those of the standby names. But a
//! clone advances its member's slot before there is a usable copy, and a new slot begins at the last
//! checkpoint. A consumer could then get a commit that no standby has.
//!
//! Every primary begins halted, because an advanced slot survives a restart and the agent's memory does not.
//! The leader announces which requests for a clone it allows, and no mere flag, because a member could act on
//! a late announcement of a halt that is over.

use crate::action::ServerAction;
use crate::announcement::{Announcement, Echo};
use crate::logical::Logical;
use crate::rules::Rule;
use crate::types::Incarnation;
use crate::view::{Gate, Names, Postgres, Primary, View};
use crate::wait_reasons::Awaited;

use super::context::DecisionContext;

/// `None` unless this member's decoding waits for standbys when it leads.
pub(crate) fn with_failover(view: &View) -> Option<&Logical> {
    view.logical.as_ref().filter(|logical| logical.can_fail_over)
}

/// Whether decoding may be running, and relying on the slots of the listed members.
pub(super) fn may_run(view: &View) -> bool {
    with_failover(view).is_some_and(|logical| logical.is_halted != Some(true))
}

/// The members that are listed or about to be. If the names are unknown, they may be any electorate's.
fn listed(ctx: &DecisionContext<'_>, primary: &Primary) -> Vec<Incarnation> {
    let count = if primary.names == Names::Unknown { usize::MAX } else { 1 };
    let electorates = ctx.record().electorates.iter().rev().take(count);
    let mut listed: Vec<_> = electorates.flat_map(|it| &it.members).map(|it| it.incarnation).collect();
    if let Names::Quorum { members, .. } = &primary.names {
        listed.extend(members);
    }
    listed
}

/// Whether the slot of `member` must not get ahead of the member now.
pub(super) fn relies_on(ctx: &DecisionContext<'_>, primary: &Primary, member: Incarnation) -> bool {
    may_run(ctx.view) && listed(ctx, primary).contains(&member)
}

/// Halts or resumes the leader's decoding, and answers the requests for clones.
pub(super) fn halt_or_resume(ctx: &mut DecisionContext<'_>, primary: &Primary) {
    let Some(logical) = with_failover(ctx.view) else { return };
    let was_running = logical.is_halted == Some(false);
    let halt = primary.gate == Gate::Closed
        || listed(ctx, primary).into_iter().any(|member| needs_halt(ctx, primary, member, was_running));
    let has_names = primary.names != Names::Unknown;
    if logical.is_halted != Some(halt) && has_names {
        ctx.order(ServerAction::HaltDecoding { halt });
    }
    let allowed = ctx.fresh_peers().filter_map(|said| {
        let request = Echo { boot: said.boot, sent_at: said.wants_clone_since? };
        (!relies_on(ctx, primary, said.member.incarnation)).then(|| (said.member.name.clone(), request))
    });
    ctx.out.allowed_clones = allowed.collect();
}

/// A halt ends only when both sides say that the member streams. So the agent need not remember its cause.
fn needs_halt(ctx: &DecisionContext<'_>, primary: &Primary, member: Incarnation, was_running: bool) -> bool {
    let peers = ctx.view.peers.values().filter(|peer| peer.announcement.member.incarnation == member);
    let said = peers.max_by_key(|peer| peer.heard_at).map(|peer| &peer.announcement);
    if !primary.prepared.contains(&member) || said.is_some_and(|said| said.wants_clone_since.is_some()) {
        return true;
    }
    let streams = primary.walsenders.get(&member).is_some_and(|it| it.streaming && it.flushed.is_some());
    if was_running {
        let healthy_at = ctx.memory.standbys.get(&member).map_or(ctx.epoch_seen_at(), |it| it.healthy_at);
        !streams && ctx.now.since(healthy_at) >= ctx.view.settings.shrink_after
    } else {
        !streams || said.is_none_or(|said| said.streams_from.as_ref() != Some(ctx.me()))
    }
}

/// A member asks for a clone until it streams again.
pub(super) fn observe_own_stream(ctx: &mut DecisionContext<'_>) {
    let has_copy = match &ctx.view.postgres {
        Postgres::Standby(standby) => standby.streaming && ctx.memory.diverged_since.is_none(),
        Postgres::Primary(_) => true,
        _ => false,
    };
    if has_copy {
        ctx.memory.wants_clone_since = None;
    }
}

/// Whether this member may begin a clone. If it may be listed, it first asks the leader. The answer repeats
/// the request, because the halt for an earlier request may be over.
pub(super) fn may_clone(ctx: &mut DecisionContext<'_>) -> bool {
    let Some(allowed) = ctx.leader_peer().and_then(|peer| peer.announcement.allowed_clones.as_ref()) else {
        return true;
    };
    let mut counted = ctx.record().electorates.iter().flat_map(|electorate| &electorate.members);
    if !counted.any(|it| it.incarnation == ctx.me().incarnation) || !ctx.holds(Rule::CloneAfterHalt) {
        return true;
    }
    let request = Echo { boot: ctx.view.boot, sent_at: *ctx.memory.wants_clone_since.get_or_insert(ctx.now) };
    let is_allowed = allowed.get(&ctx.me().name) == Some(&request);
    if !is_allowed {
        ctx.wait_for(Awaited::HaltedDecoding);
    }
    is_allowed
}

/// Whether a switchover to the sender of `said` is known to keep every slot that can be kept.
pub(super) fn has_all_slots(view: &View, said: &Announcement) -> bool {
    with_failover(view)
        .is_none_or(|it| it.valid_slots.as_ref().is_some_and(|valid| valid.is_subset(&said.ready_slots)))
}

/// A slot of this leader that a switchover to the sender of `said` would lose.
pub(super) fn missing_slot<'a>(view: &'a View, said: &Announcement) -> Option<&'a String> {
    with_failover(view)?.valid_slots.as_ref()?.iter().find(|slot| !said.ready_slots.contains(*slot))
}
