//! The write-ahead log of one member in the model checker. It has at most ten WAL records, and each record
//! advances the LSN by 1.
//!
//! Each record has a unique id, so the model can compare two logs by content. PostgreSQL itself compares only
//! timelines ([`ModelWal::attaches_to`]). The model treats every written record as flushed, because members
//! report only flush positions.

use std::fmt;

use ha::{Lsn, Position, Timeline};

/// The maximum number of records in a log. A search that needs more fails with `Violation::Capacity`.
pub const CAPACITY: usize = 10;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct ModelWalRecord {
    /// Unique among all members. The search renumbers the ids, so that equivalent states compare equal.
    pub id: u8,
    pub timeline: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct ModelWal {
    len: u8,
    entries: [ModelWalRecord; CAPACITY],
}

impl ModelWal {
    pub const fn end(&self) -> u8 {
        self.len
    }

    pub fn entries(&self) -> impl Iterator<Item = ModelWalRecord> + '_ {
        self.entries.iter().copied().take(usize::from(self.len))
    }

    pub fn entries_mut(&mut self) -> impl Iterator<Item = &mut ModelWalRecord> {
        self.entries.iter_mut().take(usize::from(self.len))
    }

    /// The record that begins at position `end`.
    pub fn after(&self, end: u8) -> Option<ModelWalRecord> {
        self.entries().nth(usize::from(end))
    }

    pub fn timeline(&self) -> u8 {
        self.entries().last().map_or(0, |entry| entry.timeline)
    }

    pub fn position(&self) -> Position {
        Position { timeline: Timeline(u32::from(self.timeline())), lsn: Lsn(u64::from(self.len)) }
    }

    /// Returns false if the log is full.
    #[must_use]
    pub fn push(&mut self, entry: ModelWalRecord) -> bool {
        let Some(free) = self.entries.get_mut(usize::from(self.len)) else { return false };
        *free = entry;
        self.len += 1;
        true
    }

    #[must_use]
    pub fn prefix(&self, end: u8) -> Self {
        let mut prefix = Self::default();
        for entry in self.entries().take(usize::from(end)) {
            let _ = prefix.push(entry);
        }
        prefix
    }

    /// The length of the common prefix, compared by content.
    pub fn common(&self, other: &Self) -> u8 {
        let agree = self.entries().zip(other.entries()).take_while(|(one, two)| one.id == two.id);
        agree.fold(0, |n, _| n + 1)
    }

    /// Whether `other` is a prefix of this log.
    pub fn holds(&self, other: &Self) -> bool {
        self.common(other) == other.end()
    }

    /// Whether PostgreSQL would let a standby with this log stream from a server with the log `upstream`.
    pub fn attaches_to(&self, upstream: &Self) -> bool {
        self.end() <= upstream.end()
            && self.entries().zip(upstream.entries()).all(|(one, two)| one.timeline == two.timeline)
    }
}

impl fmt::Debug for ModelWal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let texts: Vec<String> =
            self.entries().map(|entry| format!("{}@{}", entry.id, entry.timeline)).collect();
        write!(f, "[{}]", texts.join(" "))
    }
}
