//! What the stores have shown of the group, and what follows from all of them together.

use std::collections::{BTreeMap, BTreeSet};

use ha::site::{GroupView, Notices};
use ha::{Instant, Record};

use super::SiteConfig;
use super::report::SiteReport;

#[derive(Default)]
pub(super) struct Group {
    pub(super) name: String,
    pub(super) partner_name: String,
    pub(super) stores: BTreeMap<String, StoreFacts>,
}

#[derive(Default)]
pub(super) struct StoreFacts {
    /// The last one that has succeeded.
    pub(super) listing: Option<Listing>,
    pub(super) error: Option<String>,
}

#[derive(Default)]
pub(super) struct Listing {
    pub(super) began: Instant,
    pub(super) is_empty: bool,
    /// A file could not be read. The notices of the others still count.
    pub(super) is_partial: bool,
    /// The highest of each folder.
    pub(super) notices: BTreeMap<String, Notices>,
    pub(super) reports: Vec<SiteReport>,
    /// The folders with a file that is not signed with our key.
    pub(super) unsigned: BTreeSet<String>,
    /// Read only while this group is empty.
    pub(super) other_groups: Vec<String>,
}

impl Listing {
    /// The reports of other clusters that have the same database.
    pub(super) fn others(&self, record: &Record) -> impl Iterator<Item = &SiteReport> {
        self.reports.iter().filter(move |it| {
            it.standing.cluster_uid != record.cluster_uid
                && record.start_notice().is_some_and(|start| start.origin == it.standing.origin)
        })
    }
}

impl Group {
    pub(super) fn new(config: &SiteConfig) -> Self {
        let stores = config.stores.iter().map(|store| (store.name.clone(), StoreFacts::default())).collect();
        Self { name: config.group.clone(), partner_name: config.spec.partner.clone(), stores }
    }

    pub(super) fn listings(&self) -> impl Iterator<Item = (&String, &Listing)> {
        self.stores.iter().filter_map(|(name, store)| Some((name, store.listing.as_ref()?)))
    }

    fn all(&self, holds: impl Fn(&Listing) -> bool) -> bool {
        !self.stores.is_empty()
            && self
                .stores
                .values()
                .all(|store| store.listing.as_ref().is_some_and(|it| !it.is_partial && holds(it)))
    }

    fn notices(&self) -> impl Iterator<Item = &Notices> {
        self.listings().flat_map(|(_, listing)| listing.notices.values())
    }

    /// The database that this cluster has or may join. A cluster with data of its own joins none.
    pub(super) fn origin<'a>(&'a self, record: &'a Record) -> Option<&'a String> {
        if record.phase.has_data() {
            return record.start_notice().map(|start| &start.origin);
        }
        let first = &self.notices().next()?.start.origin;
        self.notices().all(|it| it.start.origin == *first).then_some(first)
    }

    pub(super) fn partner(&self, record: &Record) -> Option<&SiteReport> {
        self.listings()
            .flat_map(|(_, it)| it.others(record))
            .filter(|it| it.standing.site == self.partner_name)
            .max_by_key(|it| it.time)
    }

    pub(super) fn view(&self, record: &Record) -> GroupView {
        let origin = self.origin(record);
        let is_ours = |notices: &Notices| Some(&notices.start.origin) == origin;
        let times = || {
            self.stores.values().map(|store| Some(store.listing.as_ref().filter(|it| !it.is_partial)?.began))
        };
        // A misspelt `partner` must not hide a site that writes.
        let newest_report = self.listings().flat_map(|(_, it)| it.others(record)).max_by_key(|it| it.time);
        GroupView {
            name: self.name.clone(),
            newest: self.notices().filter(|it| is_ours(it)).max_by_key(|it| it.rank()).cloned(),
            all_listed_at: times().min().flatten(),
            all_read_at: times().min().flatten(),
            any_listed_at: times().max().flatten(),
            is_empty: self.all(|it| it.is_empty),
            is_only_ours: self.all(|it| {
                it.unsigned.is_empty() && !it.notices.is_empty() && it.notices.values().all(is_ours)
            }),
            partner_serves: newest_report.is_some_and(|it| it.standing.serves && it.is_recent()),
        }
    }
}
