//! The decisions of a member at a standby site.
//!
//! The driver feeds it archived WAL while its promise allows that.

use super::{amend, catch_up, copy, replacement, resignation, takeover};
use crate::decide::context::DecisionContext;
use crate::decide::standby::{order_start, stop_for_termination};
use crate::site::{CopyState, Feed, SiteRecord, Staging};
use crate::{Awaited, Postgres, Reason, Role, Standby};

pub(super) fn follow(ctx: &mut DecisionContext<'_>, site: &SiteRecord) {
    let view = ctx.view;
    let newer = resignation::newer_notices(ctx, site);
    if let Some(newer) = newer {
        amend(ctx, ctx.epoch().next(), |site| site.notices = newer.clone());
    } else if let Some(facts) =
        view.site.as_ref().filter(|it| site.group.is_none() && it.group.newest.is_some())
    {
        amend(ctx, ctx.epoch(), |site| site.group = Some(facts.group.name.clone()));
    }
    if copy::stops_primary(ctx) || (view.terminating && stop_for_termination(ctx)) {
        return;
    }
    catch_up::begin(ctx);
    let is_staged = view.site.as_ref().is_some_and(|it| it.staging == Staging::Ready);
    let is_whole = view.promise.has_whole_copy();
    match &view.postgres {
        Postgres::Busy { with } => ctx.because(Reason::PostgresBusy { with: with.clone() }),
        Postgres::Unknown { why } => ctx.because(Reason::PostgresUnknown { why: why.clone() }),
        Postgres::Stopped(_) if is_whole => _ = order_start(ctx),
        _ if view.role == Role::Shadow => ctx.wait_for(Awaited::ActiveSite),
        Postgres::Starting if is_whole => ctx.wait_for(Awaited::Recovery),
        Postgres::Standby(standby) if is_whole => {
            ctx.out.site.state = judge_copy(ctx, site, standby);
            if newer.is_none() && ctx.out.site.state.is_some() && !takeover::stands(ctx, site, standby) {
                replacement::mend(ctx, site, standby);
            }
        }
        _ if is_staged => replacement::install_staged_copy(ctx),
        _ => replacement::restore_copy(ctx),
    }
    if ctx.out.site.state != Some(CopyState::Stranded) {
        ctx.memory.site.stranded_since = None;
    }
}

/// What the site can do with this copy. `None` while the copy is measured, or joins the record's tenure.
fn judge_copy(ctx: &mut DecisionContext<'_>, site: &SiteRecord, standby: &Standby) -> Option<CopyState> {
    let promise = &ctx.view.promise;
    let feed = ctx.view.site.as_ref()?.feed;
    let is_fed = matches!(feed, Feed::Running { .. }) && promise.fed_tenure().is_some();
    let end = if is_fed { None } else { Some(copy::measure(ctx, standby)?) };
    if promise.tenure() == Some(&site.notices.start.tenure) {
        let is_lost =
            feed == Feed::Lost || promise.damaged_wal_end.is_some() || promise.page_damage.is_some();
        return Some(if is_lost { CopyState::Stranded } else { CopyState::Following });
    }
    match end {
        // The feed ends as soon as the record is stored, unless the partner was upgraded.
        None => (promise.system_identifier != Some(site.notices.start.system_identifier))
            .then_some(CopyState::Stranded),
        Some(end) if copy::joins(ctx, &site.notices.start, end) => None,
        Some(end) if replacement::needs_rescue(ctx, site, end) => Some(CopyState::AwaitsRescue),
        Some(_) => Some(CopyState::Stranded),
    }
}
