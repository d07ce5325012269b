//! Refuses a promotion without `--stop-partner` unless every store shows that the partner is silent.
//!
//! When the regions are split, the partner goes on reporting to the store that this site cannot read. Taking
//! that for silence would make two writers.

use std::time::Duration;

use super::catch_up::STORE_PATIENCE;
use super::{amend, has_passed, refuse};
use crate::Rule;
use crate::decide::context::DecisionContext;
use crate::site::{GroupView, SiteAnswer, SiteRefusal, SiteRequest, SiteRequestKind};

/// A takeover relies on no listing that is older than this.
const CHECK_LIFETIME: Duration = Duration::from_secs(20);

/// Returns false while the stores are being read, and if it refuses the request. Once all were read, only
/// a report of the partner refuses, so that one failed look does not waste a long restore.
pub(super) fn passes(ctx: &mut DecisionContext<'_>, group: &GroupView, request: SiteRequest) -> bool {
    if request.kind == SiteRequestKind::PromoteAndStopPartner {
        return true;
    }
    let since = *ctx.memory.site.promotion.checked_since.get_or_insert(ctx.now);
    ctx.out.site.list_after = Some(since);
    let has_read_all = ctx.memory.site.promotion.is_checked || group.all_read_at >= Some(since);
    if !has_read_all && !has_passed(ctx, since.after(STORE_PATIENCE)) {
        return false;
    }
    if group.partner_serves {
        refuse(ctx, request, SiteRefusal::PartnerServes);
        return false;
    }
    if !has_read_all && ctx.holds(Rule::UnreadStoreRefuses) {
        let answer = SiteAnswer {
            has_unread_store: true,
            ..SiteAnswer::new(request, Some(SiteRefusal::PartnerServes))
        };
        amend(ctx, ctx.epoch().next(), |site| site.answer = Some(answer));
        return false;
    }
    ctx.memory.site.promotion.is_checked = true;
    true
}

/// Like [`passes`], but repeats an old check, because the partner may have returned during a long catch-up.
pub(super) fn still_passes(ctx: &mut DecisionContext<'_>, group: &GroupView, request: SiteRequest) -> bool {
    let is_old = group.all_read_at.is_none_or(|at| ctx.now.since(at) > CHECK_LIFETIME);
    let memory = &mut ctx.memory.site.promotion;
    if is_old && memory.is_checked {
        memory.is_checked = false;
        memory.checked_since = None;
    }
    passes(ctx, group, request)
}
