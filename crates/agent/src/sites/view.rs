//! Tells the protocol what the settings and the tasks say about the site.

use api::MemberSettings;
use api::site::{SiteOrder, SiteRemoval};
use ha::site::{Departure, SiteRequest, SiteRequestKind, SiteView};
use ha::{Epoch, Instant, Postgres, Record, View};

use super::group::site_report::TOLERATED_LAG;
use super::group::{Group, StoreFacts};
use super::{SiteContext, promotion, restore};

pub(crate) fn add_to_view(context: &SiteContext, wanted: &MemberSettings, view: &mut View) {
    let Some(spec) = &wanted.site else { return };
    if let Postgres::Standby(standby) = &mut view.postgres {
        // The feed may have added WAL since the probe.
        standby.end = standby.end.filter(|end| context.server.facts.get().end == Some(*end));
    }
    let facts = context.site.facts.borrow();
    let record = view.newest_record();
    // The tasks restart a moment after the settings have changed, so their facts may be about another group.
    let is_same_group = facts.group.name == spec.group_of(&wanted.cluster.namespace, &wanted.cluster.name);
    view.site = Some(Box::new(SiteView {
        name: spec.name.clone(),
        major: u16::try_from(wanted.version).unwrap_or_default(),
        creates_data: spec.creates_data,
        departure: wanted.site_removal.as_ref().and_then(|it| departure(it, &facts.group, record?)),
        request: wanted.site_order.map(request_of),
        group: record.filter(|_| is_same_group).map_or_default(|record| facts.group.view(record)),
        skips_wait: matches!(wanted.site_order, Some(SiteOrder::Promote { skip_wait: true, .. })),
        catch_up: promotion::view(context, &facts),
        staging: facts.staged.view(),
        served_lately: facts.served_lately,
        feed: facts.feed,
        forks: facts.forks.clone(),
        has_backup: record.is_some_and(|record| restore::has_backup(context, &facts, record)),
        preparation: facts.preparation.clone(),
        last_wal: facts.last_wal.clone(),
        rescued: facts.rescued.clone(),
    }));
}

fn request_of(order: SiteOrder) -> SiteRequest {
    let (SiteOrder::Switchover { epoch } | SiteOrder::Promote { epoch, .. }) = order;
    let kind = match order {
        SiteOrder::Switchover { .. } => SiteRequestKind::Switchover,
        SiteOrder::Promote { stop_partner: false, .. } => SiteRequestKind::Promote,
        SiteOrder::Promote { stop_partner: true, .. } => SiteRequestKind::PromoteAndStopPartner,
    };
    SiteRequest { epoch: Epoch(epoch), kind }
}

/// Suspends the removal while the partner is being promoted, because its notice has yet to come.
fn departure(removal: &SiteRemoval, group: &Group, record: &Record) -> Option<Departure> {
    if group.does_another_report(record, TOLERATED_LAG, |report| report.standing.is_promoting) {
        return None;
    }
    let remaining = removal.remaining_repositories.iter().map(|name| group.stores.get(name));
    // A store that has left the spec is awaited too while it works, so that it gets the last report.
    let working = group
        .stores
        .values()
        .filter(|it| it.read_at(&record.cluster_uid).is_some() && it.write_error.is_none());
    let awaited = remaining.chain(working.map(Some));
    Some(Departure {
        remaining_listed_at: awaited.map(|store| listed_with_own_files(store?, record)).collect(),
    })
}

/// When the store's last listing began, if it shows the files that nobody would write later: the notice that
/// stops a replaced partner, and the report that warns a partner against a promotion.
fn listed_with_own_files(store: &StoreFacts, record: &Record) -> Option<Instant> {
    let listing = store.listing.as_ref().filter(|listing| !listing.is_partial)?;
    let has_notice = listing.notices().any(|it| Some(&it.start) == record.start_notice());
    let has_report = listing
        .reports(record)
        .any(|(_, it)| it.standing.cluster_uid == record.cluster_uid && it.standing.is_leaving);
    // A bucket that forbids overwriting must not keep a site in its group for ever.
    (has_notice && (has_report || store.write_error.is_some())).then_some(listing.began)
}
