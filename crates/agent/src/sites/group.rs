//! What the stores have shown of the group, and what follows from all of them together.

pub(super) mod folder;
pub(super) mod site_report;

use std::collections::BTreeMap;
use std::time::Duration;

use ha::site::{GroupView, Notices};
use ha::{Instant, Lsn, Record};
use jiff::Timestamp;

use super::SiteConfig;
use super::group::site_report::SiteReport;
use crate::clock;
use folder::{FileFlaw, Folder};

/// A cluster counts as accepting writes for this long after it has reported that.
const SERVING_COUNTS_FOR: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Group {
    pub(super) name: String,
    pub(super) partner_name: String,
    pub(super) stores: BTreeMap<String, StoreFacts>,
    /// When a switchover was last refused, and the cause, if the status would not name it anyway.
    pub(super) refusal: Option<(Instant, String)>,
}

#[derive(Default)]
pub(super) struct StoreFacts {
    /// The result of the last look at which the store listed the group.
    pub(super) listing: Option<Listing>,
    pub(super) read_error: Option<String>,
    pub(super) write_error: Option<String>,
    /// The last notice that this member has written, and when the store accepted it.
    pub(super) written_notice: Option<(Instant, Notices)>,
    /// When the last write of this site's report began that has succeeded.
    pub(super) reported_at: Option<Instant>,
    /// At the active site, the end of the last WAL that this leader knows the store to lack.
    pub(super) gap_end: Option<Lsn>,
}

#[derive(Clone, Default)]
pub(super) struct Listing {
    pub(super) began: Instant,
    pub(super) folders: BTreeMap<String, Folder>,
    /// A folder or a file could not be read. The notices of the others still count.
    pub(super) is_partial: bool,
    /// The look before this one showed the same notices.
    pub(super) is_repeated: bool,
    /// The store's groups. They are read only while this group is empty.
    pub(super) other_groups: Vec<String>,
}

pub(super) fn folder_name(cluster_uid: &str, major: u16) -> String {
    format!("{cluster_uid}-{major}")
}

pub(super) fn is_folder_of(folder: &str, cluster_uid: &str) -> bool {
    folder.rsplit_once('-').is_some_and(|(uid, _)| uid == cluster_uid)
}

/// The name of a notice's file. The names in one folder sort as their notices rank.
pub(super) fn notice_name(notices: &Notices) -> String {
    format!("{:05}-{}", notices.start.tenure.number, if notices.end.is_some() { "ended" } else { "begun" })
}

impl Listing {
    pub(super) fn is_empty(&self) -> bool {
        self.folders.values().all(|folder| folder.notice.is_none() && folder.status.is_none())
    }

    pub(super) fn notices(&self) -> impl Iterator<Item = &Notices> {
        self.folders.values().filter_map(Folder::notices)
    }

    /// The reports of all clusters that have the record's database, each with its folder.
    pub(super) fn reports(&self, record: &Record) -> impl Iterator<Item = (&Folder, &SiteReport)> {
        let all = self.folders.values().filter_map(|folder| Some((folder, folder.report()?)));
        all.filter(move |(_, it)| {
            record.start_notice().is_some_and(|start| start.origin == it.standing.origin)
        })
    }

    /// Like [`Self::reports`], without this cluster's own.
    pub(super) fn others(&self, record: &Record) -> impl Iterator<Item = (&Folder, &SiteReport)> {
        self.reports(record).filter(move |(_, it)| it.standing.cluster_uid != record.cluster_uid)
    }

    /// The newest report of another cluster under this site name.
    pub(super) fn report_of(&self, site: &str, record: &Record) -> Option<&SiteReport> {
        self.others(record).map(|(_, it)| it).filter(|it| it.standing.site == site).max_by_key(|it| it.time)
    }

    /// Whether the folder's report may be younger than `age`. Its own time is not enough, because a slow
    /// clock or a replicated bucket would make a site that accepts writes look dead.
    pub(super) fn is_fresh(&self, folder: &Folder, own_uid: &str, age: Duration) -> bool {
        let written = folder.status.as_ref().and_then(|it| it.version.written);
        let seconds_in_store = written.map(|written| self.store_time(own_uid).saturating_sub(written));
        folder.report().is_some_and(|report| report.is_younger_than(age))
            || folder.arrivals.has_changed_within(age, clock::now())
            || seconds_in_store.is_some_and(|seconds| u64::try_from(seconds).unwrap_or(0) < age.as_secs())
    }

    /// The present Unix time by the store's clock. This site's last report was dated by both clocks.
    fn store_time(&self, own_uid: &str) -> i64 {
        let own = self.folders.iter().filter(|(name, it)| is_folder_of(name, own_uid) && it.is_sound());
        let dates = own.filter_map(|(_, it)| Some((it.report()?.time, it.status.as_ref()?.version.written?)));
        let ahead = dates.max().map_or(0, |(ours, stores)| stores.saturating_sub(ours.as_second()));
        Timestamp::now().as_second().saturating_add(ahead)
    }
}

impl StoreFacts {
    fn complete_listing(&self) -> Option<&Listing> {
        self.listing.as_ref().filter(|it| !it.is_partial)
    }

    /// When the last look began, if it has read all that other clusters say in this store. A file that is
    /// damaged or has another key may be that of a partner which accepts writes.
    pub(super) fn read_at(&self, own_uid: &str) -> Option<Instant> {
        let listing = self.complete_listing().filter(|_| self.read_error.is_none())?;
        let is_read = listing.folders.iter().all(|(name, it)| it.is_sound() || is_folder_of(name, own_uid));
        is_read.then_some(listing.began)
    }

    /// Whether the store is known to have this notice, or a later one of its folder. A wrong signature
    /// counts, because a member with a wrong key must not replace a notice that the partner can read.
    pub(super) fn has_notice(&self, notices: &Notices) -> bool {
        let tenure = &notices.start.tenure;
        let name = folder_name(&tenure.cluster_uid, tenure.major);
        let folder = self.listing.as_ref().and_then(|it| it.folders.get(&name));
        let listed_at = folder.map(|it| it.listed_at).or(self.listing.as_ref().map(|it| it.began));
        let is_written_since =
            self.written_notice.as_ref().is_some_and(|(at, it)| it == notices && Some(*at) >= listed_at);
        let is_listed = folder.and_then(|it| it.notice.as_ref()).is_some_and(|file| {
            file.version.name >= notice_name(notices) && file.flaw != Some(FileFlaw::Damaged)
        });
        is_written_since || is_listed
    }
}

impl Group {
    pub(super) fn new(config: &SiteConfig) -> Self {
        let stores = config.stores.iter().map(|store| (store.name.clone(), StoreFacts::default())).collect();
        Self { name: config.group.clone(), partner_name: config.spec.partner.clone(), stores, refusal: None }
    }

    pub(super) fn listings(&self) -> impl Iterator<Item = (&String, &Listing)> {
        self.stores.iter().filter_map(|(name, store)| Some((name, store.listing.as_ref()?)))
    }

    fn holds_in_every_store(&self, holds: impl Fn(&Listing) -> bool) -> bool {
        !self.stores.is_empty() && self.stores.values().all(|it| it.complete_listing().is_some_and(&holds))
    }

    fn notices(&self) -> impl Iterator<Item = &Notices> {
        self.listings().flat_map(|(_, listing)| listing.notices())
    }

    /// The database that this cluster has or may join. A cluster with data of its own joins none.
    pub(super) fn origin<'a>(&'a self, record: &'a Record) -> Option<&'a String> {
        if record.phase.has_data() {
            return record.start_notice().map(|start| &start.origin);
        }
        let first = &self.notices().next()?.start.origin;
        self.notices().all(|it| it.start.origin == *first).then_some(first)
    }

    /// The newest report under the partner's name in any store.
    pub(super) fn partner(&self, record: &Record) -> Option<&SiteReport> {
        self.listings()
            .filter_map(|(_, it)| it.report_of(&self.partner_name, record))
            .max_by_key(|it| it.time)
    }

    /// Raises the position that a current standby site must have replayed, if every store has a gap beyond
    /// it. Otherwise a site that cannot follow would count as current for five more minutes.
    pub(super) fn past_gap(&self, due: Lsn) -> Lsn {
        self.stores.values().map(|store| store.gap_end).min().flatten().map_or(due, |end| end.max(due))
    }

    /// Whether the last report of any other cluster is younger than `age`, and `says` holds for it. Names do
    /// not count here, so that neither a misspelt `partner` nor a second standby site hides a writer.
    pub(super) fn does_another_report(
        &self,
        record: &Record,
        age: Duration,
        says: impl Fn(&SiteReport) -> bool,
    ) -> bool {
        let is_outdated = |report: &SiteReport| {
            let mut all = self.listings().flat_map(|(_, listing)| listing.others(record));
            all.any(|(_, it)| it.standing.cluster_uid == report.standing.cluster_uid && it.time > report.time)
        };
        self.listings().any(|(_, listing)| {
            listing.others(record).any(|(folder, report)| {
                says(report) && listing.is_fresh(folder, &record.cluster_uid, age) && !is_outdated(report)
            })
        })
    }

    pub(super) fn view(&self, record: &Record) -> GroupView {
        let origin = self.origin(record);
        let is_ours = |notices: &Notices| Some(&notices.start.origin) == origin;
        let times = || self.stores.values().map(|store| Some(store.complete_listing()?.began));
        GroupView {
            name: self.name.clone(),
            newest: self.notices().filter(|it| is_ours(it)).max_by_key(|it| it.rank()).cloned(),
            all_listed_at: times().min().flatten(),
            all_read_at: self.stores.values().map(|it| it.read_at(&record.cluster_uid)).min().flatten(),
            any_listed_at: times().max().flatten(),
            is_empty: self.holds_in_every_store(Listing::is_empty),
            // A look takes several requests. Only one that began after our notice was there is sure to show
            // a partner that has not seen that notice.
            is_only_ours: self.holds_in_every_store(|it| {
                it.is_repeated
                    && it.folders.values().all(Folder::is_sound)
                    && it.notices().next().is_some()
                    && it.notices().all(is_ours)
            }),
            partner_serves: self.does_another_report(record, SERVING_COUNTS_FOR, |it| it.standing.serves),
        }
    }
}
