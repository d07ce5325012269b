//! Writes and lists the notices and the status files.

use std::time::Duration;

use ha::Instant;
use ha::site::{GroupView, Notices};

use crate::sites::member::SiteMember;
use crate::sites::stores::Report;
use crate::sites::world::Pair;

const REPORT_INTERVAL: Duration = Duration::from_secs(15);
const SERVING_COUNTS_FOR: Duration = Duration::from_secs(60);

pub(super) struct Listing {
    began: Instant,
    notices: Vec<Notices>,
    partner: Report,
}

impl Pair {
    pub(super) fn exchange_notices(&mut self, s: usize, m: usize) {
        let now = self.now;
        let count = self.stores.len();
        let is_first = (0..m).all(|other| !self.can_talk(s, m, other));
        let mut members = self.sites[s].members.iter().enumerate();
        let serves = members.any(|(other, it)| it.serves() && (other == m || self.can_talk(s, m, other)));
        let member = &mut self.sites[s].members[m];
        let is_reporter = is_first
            || member.view.promise.last_record.as_ref().is_none_or(|it| it.names(&member.view.member));
        for (index, store) in self.stores.iter_mut().enumerate() {
            if !store.links[s].answers(now, &mut self.dice) {
                continue;
            }
            let promise = &member.view.promise;
            if let Some(site) = promise.last_record.as_ref().and_then(|it| it.site.as_ref())
                && site.notices.start.tenure.cluster_uid == promise.cluster_uid
                && self.dice.permille(700)
                && !store.notices.contains(&site.notices)
            {
                store.notices.push(site.notices.clone());
            }
            let report = &mut store.reports[s];
            if is_reporter && (report.serves != serves || now.since(report.at) >= REPORT_INTERVAL) {
                *report = Report { at: now, serves };
            }
            let listings = &mut member.tasks.listings;
            let is_asked = listings.get(&index).is_none_or(|it| Some(it.began) < member.orders.list_after);
            if is_asked || (is_reporter && self.dice.permille(300)) {
                let partner = store.reports[1 - s];
                listings.insert(index, Listing { began: now, notices: store.notices.clone(), partner });
                member.site().group = summarise(member, count);
            }
        }
        let partner = member.tasks.listings.values().map(|it| it.partner).max().unwrap_or_default();
        member.site().group.partner_serves = partner.serves && now.since(partner.at) < SERVING_COUNTS_FOR;
        note_listings_for_departure(member);
    }
}

fn note_listings_for_departure(member: &mut SiteMember) {
    let Some(departure) = member.view.site.as_mut().and_then(|it| it.departure.as_mut()) else { return };
    let own = member.view.promise.last_record.as_ref().and_then(ha::Record::start_notice);
    let shows_own = |listing: &&Listing| listing.notices.iter().any(|it| Some(&it.start) == own);
    for (index, listed_at) in departure.remaining_listed_at.iter_mut().enumerate() {
        *listed_at = member.tasks.listings.get(&index).filter(shows_own).map(|it| it.began);
    }
}

fn summarise(member: &SiteMember, stores: usize) -> GroupView {
    let listings = || member.tasks.listings.values();
    let is_complete = listings().len() == stores;
    let all = || listings().flat_map(|it| &it.notices);
    let own = member.view.newest_record().and_then(ha::Record::start_notice).map(|start| &start.origin);
    let origin = own.or_else(|| {
        all().next().map(|it| &it.start.origin).filter(|first| all().all(|it| it.start.origin == **first))
    });
    let all_listed_at = listings().map(|it| it.began).min().filter(|_| is_complete);
    GroupView {
        newest: all().filter(|it| Some(&it.start.origin) == origin).max_by_key(|it| it.rank()).cloned(),
        all_listed_at,
        all_read_at: all_listed_at,
        any_listed_at: listings().map(|it| it.began).max(),
        is_empty: is_complete && all().next().is_none(),
        is_only_ours: is_complete
            && listings().all(|it| !it.notices.is_empty())
            && all().all(|it| Some(&it.start.origin) == own),
        ..GroupView::default()
    }
}
