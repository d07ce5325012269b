//! The object stores, and the agents' tasks that use them. Each task runs late by chance.

use std::collections::BTreeMap;

use anyhow::Result;
use ha::site::{Feed, GroupView, Notices, Preparation, StartNotice, Tenure};
use ha::{Instant, Lsn, Postgres};

use super::log::SiteLog;
use super::member::SiteMember;
use super::world::Pair;

#[derive(Default)]
pub(super) struct SharedStore {
    pub(super) notices: Vec<Notices>,
    /// The log of the newest timeline in each directory.
    pub(super) archives: BTreeMap<Tenure, SiteLog>,
    /// For each site.
    pub(super) away_until: [Instant; 2],
}

impl Pair {
    pub(super) fn use_stores(&mut self, s: usize, m: usize) -> Result<()> {
        self.exchange_notices(s, m);
        let member = &self.sites[s].members[m];
        let orders = member.orders;
        if member.serves() && self.dice.permille(150) {
            self.archive(s, m, member.log.end().lsn);
        }
        if orders.looks_for_backup {
            let start = self.sites[s].members[m].view.newest_record().and_then(ha::Record::start_notice);
            self.sites[s].members[m].site().has_backup =
                start.is_some_and(|start| self.archived(s, start).is_some());
        }
        // Safety must not depend on the partner's report, so this hardly looks at the partner.
        let partner = &self.sites[1 - s].record;
        if let Some(epoch) =
            orders.prepares_switchover.filter(|_| partner.is_standby_site() && self.dice.permille(300))
        {
            self.sites[s].members[m].site().preparation =
                Some((epoch, Preparation::Ready { partner: partner.cluster_uid.clone() }));
        }
        self.feed(s, m)
    }

    fn exchange_notices(&mut self, s: usize, m: usize) {
        let is_first = (0..m).all(|other| !self.can_talk(s, m, other));
        let (now, count, member) = (self.now, self.stores.len(), &mut self.sites[s].members[m]);
        let polls = is_first
            || member.view.promise.last_record.as_ref().is_none_or(|it| it.names(&member.view.member));
        for (index, store) in self.stores.iter_mut().enumerate().filter(|(_, it)| it.away_until[s] <= now) {
            let promise = &member.view.promise;
            if let Some(site) = promise.last_record.as_ref().and_then(|it| it.site.as_ref())
                && site.notices.start.tenure.cluster_uid == promise.cluster_uid
                && self.dice.permille(300)
                && !store.notices.contains(&site.notices)
            {
                store.notices.push(site.notices.clone());
            }
            let is_asked =
                member.listings.get(&index).is_none_or(|(at, _)| Some(*at) < member.orders.list_after);
            if (is_asked || polls) && self.dice.permille(if is_asked { 300 } else { 150 }) {
                member.listings.insert(index, (now, store.notices.clone()));
                member.site().group = summarise(member, count);
            }
        }
    }

    /// Returns how many stores have taken the log up to `limit`.
    pub(super) fn archive(&mut self, s: usize, m: usize, limit: Lsn) -> usize {
        let member = &self.sites[s].members[m];
        let (Some(tenure), log) = (member.view.promise.tenure(), member.log.up_to(limit)) else { return 0 };
        let mut count = 0;
        for store in self.stores.iter_mut().filter(|it| it.away_until[s] <= self.now) {
            let archived = store.archives.entry(tenure.clone()).or_default();
            if archived.end() < log.end() {
                archived.clone_from(&log);
            }
            count += 1;
        }
        count
    }

    /// The longest log of this tenure that the site can read now.
    pub(super) fn archived(&self, s: usize, start: &StartNotice) -> Option<SiteLog> {
        let longest = |tenure| {
            self.stores
                .iter()
                .filter(|it| it.away_until[s] <= self.now)
                .filter_map(|it| it.archives.get(tenure))
                .max_by_key(|log| log.end())
        };
        longest(&start.tenure).cloned().or_else(|| {
            let last = start.ancestors.last()?;
            Some(longest(&last.tenure).filter(|log| log.passes(last.fork))?.up_to(last.fork.lsn))
        })
    }

    fn feed(&mut self, s: usize, m: usize) -> Result<()> {
        let member = &mut self.sites[s].members[m];
        // This model does not survey the stores yet.
        member.site().skips_wait = true;
        let (Some(notices), Postgres::Standby(standby)) =
            (member.view.promise.fed_tenure(), &member.view.postgres)
        else {
            member.site().feed = Feed::Idle;
            return Ok(());
        };
        match (standby.end, member.site().feed) {
            (Some(_), Feed::Idle) => {}
            (_, Feed::Running { .. }) if self.dice.permille(300) => {}
            _ => return Ok(()),
        }
        let (source, member) =
            (self.archived(s, &notices.start).unwrap_or_default(), &mut self.sites[s].members[m]);
        let before = member.log.end();
        if !member.log.receive(&source, 1 + self.dice.index(40))? && before.timeline < source.end().timeline {
            member.site().feed = Feed::Lost;
            return Ok(());
        }
        if notices.end.is_some_and(|it| it.end.lsn.0 == member.log.end().lsn.0 + 1)
            && let Some(whole) = self.judge.last_log(&notices.start.tenure)
        {
            member.log.receive(whole, 1)?;
        }
        let end = member.log.end();
        if end != before {
            member.replay();
        }
        member.site().feed = Feed::Running { end };
        Ok(())
    }
}

fn summarise(member: &SiteMember, stores: usize) -> GroupView {
    let (listings, is_complete) = (|| member.listings.values(), member.listings.len() == stores);
    let all = || listings().flat_map(|(_, notices)| notices);
    let own = member.view.newest_record().and_then(ha::Record::start_notice).map(|start| &start.origin);
    let origin = own.or_else(|| {
        all().next().map(|it| &it.start.origin).filter(|first| all().all(|it| it.start.origin == **first))
    });
    GroupView {
        name: String::new(),
        newest: all().filter(|it| Some(&it.start.origin) == origin).max_by_key(|it| it.rank()).cloned(),
        all_listed_at: listings().map(|(at, _)| *at).min().filter(|_| is_complete),
        all_read_at: listings().map(|(at, _)| *at).min().filter(|_| is_complete),
        any_listed_at: listings().map(|(at, _)| *at).max(),
        is_empty: is_complete && all().next().is_none(),
        is_only_ours: is_complete
            && listings().all(|(_, it)| !it.is_empty())
            && all().all(|it| Some(&it.start.origin) == own),
        partner_serves: false,
    }
}
