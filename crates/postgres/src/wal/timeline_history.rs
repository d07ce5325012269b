//! Reads and renders timeline history files, which say where each timeline forked from its parent.

pub mod planted_files;

use std::fmt::Write;
use std::io;
use std::path::{Path, PathBuf};

use ha::{Lsn, Timeline};

use crate::wal::SegmentSize;

/// An ancestor of a timeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fork {
    pub timeline: Timeline,
    /// The position at which the next timeline forked off: the first LSN that is not on this ancestor.
    pub at: Lsn,
}

/// A timeline and its ancestors, oldest first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct History {
    pub timeline: Timeline,
    pub ancestors: Vec<Fork>,
}

#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    #[error("cannot read {}", path.display())]
    Read {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// A line is not `timeline, position, reason`, or the timelines are not in order.
    #[error("line {line} of the history of timeline {timeline} is invalid: {text:?}")]
    Line {
        timeline: Timeline,
        /// The number of the line, from 1.
        line: usize,
        text: String,
    },
}

pub fn file_name(timeline: Timeline) -> String {
    format!("{:08X}.history", timeline.0)
}

impl History {
    /// The history of timeline 1, which has no file.
    pub fn first() -> Self {
        Self { timeline: Timeline(1), ancestors: Vec::new() }
    }

    /// Each line of `text` has the parent timeline, the switch point and the reason, separated by tabs.
    pub fn parse(timeline: Timeline, text: &str) -> Result<Self, HistoryError> {
        let mut ancestors: Vec<Fork> = Vec::new();
        for (index, line) in text.lines().enumerate() {
            let wrong = || HistoryError::Line { timeline, line: index + 1, text: line.to_owned() };
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let mut words = line.split_whitespace();
            let (Some(id), Some(at)) = (words.next(), words.next()) else { return Err(wrong()) };
            let fork = Fork {
                timeline: Timeline(id.parse().map_err(|_| wrong())?),
                at: at.parse().map_err(|_| wrong())?,
            };
            let ordered = ancestors.last().is_none_or(|last| last.timeline < fork.timeline);
            if !ordered || fork.timeline >= timeline {
                return Err(wrong());
            }
            ancestors.push(fork);
        }
        Ok(Self { timeline, ancestors })
    }

    /// Reads the history of a timeline from a `pg_wal` directory; `None` if there is no file.
    pub fn load(wal: &Path, timeline: Timeline) -> Result<Option<Self>, HistoryError> {
        if timeline == Timeline(1) {
            return Ok(Some(Self::first()));
        }
        let path = wal.join(file_name(timeline));
        match std::fs::read_to_string(&path) {
            Ok(text) => Self::parse(timeline, &text).map(Some),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(HistoryError::Read { path, source }),
        }
    }

    pub fn render(&self) -> String {
        let mut out = String::new();
        for fork in &self.ancestors {
            // Writing to a String cannot fail.
            let _ = writeln!(out, "{}\t{}\tforked off", fork.timeline, fork.at);
        }
        out
    }

    #[must_use]
    pub fn child(&self, timeline: Timeline, at: Lsn) -> Self {
        let mut ancestors = self.ancestors.clone();
        ancestors.push(Fork { timeline: self.timeline, at });
        Self { timeline, ancestors }
    }

    /// The history of one of its ancestors, or of a timeline that it has skipped.
    #[must_use]
    pub fn up_to(&self, timeline: Timeline) -> Self {
        Self {
            timeline,
            ancestors: self.ancestors.iter().filter(|fork| fork.timeline < timeline).copied().collect(),
        }
    }

    /// Whether WAL that ends at `end` is a part of this history.
    pub fn contains(&self, end: ha::Position) -> bool {
        end.timeline == self.timeline || self.fork_of(end.timeline).is_some_and(|fork| end.lsn <= fork)
    }

    /// The position at which this history forked off `timeline`. `None` if `timeline` is not an ancestor. A
    /// timeline is not its own ancestor.
    pub fn fork_of(&self, timeline: Timeline) -> Option<Lsn> {
        self.ancestors.iter().find(|f| f.timeline == timeline).map(|f| f.at)
    }

    /// The name of the file that holds segment `number` of this history. A segment in which a timeline forks
    /// belongs to the newer timeline, whose file also holds the WAL before the fork.
    pub fn segment_name(&self, number: u64, size: SegmentSize) -> String {
        let ancestor = self.ancestors.iter().find(|fork| number < size.segment(fork.at));
        size.file_name(ancestor.map_or(self.timeline, |fork| fork.timeline), Lsn(number * size.bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(timeline: u32, forks: &[(u32, u64)]) -> History {
        let ancestors = forks.iter().map(|(t, at)| Fork { timeline: Timeline(*t), at: Lsn(*at) }).collect();
        History { timeline: Timeline(timeline), ancestors }
    }

    #[test]
    fn files_are_read_as_postgres_writes_them() {
        let text = "1\t0/3000108\tno recovery target specified\n\n# c\n2\t0/5000000\tx y\n";
        let parsed = History::parse(Timeline(4), text).unwrap();
        assert_eq!(parsed, history(4, &[(1, 0x0300_0108), (2, 0x0500_0000)]));
        assert_eq!(History::parse(Timeline(4), &parsed.render()).unwrap(), parsed);
        for bad in ["1", "x\t0/1\t", "1\tx\t", "2\t0/1\t\n1\t0/2\t", "4\t0/1\tself"] {
            assert!(History::parse(Timeline(4), bad).is_err(), "{bad:?}");
        }
    }
}
