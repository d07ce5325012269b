//! The rules for standby sites (§13).
//!
//! Without a forced promotion, at most one site accepts writes, and a switchover loses no commit (D1).
//! After one, the replaced site stops when it reads of that, and keeps its copies until their commits are
//! restorable (D2).

mod catch_up;
mod copy;
mod departure;
mod first_tenure;
mod partner_check;
mod rank;
mod replacement;
mod resignation;
mod standby_site;
mod switchover;
mod takeover;

use super::context::DecisionContext;
use crate::site::{
    SiteAnswer, SiteNews, SiteOrders, SiteProgress, SiteRecord, SiteRefusal, SiteRequest, Takeover,
};
use crate::{Condition, Epoch, Gate, Instant, Primary, Purpose, Record, View};

pub(super) use copy::may_follow_earlier_tenure;
pub(super) use first_tenure::{begin_unconfirmed, is_unconfirmed, may_create_data};
pub(super) use replacement::restore_copy;
pub(super) use resignation::awaits_listing;
pub(super) use switchover::stops_for_switchover;
pub(super) use takeover::{fork_anew_if_short, lacks_fork};

#[derive(Debug, Clone, Default)]
pub(crate) struct SiteMemory {
    /// This life has led, or has heard a serving leader.
    has_seen_leader: bool,
    /// When this member, as the leader, first saw that `spec.site` was removed.
    departing_since: Option<Instant>,
    /// The last request that this member has worked on, and since when.
    request: Option<(SiteRequest, Instant)>,
    stranded_since: Option<Instant>,
    promotion: catch_up::PromotionMemory,
}

/// Decides for a member whose site or copy is not ready for the usual rules. Returns false if both are.
pub(super) fn overrides_role(ctx: &mut DecisionContext<'_>) -> bool {
    ctx.memory.site.has_seen_leader |=
        ctx.names_this_life() || ctx.fresh_peers().any(|said| said.condition == Condition::Leading);
    departure::forget_withdrawn_removal(ctx);
    let Some(site) = ctx.record().site.as_deref() else { return false };
    if ctx.record().is_standby_site() {
        standby_site::follow(ctx, site);
        return true;
    }
    resignation::resigns(ctx, site)
        || copy::enters_tenure(ctx, &site.notices.start)
        || switchover::ends_tenure(ctx, site)
}

/// The duties of a running leader.
pub(super) fn lead(ctx: &mut DecisionContext<'_>, primary: &Primary) {
    let Some(site) = ctx.record().site.as_deref() else { return first_tenure::begin_with_data(ctx) };
    if site.progress.is_unconfirmed() {
        first_tenure::confirm(ctx);
    } else if primary.gate == Gate::Open && ctx.record().fence_xid.is_some() {
        if let SiteProgress::TookOver { takeover, .. } = site.progress
            && !takeover.has_served
        {
            let served = SiteProgress::took_over(Takeover { has_served: true, ..takeover });
            amend(ctx, ctx.epoch(), |site| site.progress = served);
        }
        switchover::prepare(ctx);
        departure::leave_or_return(ctx, site);
    }
}

/// What a member announces about its site. Its peers thus learn of a successor without the API server.
pub(crate) fn site_news(view: &View, orders: &SiteOrders) -> SiteNews {
    let known = view.newest_record().and_then(|record| record.site.as_ref());
    let replaced_by = view
        .promise
        .site
        .replaced_by
        .as_ref()
        .filter(|it| known.is_some_and(|known| it.outranks(&known.notices)));
    let surveys = view.site.as_ref().and_then(|site| site.catch_up.as_ref());
    let catch_up = orders.catch_up.zip(surveys).filter(|(order, found)| order.since == found.since);
    SiteNews {
        tenure: view.promise.tenure().cloned(),
        forks_ahead: rank::forks_ahead(view),
        state: orders.state,
        catch_up: catch_up.map(|(order, found)| Box::new(found.news(order.step))),
        replaced_by: replaced_by.cloned(),
    }
}

/// Swaps to a record of `epoch` whose site is changed. A leader stays the leader.
fn amend(ctx: &mut DecisionContext<'_>, epoch: Epoch, change: impl FnOnce(&mut SiteRecord)) {
    let mut next = Record { epoch, ..ctx.record().clone() };
    if let Some(site) = &mut next.site {
        change(site);
    }
    if epoch > ctx.epoch() && next.leader.is_some() {
        next.remember_term(None);
    }
    ctx.swap(next, Purpose::Site);
}

/// Records a refusal. It raises the epoch, so that the request cannot run later.
fn refuse(ctx: &mut DecisionContext<'_>, request: SiteRequest, refusal: SiteRefusal) {
    amend(ctx, ctx.epoch().next(), |site| site.answer = Some(SiteAnswer::new(request, Some(refusal))));
}

/// The request for this epoch, and since when this member has known it. Voids one that was withdrawn.
fn open_request(ctx: &mut DecisionContext<'_>) -> Option<(SiteRequest, Instant)> {
    let record = ctx.record();
    let is_open = |request: &SiteRequest| record.admits_site_request(request.epoch);
    let earlier = ctx.memory.site.request.filter(|(request, _)| is_open(request));
    let Some(request) = ctx.view.site.as_ref().and_then(|site| site.request).filter(is_open) else {
        refuse(ctx, earlier?.0, SiteRefusal::Withdrawn);
        return None;
    };
    ctx.memory.site.request = Some((request, earlier.map_or(ctx.now, |(_, since)| since)));
    ctx.memory.site.request
}

/// Whether `due` has come. If not, the member decides again at that time.
fn has_passed(ctx: &mut DecisionContext<'_>, due: Instant) -> bool {
    ctx.wake_at(due);
    ctx.now >= due
}
