//! What a store has shown of one cluster's folder, and how the report in it has changed over time.

use std::time::Duration;

use backup::SiteFile;
use ha::Instant;
use ha::site::Notices;
use jiff::Timestamp;

use crate::sites::group::site_report::SiteReport;

/// A throttled write takes up to 20 s, so a report that is older on arrival has another cause.
const LATE: Duration = Duration::from_secs(30);
const LATE_REPORTS_TO_WARN: u32 = 3;

#[derive(Clone, Default)]
pub(in crate::sites) struct Folder {
    /// When the last look began that listed the folder's files.
    pub(crate) listed_at: Instant,
    /// When the last look began that listed the files, or checked the status file.
    pub(crate) checked_at: Instant,
    /// The status file as a HEAD showed it before the last listing. A LIST may round its time differently.
    pub(crate) probed: Option<SiteFile>,
    /// The folder's highest notice.
    pub(crate) notice: Option<GroupFile<Notices>>,
    pub(in crate::sites) status: Option<GroupFile<SiteReport>>,
    pub(crate) arrivals: Arrivals,
}

#[derive(Clone)]
pub(crate) struct GroupFile<T> {
    pub(crate) version: SiteFile,
    /// The last genuine content. With a flaw, it is that of an earlier version.
    pub(crate) content: Option<T>,
    pub(crate) flaw: Option<FileFlaw>,
}

#[derive(Clone, PartialEq)]
pub(crate) enum FileFlaw {
    WrongSignature,
    Damaged,
    /// The store did not deliver the file, or this agent does not understand it. The text says which.
    Unread(String),
}

/// When this member saw a folder's reports arrive. The instants do not depend on the writer's clock.
#[derive(Clone, Copy, Default)]
pub(crate) struct Arrivals {
    first_seen: Option<Instant>,
    /// The last look that still showed an earlier report. `None` until the report has changed.
    changed_after: Option<Instant>,
    late_in_a_row: u32,
}

impl Arrivals {
    pub(crate) fn has_changed_within(self, age: Duration, now: Instant) -> bool {
        self.changed_after.is_some_and(|at| now.since(at) < age)
    }

    /// Whether each writer has reported after the other appeared. A site that was deleted and made anew
    /// does not overlap with its former self.
    pub(crate) fn overlaps(self, other: Self) -> bool {
        let outlives = |one: Self, other: Self| {
            one.changed_after.zip(other.first_seen).is_some_and(|(changed, seen)| changed >= seen)
        };
        outlives(self, other) && outlives(other, self)
    }

    pub(crate) fn are_always_late(self) -> bool {
        self.late_in_a_row >= LATE_REPORTS_TO_WARN
    }
}

impl Folder {
    pub(in crate::sites) fn report(&self) -> Option<&SiteReport> {
        self.status.as_ref()?.content.as_ref()
    }

    pub(crate) fn notices(&self) -> Option<&Notices> {
        self.notice.as_ref()?.content.as_ref()
    }

    pub(crate) fn flaws(&self) -> impl Iterator<Item = (&SiteFile, &FileFlaw)> {
        let of_notice = self.notice.as_ref().and_then(|it| Some((&it.version, it.flaw.as_ref()?)));
        let of_status = self.status.as_ref().and_then(|it| Some((&it.version, it.flaw.as_ref()?)));
        of_notice.into_iter().chain(of_status)
    }

    pub(crate) fn is_sound(&self) -> bool {
        self.flaws().next().is_none()
    }

    /// Stores the status file that the look of `began` has found.
    pub(in crate::sites) fn note_status(
        &mut self,
        status: Option<GroupFile<SiteReport>>,
        began: Instant,
        now: Instant,
    ) {
        let earlier = self.report().map(|report| report.time);
        self.status = status;
        if let Some(time) = self.report().map(|report| report.time) {
            let arrivals = &mut self.arrivals;
            arrivals.first_seen.get_or_insert(began);
            if earlier.is_some_and(|earlier| earlier != time) {
                // The report may have arrived right after the previous look, which can be days ago.
                let age = Duration::try_from(Timestamp::now().duration_since(time)).unwrap_or_default();
                arrivals.changed_after = Some(self.checked_at);
                let least_delay = age.saturating_sub(now.since(self.checked_at));
                arrivals.late_in_a_row =
                    if least_delay >= LATE { arrivals.late_in_a_row.saturating_add(1) } else { 0 };
            }
        }
        self.checked_at = began;
    }
}
