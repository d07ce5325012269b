//! The write-ahead log of one data directory: a list of records, each one unit of LSN long.
//!
//! All written WAL survives a crash of PostgreSQL. After a power cut, only the flushed WAL is sure to remain,
//! though part of the unflushed WAL may remain too.

use ha::{Lsn, Position, Timeline};

/// One WAL record. It names its predecessor in `prev`. The simulator uses that to detect a standby that
/// appends streamed WAL to a log that has diverged (I11).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SimWalRecord {
    pub id: u64,
    /// The id of the previous record, or 0 for the first.
    pub prev: u64,
    pub timeline: u32,
}

#[derive(Debug, Clone, Default)]
pub struct Wal {
    pub records: Vec<SimWalRecord>,
    /// The number of flushed records.
    pub flushed: usize,
}

impl Wal {
    pub fn end(&self) -> usize {
        self.records.len()
    }

    pub fn timeline(&self) -> Timeline {
        Timeline(self.records.last().map_or(0, |rec| rec.timeline))
    }

    pub fn append(&mut self, id: u64, timeline: u32) {
        let prev = self.records.last().map_or(0, |rec| rec.id);
        self.records.push(SimWalRecord { id, prev, timeline });
    }

    pub fn position_of(&self, end: usize) -> Position {
        Position { timeline: Timeline(self.at(end).map_or(0, |rec| rec.timeline)), lsn: Lsn(end as u64) }
    }

    pub fn position(&self) -> Position {
        self.position_of(self.end())
    }

    /// The record that ends at position `end`.
    pub fn at(&self, end: usize) -> Option<SimWalRecord> {
        end.checked_sub(1).and_then(|index| self.records.get(index)).copied()
    }

    /// The length of the common prefix. Records are compared by `id`, which stands for their content.
    pub fn common(&self, other: &Self) -> usize {
        let agree =
            |at: usize| self.records.get(at).map(|rec| rec.id) == other.records.get(at).map(|rec| rec.id);
        let (mut low, mut high) = (0, self.end().min(other.end()));
        while low < high {
            let middle = low + (high - low).div_ceil(2);
            if agree(middle - 1) {
                low = middle;
            } else {
                high = middle - 1;
            }
        }
        low
    }

    /// Whether a standby with this log can stream from `upstream`. Like PostgreSQL, this compares only the
    /// timelines of the records, not their content.
    pub fn attaches_to(&self, upstream: &Self) -> bool {
        self.end() <= upstream.flushed
            && self.records.iter().zip(&upstream.records).all(|(one, two)| one.timeline == two.timeline)
    }
}
