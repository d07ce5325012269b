//! What an object store holds, and how each site reaches it.

use std::collections::BTreeMap;
use std::rc::Rc;

use ha::site::{Notices, StartNotice, Tenure};
use ha::{Instant, Lsn, Position, Timeline};

use super::log::{Entry, Mark, SiteLog, TimelineHistory};
use crate::dice::{Dice, SECOND};

#[derive(Default, Clone)]
pub(super) struct SharedStore {
    pub(super) notices: Vec<Notices>,
    pub(super) directories: BTreeMap<Tenure, Directory>,
    /// The status file of each site.
    pub(super) reports: [Report; 2],
    /// The state of each site's link.
    pub(super) links: [Link; 2],
    /// When each link works again.
    pub(super) heals_at: [Instant; 2],
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Link {
    #[default]
    Works,
    Silent,
    Refuses,
    /// The store answers every four seconds, with little data.
    Slow,
    /// The store answers, but gets this site's WAL only later.
    Lags,
    /// The store answers, and never gets the WAL that this site writes meanwhile.
    DropsWal,
}

#[derive(Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Report {
    pub(super) at: Instant,
    pub(super) serves: bool,
}

/// The archive and the backups of one tenure.
#[derive(Default, Clone)]
pub(super) struct Directory {
    histories: BTreeMap<Timeline, TimelineHistory>,
    pub(super) segments: BTreeMap<Position, Segment>,
    /// The oldest comes first. Each includes the WAL that makes it consistent.
    pub(super) backups: Vec<Backup>,
    /// The WAL up to here was dropped or has expired, so nobody archives it any more.
    pub(super) given_up: Option<Position>,
}

#[derive(Clone, Copy)]
pub(super) struct Segment {
    pub(super) entry: Entry,
    pub(super) is_damaged: bool,
}

#[derive(Clone)]
pub(super) struct Backup {
    pub(super) log: Rc<SiteLog>,
    pub(super) is_damaged: bool,
}

/// A position in the WAL of a tenure. The later tenure counts as further.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Point {
    pub(super) tenure: Tenure,
    pub(super) end: Position,
}

impl Point {
    /// Assigns `end` to the tenure that wrote it: that of `start`, or an ancestor.
    pub(super) fn in_wal_of(start: &StartNotice, end: Position) -> Self {
        Self { tenure: owner_at(start, Lsn(end.lsn.0.saturating_sub(1))).clone(), end }
    }
}

impl Link {
    pub(super) fn is_up(self) -> bool {
        !matches!(self, Self::Silent | Self::Refuses)
    }

    /// Whether a request is answered in this tick. The delay is bounded, so chance makes no store silent.
    pub(super) fn answers(self, now: Instant, dice: &mut Dice) -> bool {
        match self {
            Self::Silent | Self::Refuses => false,
            Self::Slow => now.0.is_multiple_of(4 * SECOND),
            Self::Works | Self::Lags | Self::DropsWal => {
                now.0.is_multiple_of(2 * SECOND) || dice.permille(250)
            }
        }
    }

    pub(super) fn takes_wal(self) -> bool {
        matches!(self, Self::Works | Self::Slow)
    }
}

impl Directory {
    /// Archives the end of `log`, from the segment of the tenure's fork on.
    pub(super) fn push(&mut self, log: &SiteLog, start: &StartNotice) {
        for entry in log.entries().iter().rev() {
            let at = entry.position;
            if Some(at) < start.fork() || Some(at) <= self.given_up || self.segments.contains_key(&at) {
                break;
            }
            self.histories.entry(at.timeline).or_insert_with(|| log.up_to(at.lsn).history());
            self.segments.insert(at, Segment { entry: *entry, is_damaged: false });
        }
    }

    /// Keeps this many backups, and the WAL from the oldest of them on.
    pub(super) fn expire(&mut self, kept: usize) {
        self.backups.drain(..self.backups.len().saturating_sub(kept));
        if let Some(oldest) = self.backups.first().map(|it| it.log.end()) {
            self.segments = self.segments.split_off(&oldest);
            self.given_up = self.given_up.max(Some(oldest));
        }
    }

    /// Whether a backup lies on `log`, with no gap behind it that the archiver has given up.
    pub(super) fn has_backup_for(&self, log: &SiteLog) -> bool {
        self.backups.iter().any(|it| log.passes(it.log.end()) && Some(it.log.end()) >= self.given_up)
    }

    pub(super) fn holds(&self, commit: Mark) -> bool {
        self.backups.iter().any(|it| it.log.has(commit))
            || self.segments.values().any(|it| it.entry.mark() == commit)
    }
}

impl SharedStore {
    /// The directories of a tenure and of its ancestors, the newest first, each with its fork.
    fn lineage<'a>(
        &'a self,
        start: &'a StartNotice,
    ) -> impl Iterator<Item = (&'a Tenure, &'a Directory, Option<Position>)> {
        let earlier = start.ancestors.iter().rev().map(|it| (&it.tenure, Some(it.fork)));
        let all = [(&start.tenure, None)].into_iter().chain(earlier);
        all.filter_map(|(tenure, fork)| Some((tenure, self.directories.get(tenure)?, fork)))
    }

    /// The newest history of the tenure, or else that of its fork.
    pub(super) fn history<'a>(&'a self, start: &'a StartNotice) -> Option<&'a TimelineHistory> {
        self.lineage(start).find_map(|(_, directory, fork)| match fork {
            None => directory.histories.values().next_back(),
            Some(fork) => directory
                .histories
                .get(&fork.timeline)
                .filter(|it| Some(it.timeline) == start.fork().map(|last| last.timeline)),
        })
    }

    /// The segment of `history` at `lsn`. An ancestor's site may have written on after the fork.
    pub(super) fn segment(
        &self,
        start: &StartNotice,
        history: &TimelineHistory,
        lsn: Lsn,
    ) -> Option<Segment> {
        self.directories.get(owner_at(start, lsn))?.segments.get(&history.position_at(lsn)).copied()
    }

    /// The furthest segment that a listing shows.
    pub(super) fn extent(&self, start: &StartNotice) -> Option<Point> {
        self.lineage(start).find_map(|(tenure, directory, fork)| {
            let mut listed = directory.segments.keys();
            let last = listed.rfind(|it| fork.is_none_or(|fork| it.timeline <= fork.timeline))?;
            let lsn = fork.map_or(last.lsn, |fork| last.lsn.min(Lsn(fork.lsn.0 - 1)));
            Some(Point { tenure: tenure.clone(), end: Position { lsn, ..*last } })
        })
    }

    /// The backups of the tenure, and those of its ancestors from before their forks.
    pub(super) fn backups<'a>(&'a self, start: &'a StartNotice) -> impl Iterator<Item = &'a Backup> {
        self.lineage(start).flat_map(|(_, directory, fork)| {
            directory.backups.iter().filter(move |it| fork.is_none_or(|fork| it.log.end() < fork))
        })
    }
}

/// The tenure whose directory has the segment at `lsn`.
fn owner_at(start: &StartNotice, lsn: Lsn) -> &Tenure {
    start.ancestors.iter().find(|it| lsn < it.fork.lsn).map_or(&start.tenure, |it| &it.tenure)
}
