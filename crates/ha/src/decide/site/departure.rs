//! Lets the active site leave its group (itself and its partner site) when `spec.site` is removed.
//!
//! The sites meet only in the backup stores. A site that takes over, the *successor*, writes a *notice* there,
//! and the old site stops when it finds that file in a *listing* of a store.
//!
//! Somebody may apply an old manifest without `site` to a site that was replaced while it was down. If that
//! site stopped listing at once, it would accept writes beside its successor for ever. So the members keep
//! their settings for sites until a serving leader has found no successor, and has noted that in the record.

use super::resignation::LISTING_PATIENCE;
use super::{amend, has_passed};
use crate::decide::context::DecisionContext;
use crate::site::{Departure, SiteRecord, SiteView};
use crate::{Instant, Rule};

/// Sets [`SiteRecord::has_left`] once the site may leave, and clears it if `spec.site` is put back. Only a
/// leader that admits clients may call this.
pub(super) fn leave_or_return(ctx: &mut DecisionContext<'_>, site: &SiteRecord) {
    let has_left = match heeded_site(ctx) {
        // The settings have no site any more. Operators before agent revision 5 took it out without waiting
        // for the record.
        None => true,
        // `spec.site` was removed.
        Some(facts @ SiteView { departure: Some(departure), .. }) => {
            site.has_left || has_listed_stores_since_removal(ctx, facts, departure)
        }
        // `spec.site` is set.
        Some(_) => false,
    };
    if has_left != site.has_left {
        amend(ctx, ctx.epoch(), |site| site.has_left = has_left);
    }
}

/// Forgets the time of the removal if `spec.site` is back. Otherwise a second removal could count listings
/// that were made before it.
pub(super) fn forget_withdrawn_removal(ctx: &mut DecisionContext<'_>) {
    if ctx.view.site.as_ref().is_none_or(|facts| facts.departure.is_none()) {
        ctx.memory.site.departing_since = None;
    }
}

/// What this member knows of the group and must obey, also after `spec.site` was removed. The filter drops
/// nothing in production: only a simulator switches the rule off, to show that it is needed.
pub(super) fn heeded_site<'a>(ctx: &DecisionContext<'a>) -> Option<&'a SiteView> {
    let view = ctx.view;
    view.site.as_deref().filter(|it| it.departure.is_none() || ctx.holds(Rule::ListBeforeLeaving))
}

/// Asks for new listings, and returns whether the stores have answered since the removal. If so, they showed no
/// successor, because its notice would have stopped this leader.
///
/// A store that stays in the spec is awaited without a limit, because it may hold the only notice, and
/// clients are served meanwhile. One that has left the spec may be gone for good, so the wait for it ends.
fn has_listed_stores_since_removal(
    ctx: &mut DecisionContext<'_>,
    facts: &SiteView,
    departure: &Departure,
) -> bool {
    let now = ctx.now;
    let removed_at = *ctx.memory.site.departing_since.get_or_insert(now);
    ctx.out.site.list_after = Some(removed_at);
    // A listing expires, because a successor may appear while another store is awaited.
    let is_fresh =
        |at: Option<Instant>| at.is_some_and(|at| at >= removed_at && now.since(at) < LISTING_PATIENCE);
    departure.remaining_listed_at.iter().copied().all(is_fresh)
        && (is_fresh(facts.group.all_listed_at) || has_passed(ctx, removed_at.after(LISTING_PATIENCE)))
}
