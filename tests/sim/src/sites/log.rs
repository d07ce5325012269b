//! A WAL in which each record takes one position.

use anyhow::{Result, ensure};
use ha::{Lsn, Position, Timeline};

#[derive(Debug, Clone, Copy)]
struct Entry {
    /// Unique in the world. Only the checks read it.
    id: u64,
    timeline: Timeline,
}

#[derive(Debug, Clone, Default)]
pub(super) struct SiteLog(Vec<Entry>);

/// Identifies a record, and with it all before it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Mark {
    pub(super) lsn: Lsn,
    id: u64,
}

impl SiteLog {
    fn at(&self, lsn: Lsn) -> Option<&Entry> {
        self.0.get(usize::try_from(lsn.0).ok()?.checked_sub(1)?)
    }

    pub(super) fn end(&self) -> Position {
        Position {
            timeline: self.0.last().map_or(Timeline(1), |it| it.timeline),
            lsn: Lsn(self.0.len() as u64),
        }
    }

    pub(super) fn mark(&self) -> Mark {
        Mark { lsn: self.end().lsn, id: self.0.last().map_or(0, |it| it.id) }
    }

    pub(super) fn write(&mut self, id: u64, timeline: Timeline) {
        self.0.push(Entry { id, timeline });
    }

    pub(super) fn has(&self, mark: Mark) -> bool {
        self.at(mark.lsn).is_some_and(|it| it.id == mark.id)
    }

    pub(super) fn passes(&self, end: Position) -> bool {
        self.at(end.lsn).is_some_and(|it| it.timeline == end.timeline)
    }

    pub(super) fn forks(&self) -> Vec<Position> {
        let switches = (1..).zip(self.0.windows(2)).filter(|(_, pair)| pair[0].timeline != pair[1].timeline);
        switches.map(|(lsn, pair)| Position { timeline: pair[0].timeline, lsn: Lsn(lsn) }).collect()
    }

    pub(super) fn up_to(&self, lsn: Lsn) -> Self {
        Self(self.0.iter().zip(0..lsn.0).map(|(entry, _)| *entry).collect())
    }

    /// Appends up to `most` records. Returns false if PostgreSQL would see that `source` does not continue this log.
    pub(super) fn receive(&mut self, source: &Self, most: usize) -> Result<bool> {
        let fits = source.passes(self.end());
        if fits {
            ensure!(
                source.has(self.mark()),
                "a copy replays the WAL of another history after {}",
                self.end()
            );
            self.0.extend(source.0.iter().skip(self.0.len()).take(most));
        }
        Ok(fits)
    }
}
