//! Lets the active site leave its group when `spec.site` is removed.
//!
//! A manifest from before `site` can reach a site that was replaced while it was down. If that site stopped
//! reading the stores at once, it would accept writes beside its successor for ever. So the members keep
//! their settings for sites until a serving leader has found no successor, and has noted that in the record.

use super::resignation::LISTING_PATIENCE;
use super::{amend, has_passed};
use crate::decide::context::DecisionContext;
use crate::site::{Departure, SiteRecord, SiteView};
use crate::{Instant, Rule};

/// Keeps [`SiteRecord::has_left`] true to the settings. Only a leader that admits clients may call this.
pub(super) fn leave_or_return(ctx: &mut DecisionContext<'_>, site: &SiteRecord) {
    let has_left = match heeded_site(ctx) {
        // Operators before agent revision 5 took `site` out of the settings without waiting for the record.
        None => true,
        Some(facts @ SiteView { departure: Some(departure), .. }) => {
            site.has_left || has_looked_for_successor(ctx, facts, departure)
        }
        Some(_) => false,
    };
    if has_left != site.has_left {
        amend(ctx, ctx.epoch(), |site| site.has_left = has_left);
    }
}

/// Makes a later removal wait for listings of its own.
pub(super) fn forget_withdrawn_removal(ctx: &mut DecisionContext<'_>) {
    if ctx.view.site.as_ref().is_none_or(|facts| facts.departure.is_none()) {
        ctx.memory.site.departing_since = None;
    }
}

/// What this member knows of the group. It still counts while the site is leaving.
pub(super) fn heeded_site<'a>(ctx: &DecisionContext<'a>) -> Option<&'a SiteView> {
    let view = ctx.view;
    view.site.as_deref().filter(|it| it.departure.is_none() || ctx.holds(Rule::ListBeforeLeaving))
}

/// Whether the stores have answered since the removal. A successor's notice would have stopped this leader.
///
/// A store that stays in the spec is awaited without a limit, because it may hold the only notice, and
/// clients are served meanwhile. One that has left the spec may be gone for good, so the wait for it ends.
fn has_looked_for_successor(ctx: &mut DecisionContext<'_>, facts: &SiteView, departure: &Departure) -> bool {
    let now = ctx.now;
    let since = *ctx.memory.site.departing_since.get_or_insert(now);
    ctx.out.site.list_after = Some(since);
    let is_fresh = |at: Option<Instant>| at.is_some_and(|at| at >= since && now.since(at) < LISTING_PATIENCE);
    departure.remaining_listed_at.iter().copied().all(is_fresh)
        && (is_fresh(facts.group.all_listed_at) || has_passed(ctx, since.after(LISTING_PATIENCE)))
}
