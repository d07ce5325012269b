//! Stops an active site whose partner has been promoted.

use std::time::Duration;

use super::departure::heeded_site;
use super::{copy, has_passed};
use crate::decide::context::DecisionContext;
use crate::decide::standby::stop_for_termination;
use crate::site::{FormerTenure, Notices, SiteRecord, SiteStep};
use crate::{Awaited, Phase, Postgres, Purpose, Record, Rule, ServerAction};

/// How long a silent store is awaited, since it may hold the notice of a successor.
pub(super) const LISTING_PATIENCE: Duration = Duration::from_secs(60);
/// After a short absence a successor is unlikely, and a broken store must hardly delay a restart.
const SHORT_LISTING_PATIENCE: Duration = Duration::from_secs(5);

/// Whether this life must not lead yet, because the partner may have been promoted while the site was down.
pub(in crate::decide) fn awaits_listing(ctx: &mut DecisionContext<'_>) -> bool {
    let Some(site) = heeded_site(ctx).filter(|_| ctx.record().site.is_some()) else { return false };
    let patience = if site.served_lately { SHORT_LISTING_PATIENCE } else { LISTING_PATIENCE };
    let is_informed = ctx.memory.site.has_seen_leader || site.group.all_listed_at.is_some();
    let due = ctx.memory.first_decision_at.unwrap_or(ctx.now).after(patience);
    let waits = !is_informed && ctx.holds(Rule::ListBeforeLeading) && !has_passed(ctx, due);
    if waits {
        ctx.wait_for(Awaited::Group);
    }
    waits
}

/// The highest notices that this member has read, stored or heard of, if they outrank the record's.
pub(super) fn newer_notices<'a>(ctx: &DecisionContext<'a>, site: &SiteRecord) -> Option<&'a Notices> {
    let view = ctx.view;
    let heard = view.peers.values().filter_map(|peer| peer.announcement.site.replaced_by.as_deref());
    let read = heeded_site(ctx).and_then(|it| it.group.newest.as_ref());
    heard
        .chain(read)
        .chain(view.promise.site.replaced_by.as_deref())
        .filter(|it| it.outranks(&site.notices))
        .max_by_key(|it| it.rank())
}

/// Stops and seals this member if its site has a successor, and returns whether it has. Only the swap needs
/// the API server, so a site whose control plane is down stops writing too.
pub(super) fn resigns(ctx: &mut DecisionContext<'_>, site: &SiteRecord) -> bool {
    let Some(newer) = newer_notices(ctx, site).filter(|_| ctx.holds(Rule::ReplacedSiteStops)) else {
        return false;
    };
    let view = ctx.view;
    ctx.wait_for(Awaited::StandbyRecord);
    ctx.out.stands_down = true;
    ctx.memory.won = None;
    let stops = copy::stops_primary(ctx) || (view.terminating && stop_for_termination(ctx));
    if view.promise.site.replaced_by.as_deref() != Some(newer) {
        ctx.order(ServerAction::from(SiteStep::Resign(Box::new(newer.clone()))));
    } else if !stops
        && view.promise.sealed_below <= ctx.epoch()
        && matches!(view.postgres, Postgres::Standby(_))
    {
        ctx.order(ServerAction::Seal { below: ctx.epoch().next() });
    }
    ctx.swap(standby_record(ctx.record(), site.clone(), newer.clone()), Purpose::Site);
    true
}

/// The record that ends a tenure. It names the last leader, whose commits may need a rescue.
pub(super) fn standby_record(active: &Record, site: SiteRecord, notices: Notices) -> Record {
    let former = active
        .leader
        .as_ref()
        .map(|leader| FormerTenure { tenure: site.notices.start.tenure.clone(), leader: leader.member() });
    Record {
        phase: Phase::Standby,
        epoch: active.epoch.next(),
        leader: None,
        electorates: Vec::new(),
        handover: None,
        fence_xid: None,
        lease_millis: None,
        written: None,
        upgrade: None,
        site: Some(Box::new(SiteRecord {
            notices,
            progress: site.progress.resigned(former),
            has_left: false,
            ..site
        })),
        ..active.clone()
    }
}
