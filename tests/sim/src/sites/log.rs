//! A WAL in which each record takes one position, and is a segment of its own.

use anyhow::{Result, ensure};
use ha::{Lsn, Position, Timeline};

#[derive(Debug, Clone, Copy)]
pub(super) struct Entry {
    /// This number is unique in the world. Only the checks read it.
    id: u64,
    previous_id: u64,
    pub(super) position: Position,
}

#[derive(Debug, Clone, Default)]
pub(super) struct SiteLog(Vec<Entry>);

/// Identifies a record, and with it all before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) lsn: Lsn,
    id: u64,
}

/// The content of a timeline's history file.
#[derive(Debug, Clone)]
pub(super) struct TimelineHistory {
    pub(super) timeline: Timeline,
    /// The last position of each earlier timeline.
    pub(super) forks: Vec<Position>,
}

impl Entry {
    pub(super) fn mark(&self) -> Mark {
        Mark { lsn: self.position.lsn, id: self.id }
    }

    pub(super) fn continues(&self, log: &SiteLog) -> bool {
        self.previous_id == log.mark().id
    }
}

impl TimelineHistory {
    pub(super) fn position_at(&self, lsn: Lsn) -> Position {
        let fork = self.forks.iter().find(|fork| lsn <= fork.lsn);
        Position { timeline: fork.map_or(self.timeline, |fork| fork.timeline), lsn }
    }

    pub(super) fn contains(&self, end: Position) -> bool {
        self.position_at(end.lsn) == end
    }

    /// Whether a log that ends at `end` has gone on where this history left its timeline.
    pub(super) fn has_abandoned(&self, end: Position) -> bool {
        end.timeline < self.timeline && !self.contains(end)
    }
}

impl SiteLog {
    fn at(&self, lsn: Lsn) -> Option<&Entry> {
        self.0.get(usize::try_from(lsn.0).ok()?.checked_sub(1)?)
    }

    pub(super) fn entries(&self) -> &[Entry] {
        &self.0
    }

    pub(super) fn end(&self) -> Position {
        self.0.last().map_or(Position { timeline: Timeline(1), lsn: Lsn(0) }, |it| it.position)
    }

    pub(super) fn next_lsn(&self) -> Lsn {
        Lsn(self.end().lsn.0 + 1)
    }

    pub(super) fn mark(&self) -> Mark {
        self.0.last().map_or(Mark { lsn: Lsn(0), id: 0 }, Entry::mark)
    }

    pub(super) fn write(&mut self, id: u64, timeline: Timeline) {
        let position = Position { timeline, lsn: self.next_lsn() };
        self.0.push(Entry { id, previous_id: self.mark().id, position });
    }

    pub(super) fn has(&self, mark: Mark) -> bool {
        self.at(mark.lsn).is_some_and(|it| it.id == mark.id)
    }

    /// Whether `other` has all of this log, and more.
    pub(super) fn is_behind(&self, other: &Self) -> bool {
        self.0.len() < other.0.len() && other.has(self.mark())
    }

    pub(super) fn passes(&self, end: Position) -> bool {
        self.at(end.lsn).is_some_and(|it| it.position == end)
    }

    pub(super) fn history(&self) -> TimelineHistory {
        let switches =
            self.0.windows(2).filter(|pair| pair[0].position.timeline != pair[1].position.timeline);
        TimelineHistory {
            timeline: self.end().timeline,
            forks: switches.map(|pair| pair[0].position).collect(),
        }
    }

    pub(super) fn up_to(&self, lsn: Lsn) -> Self {
        Self(self.0.iter().zip(0..lsn.0).map(|(entry, _)| *entry).collect())
    }

    /// Adds a record whose position fits. PostgreSQL would not notice that it is of another history.
    pub(super) fn append(&mut self, entry: Entry) -> Result<()> {
        ensure!(entry.continues(self), "a copy replays the WAL of another history after {}", self.end());
        self.0.push(entry);
        Ok(())
    }

    /// Appends up to `most` records. Returns false if PostgreSQL would see that `source` does not continue
    /// this log.
    pub(super) fn receive(&mut self, source: &Self, most: usize) -> Result<bool> {
        let fits = source.passes(self.end());
        if fits {
            source.0.iter().skip(self.0.len()).take(most).try_for_each(|entry| self.append(*entry))?;
        }
        Ok(fits)
    }
}
