//! Brings a promoted site to the furthest point that an answering store held at the request.
//!
//! Each member that could lead replays what it can. If only a backup leads further, one member at a time
//! restores it, and the best copy stays promotable. Only a store that is silent is given up by a timer.

use std::time::Duration;

use super::replacement::{self, TURN_DELAY};
use super::{has_passed, partner_check, rank};
use crate::decide::context::DecisionContext;
use crate::site::{
    CatchUp, CatchUpNews, CatchUpOrder, CatchUpStep, CopyState, PromotionFigures, PromotionOutcome,
    Shortfall, SiteRecord, SiteRequest, SiteRequestKind, SiteView, Staging, StoreOffer,
};
use crate::{Announcement, Epoch, Incarnation, Instant, Position, Rule, Standby};

/// How long a store may be silent before a takeover goes on without it.
pub(super) const STORE_PATIENCE: Duration = Duration::from_secs(10);
/// How long a peer's word that it catches up holds. A few lost announcements must not waste a long restore.
const NEWS_LIFETIME: Duration = Duration::from_secs(30);

/// What a member remembers of the promotion in one epoch.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PromotionMemory {
    /// The epoch of the request, and since when this member has known it.
    request: Option<(Epoch, Instant)>,
    /// Since when this member has announced `Restoring` without a break.
    restoring_since: Option<Instant>,
    /// When the latest check for a serving partner began.
    pub(super) checked_since: Option<Instant>,
    /// Whether that check has found the partner silent.
    pub(super) is_checked: bool,
    /// When this member last waited for a peer that catches up.
    pub(super) waited_at: Option<Instant>,
    /// The peer that last showed a better copy. It shows none while it exchanges that for a staged one.
    better_peer: Option<Incarnation>,
    /// The promise's `damaged_wal_end` when this member last worked on its catch-up.
    known_damage: Option<Position>,
}

/// Orders the surveys, and chooses the step that the stores' offers call for. This runs in every state of the
/// server, so that the peers also wait while it is restored or starts.
pub(super) fn begin(ctx: &mut DecisionContext<'_>) {
    let epoch = ctx.epoch();
    if ctx.memory.site.promotion.request.is_some_and(|(of, _)| of != epoch) {
        ctx.memory.site.promotion = PromotionMemory::default();
    }
    let Some(facts) = ctx.view.site.as_deref() else { return };
    let is_asked = facts.request.is_some_and(|it| {
        ctx.record().admits_site_request(it.epoch) && it.kind != SiteRequestKind::Switchover
    });
    if !is_asked || !ctx.is_electable() {
        return;
    }
    if ctx.view.volume.fault.is_some() {
        // The surveys end without an order. When the volume recovers, the stores get their time to answer anew.
        ctx.memory.site.promotion = PromotionMemory::default();
        return;
    }
    let (_, since) = *ctx.memory.site.promotion.request.get_or_insert((epoch, ctx.now));
    let step = choose_step(ctx, facts, since);
    if step != CatchUpStep::Waiting {
        ctx.memory.site.promotion.restoring_since = None;
    }
    // A moment in which the server does not answer must not cancel the staging.
    let is_staging = ctx.memory.site.promotion.restoring_since.is_some();
    let step = if is_staging { CatchUpStep::Restoring } else { step };
    ctx.out.site.catch_up = Some(CatchUpOrder { since, step });
    ctx.out.site.list_after = Some(ctx.memory.site.promotion.checked_since.unwrap_or(since));
}

fn choose_step(ctx: &mut DecisionContext<'_>, facts: &SiteView, since: Instant) -> CatchUpStep {
    if ctx.memory.sealed_since.is_some() {
        return CatchUpStep::Sealing;
    }
    let ends_on_timer =
        facts.skips_wait || (!ctx.holds(Rule::DrainEachStore) && facts.group.all_listed_at < Some(since));
    if ends_on_timer && has_passed(ctx, since.after(STORE_PATIENCE)) {
        return CatchUpStep::Sealing;
    }
    let Some(found) = facts.catch_up.as_ref().filter(|it| it.since == since) else {
        return CatchUpStep::Searching;
    };
    if !facts.skips_wait && found.has(StoreOffer::Wal) {
        CatchUpStep::Replaying
    } else if found.last_heard_at().is_some_and(|at| !has_passed(ctx, at.after(STORE_PATIENCE)))
        && ctx.memory.site.promotion.restoring_since.is_none()
    {
        // This store may have the WAL that spares the restore.
        CatchUpStep::Searching
    } else if facts.skips_wait || !found.has(StoreOffer::Backup) || !ctx.holds(Rule::RestoreBeforePromotion) {
        CatchUpStep::Sealing
    } else if ctx.view.promise.has_whole_copy() {
        CatchUpStep::Waiting
    } else {
        CatchUpStep::Restoring
    }
}

/// Takes a running copy one step further. Returns true once it gets no further, and may be sealed.
pub(super) fn advance(
    ctx: &mut DecisionContext<'_>,
    site: &SiteRecord,
    standby: &Standby,
    request: SiteRequest,
) -> bool {
    let Some(facts) = ctx.view.site.as_deref() else { return false };
    let Some(CatchUpOrder { since, mut step }) = ctx.out.site.catch_up else { return false };
    if !partner_check::passes(ctx, &facts.group, request) {
        return false;
    }
    ctx.out.site.unblocks_replay = true;
    ctx.memory.site.promotion.known_damage = ctx.view.promise.damaged_wal_end;
    if matches!(step, CatchUpStep::Waiting | CatchUpStep::Restoring) {
        step = replace_copy(ctx, site, facts, standby);
        ctx.out.site.catch_up = Some(CatchUpOrder { since, step });
    }
    // A store may hold the notice of a later tenure, which the new one must outrank.
    step == CatchUpStep::Sealing
        && (facts.group.all_listed_at >= Some(since) || has_passed(ctx, since.after(STORE_PATIENCE)))
}

/// Works towards replacing the copy by a backup that gets further. Returns the step to announce.
fn replace_copy(
    ctx: &mut DecisionContext<'_>,
    site: &SiteRecord,
    facts: &SiteView,
    standby: &Standby,
) -> CatchUpStep {
    if ctx.out.site.state == Some(CopyState::AwaitsRescue) {
        if surveys(ctx).is_some_and(|it| it.rescue_failed) {
            return CatchUpStep::Sealing;
        }
        replacement::mend(ctx, site, standby);
        return CatchUpStep::Rescuing;
    }
    if peers_with_news(ctx).any(|(said, news)| goes_first(ctx, said, news.step)) {
        ctx.memory.site.promotion.restoring_since = None;
        return CatchUpStep::Waiting;
    }
    let since = *ctx.memory.site.promotion.restoring_since.get_or_insert(ctx.now);
    match facts.staging {
        Staging::Ready => replacement::install_staged_copy(ctx),
        // After the delay, two members cannot each take the other for the one that keeps its copy.
        Staging::NoRoom if has_passed(ctx, since.after(TURN_DELAY)) => return restore_in_place(ctx, standby),
        Staging::NoRoom | Staging::Incomplete => {}
    }
    CatchUpStep::Restoring
}

/// Whether this member leaves the next attempt to a peer. A restore that has begun yields only to another.
fn goes_first(ctx: &DecisionContext<'_>, said: &Announcement, step: CatchUpStep) -> bool {
    let has_begun = ctx.memory.site.promotion.restoring_since.is_some();
    let has_lower_name = said.member.name < ctx.me().name;
    match step {
        CatchUpStep::Restoring => !has_begun || has_lower_name || said.volume.unusable,
        CatchUpStep::Replaying => !has_begun,
        CatchUpStep::Waiting => !has_begun && has_lower_name && said.site.state.is_some(),
        CatchUpStep::Searching | CatchUpStep::Rescuing | CatchUpStep::Sealing => false,
    }
}

/// Gives up the copy for the restore, but only while a peer keeps one that is as good.
fn restore_in_place(ctx: &mut DecisionContext<'_>, standby: &Standby) -> CatchUpStep {
    let promise = &ctx.view.promise;
    let mine = rank::own(ctx, standby);
    let is_at_rest = |news: &CatchUpNews| matches!(news.step, CatchUpStep::Waiting | CatchUpStep::Sealing);
    let keeps_copy = |said: &Announcement| {
        is_able(ctx, said)
            && said.site.state.is_some()
            && said.site.catch_up.as_deref().is_some_and(is_at_rest)
            && mine.is_some()
            && rank::of_peer(ctx, said) >= mine
    };
    if promise.promotion_source(ctx.record()) != ctx.record().start_notice() {
        // After the partner's upgrade, nothing would repeat a restore that has failed.
        CatchUpStep::Sealing
    } else if ctx.active_peers().any(keeps_copy) {
        replacement::order_restore(ctx);
        CatchUpStep::Restoring
    } else if peers_with_news(ctx).all(|(_, news)| is_at_rest(news)) {
        CatchUpStep::Sealing
    } else {
        CatchUpStep::Restoring
    }
}

/// Whether an unsealed peer is on its way to the end of a store that this member has not drained. A member
/// that has drained them all thus never waits for another's restore.
pub(super) fn peer_may_get_further(ctx: &DecisionContext<'_>) -> bool {
    let is_settled =
        |store: &String, said: &Announcement| match surveys(ctx).and_then(|it| it.stores.get(store)) {
            Some(StoreOffer::Drained) => true,
            // A peer without a copy restores any backup, also one that leads no further than this copy.
            Some(StoreOffer::OutOfReach) => said.volume.unusable,
            _ => false,
        };
    ctx.view.site.as_ref().is_some_and(|facts| !facts.skips_wait)
        && peers_with_news(ctx).any(|(said, news)| {
            said.report.as_ref().is_none_or(|it| it.sealed_below <= ctx.epoch())
                && !news.stores.iter().all(|store| is_settled(store, said))
        })
}

/// Whether a peer with a better copy holds back for a restore or replay, its own or a third member's. If the
/// wait for that peer ran out meanwhile, the site would take over with older data than it has.
pub(super) fn better_peer_holds_back(ctx: &mut DecisionContext<'_>, end: Position) -> bool {
    let mine = Some(rank::own_at(ctx, end));
    let better = ctx.active_peers().find(|said| is_able(ctx, said) && rank::of_peer(ctx, said) > mine);
    let better = better.map(|said| said.member.incarnation).or(ctx.memory.site.promotion.better_peer);
    ctx.memory.site.promotion.better_peer = better;
    ctx.view.site.as_ref().is_some_and(|facts| !facts.skips_wait)
        && peers_with_news(ctx).any(|(said, _)| Some(said.member.incarnation) == better)
        && peers_with_news(ctx)
            .any(|(_, news)| matches!(news.step, CatchUpStep::Restoring | CatchUpStep::Replaying))
}

/// Whether a peer is about to archive commits that only it has. After the takeover it would be cloned anew.
pub(super) fn peer_rescues(ctx: &DecisionContext<'_>) -> bool {
    ctx.view.site.as_ref().is_some_and(|facts| !facts.skips_wait)
        && peers_with_news(ctx).any(|(said, news)| {
            said.site.state == Some(CopyState::AwaitsRescue) && news.step != CatchUpStep::Sealing
        })
}

/// Whether a peer could lead once it has a copy.
pub(super) fn is_able(ctx: &DecisionContext<'_>, said: &Announcement) -> bool {
    ctx.may_lead(&said.member.name) && !said.terminating && !said.volume.is_disabled()
}

/// The peers that work on the promotion. One with damaged WAL counts, because its restore mends that.
fn peers_with_news<'a>(
    ctx: &'a DecisionContext<'a>,
) -> impl Iterator<Item = (&'a Announcement, &'a CatchUpNews)> {
    let heard = ctx.view.peers.values().filter(move |peer| ctx.now.since(peer.heard_at) <= NEWS_LIFETIME);
    heard
        .map(|peer| &peer.announcement)
        .filter(move |said| {
            said.record_epoch == ctx.epoch() && ctx.may_lead(&said.member.name) && !said.terminating
        })
        .filter_map(|said| Some((said, said.site.catch_up.as_deref()?)))
}

fn surveys<'a>(ctx: &DecisionContext<'a>) -> Option<&'a CatchUp> {
    let order = ctx.out.site.catch_up?;
    ctx.view.site.as_ref()?.catch_up.as_ref().filter(|it| it.since == order.since)
}

/// Whether a sealed copy has lost WAL that no catch-up has tried to make up for, while a store holds more.
/// The seal may also have been for a switchover. A promotion is repeated only once, so that it ends.
pub(super) fn must_repeat(ctx: &DecisionContext<'_>, facts: &SiteView) -> bool {
    ctx.view.promise.damaged_wal_end > ctx.memory.site.promotion.known_damage
        && !facts.skips_wait
        && ctx.record().carried_promotion().is_none()
        && outcome(ctx, facts).is_some_and(|it| it.shortfall.is_some())
}

/// What the record will say of a takeover with this member's copy.
pub(super) fn outcome(ctx: &DecisionContext<'_>, facts: &SiteView) -> Option<PromotionOutcome> {
    let found = surveys(ctx)?;
    let cause = if facts.skips_wait {
        Shortfall::Skipped
    } else if found.rescue_failed {
        Shortfall::RescueFailed
    } else if facts.staging == Staging::NoRoom {
        Shortfall::NoRoom
    } else {
        Shortfall::OutOfReach
    };
    let holds_more = [StoreOffer::Wal, StoreOffer::Backup, StoreOffer::OutOfReach];
    Some(PromotionOutcome {
        shortfall: holds_more.into_iter().any(|offer| found.has(offer)).then_some(cause),
        has_silent_store: found.last_heard_at().is_some(),
        figures: PromotionFigures { bytes_left: None, ..found.figures },
    })
}

/// Whether an agent that has restarted after its seal still waits for the surveys. Without them, it would
/// report that nothing was left behind.
pub(super) fn awaits_surveys(ctx: &mut DecisionContext<'_>) -> bool {
    let Some(order) = ctx.out.site.catch_up else { return false };
    surveys(ctx).is_none_or(|it| it.last_heard_at().is_some())
        && !has_passed(ctx, order.since.after(STORE_PATIENCE))
}
