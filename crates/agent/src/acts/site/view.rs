//! Tells the protocol what the settings and the tasks say about the site.

use api::site::{SiteOrder, SiteRemoval};
use api::{Capability, MemberSettings};
use ha::site::{Departure, SiteRequest, SiteRequestKind, SiteView};
use ha::{Epoch, Postgres, Record, View};

use super::group::{Group, Listing};
use super::{promotion, restore};
use crate::acts::context::Context;

pub(crate) fn add_to_view(context: &Context, wanted: &MemberSettings, view: &mut View) {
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
        departure: wanted.site_removal.as_ref().map(|it| departure(it, &facts.group, record)),
        is_supported: wanted.oldest_agent.supports(Capability::Sites),
        request: wanted.site_order.map(request_of),
        group: record.filter(|_| is_same_group).map(|record| facts.group.view(record)).unwrap_or_default(),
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

/// A listing without this site's notice does not count, because a replaced partner would never read of it.
fn departure(removal: &SiteRemoval, group: &Group, record: Option<&Record>) -> Departure {
    let own_notice = record.and_then(Record::start_notice);
    let counts =
        |listing: &Listing| !listing.is_partial && listing.notices().any(|it| Some(&it.start) == own_notice);
    let listed_at = |name: &String| {
        let (_, listing) = group.listings().find(|(store, _)| *store == name)?;
        counts(listing).then_some(listing.began)
    };
    Departure { remaining_listed_at: removal.remaining_repositories.iter().map(listed_at).collect() }
}
