//! Makes a standby site the active one: after its partner's switchover, or because a user promotes it.

use std::cmp::Reverse;
use std::time::Duration;

use super::catch_up::{self, STORE_PATIENCE};
use super::{amend, copy, has_passed, open_request, partner_check, rank};
use crate::decide::context::DecisionContext;
use crate::decide::{forced_promotion, new_term::next_term, votes::collect_votes};
use crate::record::HISTORY_KEPT;
use crate::site::{
    CopyState, EndNotice, Feed, SiteAnswer, SiteProgress, SiteRecord, SiteRequest, SiteRequestKind, SiteView,
    StartNotice, Takeover,
};
use crate::{
    Announcement, Awaited, Condition, Epoch, HistoryEntry, Instant, MemberName, Phase, Position, Purpose,
    Reason, Record, Rule, ServerAction, Standby, Timeline,
};

const WAIT_FOR_SEALS: Duration = Duration::from_secs(3);
/// For a peer that has, or may soon have, a better copy than this member.
const WAIT_FOR_BETTER: Duration = Duration::from_secs(60);

/// Returns whether this member takes part in a takeover, so that its copy must stay.
pub(super) fn stands(ctx: &mut DecisionContext<'_>, site: &SiteRecord, standby: &Standby) -> bool {
    let Some(facts) = ctx.view.site.as_deref() else { return false };
    let can_lead =
        ctx.is_electable() && ctx.view.volume.fault.is_none() && ctx.view.promise.tenure().is_some();
    let promotion =
        open_request(ctx).map(|(request, _)| request).filter(|it| it.kind != SiteRequestKind::Switchover);
    let offer = site.notices.end.as_ref().filter(|it| it.successor == ctx.record().cluster_uid);
    let has_all = offer.is_some_and(|offer| has_all_wal(ctx, facts, standby, offer));
    let sealed_at = ctx.memory.sealed_since.map(|(_, at)| at);
    ctx.out.site.unblocks_replay = can_lead && offer.is_some();
    if promotion.is_some()
        && ctx.is_electable()
        && let Some(fault) = ctx.view.volume.fault
    {
        // The volume may recover, so its copy stays. A new epoch would void the request for the peers too.
        ctx.because(Reason::VolumeFaulty { fault });
        return true;
    }
    if !can_lead || (!has_all && promotion.is_none()) {
        if sealed_at.is_some() {
            // Only a new epoch lets the feed go on.
            amend(ctx, ctx.epoch().next(), |_| {});
        }
        return false;
    }
    ctx.wait_for(Awaited::Takeover);
    let promotion = promotion.filter(|_| !has_all);
    let Some(sealed_at) = sealed_at else {
        if promotion.is_none_or(|request| catch_up::advance(ctx, site, standby, request)) {
            ctx.order(ServerAction::Seal { below: ctx.epoch().next() });
        }
        return true;
    };
    let Some(end) = standby.end else { return true };
    let is_ready = match promotion {
        Some(request) => {
            !awaits_catch_up(ctx, end, sealed_at) && partner_check::still_passes(ctx, &facts.group, request)
        }
        None => has_listed_again(ctx, facts, sealed_at) && !awaits_peers(ctx, end, sealed_at),
    };
    if is_ready && promotion.is_some() && catch_up::must_repeat(ctx, facts) {
        // Only a new epoch lets the feed go on, and it must not void the request.
        let epoch = ctx.epoch();
        amend(ctx, epoch.next(), |site| site.carried_from = Some(epoch));
    } else if is_ready {
        swap_to_lead(ctx, facts, standby, end, promotion);
    }
    true
}

/// Whether the copy ends exactly where the partner stopped for its switchover.
fn has_all_wal(ctx: &DecisionContext<'_>, facts: &SiteView, standby: &Standby, offer: &EndNotice) -> bool {
    let fed = if let Feed::Running { end } = facts.feed { Some(end) } else { None };
    ctx.out.site.state == Some(CopyState::Following)
        && (standby.end.or(fed) == Some(offer.end) || !ctx.holds(Rule::TakeOverAtEnd))
}

/// Whether a sealed member holds back its promotion. No timer runs while a peer catches up.
fn awaits_catch_up(ctx: &mut DecisionContext<'_>, end: Position, sealed_at: Instant) -> bool {
    if catch_up::better_peer_holds_back(ctx, end)
        || catch_up::peer_may_get_further(ctx)
        || catch_up::peer_rescues(ctx)
    {
        ctx.memory.site.promotion.waited_at = Some(ctx.now);
        return true;
    }
    let since = ctx.memory.site.promotion.waited_at.unwrap_or(sealed_at);
    catch_up::awaits_surveys(ctx) || awaits_peers(ctx, end, since)
}

/// The partner may have been promoted since its end notice, because nobody took over.
fn has_listed_again(ctx: &mut DecisionContext<'_>, facts: &SiteView, since: Instant) -> bool {
    ctx.out.site.list_after = Some(since);
    facts.group.all_listed_at >= Some(since)
        || (facts.group.any_listed_at >= Some(since) && has_passed(ctx, since.after(STORE_PATIENCE)))
}

/// Whether a peer with a better copy, or a preferred one with an equal copy, still has time to take over.
fn awaits_peers(ctx: &mut DecisionContext<'_>, end: Position, since: Instant) -> bool {
    let settings = &ctx.view.settings;
    let tenure = ctx.view.promise.tenure();
    let mine = rank::own_at(ctx, end);
    let preference =
        |name: &MemberName| (!settings.is_leaving(name), settings.priority(name), Reverse(name.clone()));
    let patience_for = |said: &Announcement| {
        let report = said.report.as_ref().filter(|it| it.sealed_below > ctx.epoch());
        match report.map(|report| rank::of_peer_at(ctx, said, report.position)) {
            Some(theirs) if theirs > mine => Some(WAIT_FOR_BETTER),
            Some(theirs) => (theirs == mine && preference(&said.member.name) > preference(&ctx.me().name))
                .then_some(WAIT_FOR_SEALS),
            None if rank::of_peer(ctx, said) > Some(mine) => Some(WAIT_FOR_BETTER),
            None if said.site.tenure.as_ref() == tenure && said.flushed > Some(end.lsn) => {
                Some(WAIT_FOR_BETTER)
            }
            None if ctx.out.site.state == Some(CopyState::Following) => Some(WAIT_FOR_SEALS),
            None => Some(WAIT_FOR_BETTER),
        }
    };
    let able = ctx.active_peers().filter(|said| {
        catch_up::is_able(ctx, said) && said.condition != Condition::Cloning && !said.volume.unusable
    });
    let patience = able.filter_map(patience_for).max();
    patience.is_some_and(|patience| !has_passed(ctx, since.after(patience)))
}

fn swap_to_lead(
    ctx: &mut DecisionContext<'_>,
    facts: &SiteView,
    standby: &Standby,
    end: Position,
    promotion: Option<SiteRequest>,
) {
    let Some((_, forks)) = facts.forks.as_ref().filter(|(timeline, _)| *timeline == end.timeline) else {
        return copy::order_measurement(ctx);
    };
    let promise = &ctx.view.promise;
    let mut votes = collect_votes(ctx);
    votes.retain(|member, vote| {
        vote.position == end
            && ctx
                .fresh_peers()
                .any(|said| said.member == *member && said.site.tenure.as_ref() == promise.tenure())
    });
    let mut next = Record {
        phase: Phase::Active,
        system_identifier: promise.system_identifier,
        history: history_of(forks, end.timeline),
        history_count: ctx.record().history_count,
        ..next_term(ctx, standby, &votes, end)
    };
    next.remember_term(Some(end.timeline));
    begin_tenure(ctx, &mut next, end, promotion.is_some());
    if let Some((site, (request, _))) = next
        .site
        .as_mut()
        .zip(ctx.memory.site.request.filter(|(it, _)| ctx.record().admits_site_request(it.epoch)))
    {
        let outcome = promotion.and_then(|_| catch_up::outcome(ctx, facts));
        site.answer = Some(SiteAnswer { promotion: outcome, ..SiteAnswer::new(request, None) });
    }
    if promotion.is_some() {
        forced_promotion::swap_to_win(ctx, next, &votes, end);
    } else {
        forced_promotion::rely_on_own_copy(ctx, &mut next, &votes, end);
        ctx.swap(next, Purpose::Site);
    }
}

/// The partner's epochs are unknown, so its timelines get the epoch 0.
fn history_of(forks: &[Position], last: Timeline) -> Vec<HistoryEntry> {
    let children = forks.iter().skip(1).map(|fork| fork.timeline).chain([last]);
    let entry = |(fork, timeline): (&Position, _)| HistoryEntry {
        epoch: Epoch(0),
        timeline,
        fork_lsn: Some(fork.lsn),
        parent: Some(fork.timeline),
    };
    forks.iter().zip(children).skip(forks.len().saturating_sub(HISTORY_KEPT)).map(entry).collect()
}

fn begin_tenure(ctx: &DecisionContext<'_>, next: &mut Record, end: Position, is_forced: bool) {
    let Some((site, copy)) = next.site.as_mut().zip(ctx.view.promise.site.copy.as_ref()) else { return };
    let step = if is_forced && ctx.holds(Rule::PromoteOutranks) { 2 } else { 1 };
    let name = ctx.view.site.as_ref().map_or(&copy.site, |facts| &facts.name);
    site.notices = copy
        .forked_at(end, site.notices.start.tenure.number.saturating_add(step), &next.cluster_uid, name)
        .into();
    site.carried_from = None;
    site.progress = SiteProgress::took_over(Takeover { epoch: next.epoch, is_forced, has_served: false });
}

/// Whether a leader with this log would make the published fork untrue.
pub(in crate::decide) fn lacks_fork(ctx: &DecisionContext<'_>, end: Position) -> bool {
    ctx.record().start_notice().and_then(StartNotice::fork).is_some_and(|fork| end < fork)
        && ctx.holds(Rule::WinnerHasFork)
}

/// Forcing such a member begins a new tenure.
pub(in crate::decide) fn fork_anew_if_short(ctx: &DecisionContext<'_>, next: &mut Record, end: Position) {
    if lacks_fork(ctx, end) {
        begin_tenure(ctx, next, end, true);
    }
}
