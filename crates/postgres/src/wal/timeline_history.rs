//! Reads and renders timeline history files, which say where each timeline forked from its parent.
//!
//! The positions in a file can fall. A recovery that follows timeline 3, and reaches its target while it is still
//! on timeline 2, copies the file of timeline 3 and adds its own, earlier position. PostgreSQL searches a history
//! from the newest line, so a later fork overrides the earlier ones. [`History`] reads it in the same way (B10).

pub mod planted_files;

use std::fmt::Write;
use std::io;
use std::ops::Range;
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
    /// Where the WAL of this history leaves each ancestor. These positions never fall.
    pub ancestors: Vec<Fork>,
    /// The lines of the file. Files that we write repeat them, because `pg_rewind` takes the first line that
    /// differs between two servers for the place where they diverged.
    lines: Vec<Fork>,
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
    /// `lines` are the forks as a file lists them.
    pub fn new(timeline: Timeline, lines: Vec<Fork>) -> Self {
        let mut ancestors = lines.clone();
        let mut limit = Lsn(u64::MAX);
        for fork in ancestors.iter_mut().rev() {
            limit = limit.min(fork.at);
            fork.at = limit;
        }
        Self { timeline, ancestors, lines }
    }

    /// The history of timeline 1, which has no file.
    pub fn first() -> Self {
        Self::new(Timeline(1), Vec::new())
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
        Ok(Self::new(timeline, ancestors))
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

    /// [`Self::load`] on another thread.
    pub async fn read(wal: PathBuf, timeline: Timeline) -> Result<Option<Self>, HistoryError> {
        crate::files::off_thread::run(move || Self::load(&wal, timeline)).await
    }

    pub fn render(&self) -> String {
        let mut out = String::new();
        for fork in &self.lines {
            // Writing to a String cannot fail.
            let _ = writeln!(out, "{}\t{}\tforked off", fork.timeline, fork.at);
        }
        out
    }

    #[must_use]
    pub fn child(&self, timeline: Timeline, at: Lsn) -> Self {
        let mut lines = self.lines.clone();
        lines.push(Fork { timeline: self.timeline, at });
        Self::new(timeline, lines)
    }

    /// The history of one of its ancestors, or of a timeline that it has skipped.
    #[must_use]
    pub fn up_to(&self, timeline: Timeline) -> Self {
        Self::new(timeline, self.lines.iter().filter(|fork| fork.timeline < timeline).copied().collect())
    }

    /// The positions that the file lists for an ancestor, although a later fork has gone back before them.
    pub fn overridden(&self) -> impl Iterator<Item = Range<Lsn>> {
        let ranges = self.ancestors.iter().zip(&self.lines).map(|(fork, line)| fork.at..line.at);
        ranges.filter(|range| !range.is_empty())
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
        size.file_name(ancestor.map_or(self.timeline, |fork| fork.timeline), size.start_of(number))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A quarter of a segment. With so coarse positions, forks often repeat or share a segment.
    const STEP: u64 = 1 << 18;
    const STEPS: u64 = 24;

    fn history(timeline: u32, forks: &[(u32, u64)]) -> History {
        let ancestors = forks.iter().map(|(t, at)| Fork { timeline: Timeline(*t), at: Lsn(*at) }).collect();
        History::new(Timeline(timeline), ancestors)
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

    proptest! {
        /// The model is the WAL itself: each new timeline overwrites everything from its fork on.
        #[test]
        fn any_history_names_the_timeline_that_wrote_each_position(
            forks in prop::collection::vec((1..3_u32, 1..STEPS), 1..7),
        ) {
            let size = SegmentSize::new(4 * STEP).unwrap();
            let mut writers: Vec<_> = (0..STEPS).map(|step| (Lsn(step * STEP), Timeline(1))).collect();
            let mut history = History::first();
            let mut file = String::new();
            for (increase, step) in forks {
                let parent = history;
                let at = Lsn(step * STEP);
                writeln!(file, "{}\t{at}\tforked off", parent.timeline).unwrap();
                history = History::parse(Timeline(parent.timeline.0 + increase), &file).unwrap();
                for (_, writer) in writers.iter_mut().filter(|(lsn, _)| *lsn >= at) {
                    *writer = history.timeline;
                }
                prop_assert_eq!(&history.render(), &file);
                prop_assert_eq!(&parent.child(history.timeline, at), &history);
                prop_assert_eq!(history.up_to(parent.timeline), parent);
            }
            for segment in writers.chunks(4) {
                let (lsn, last_writer) = segment[3];
                prop_assert_eq!(history.segment_name(size.segment(lsn), size), size.file_name(last_writer, lsn));
            }
            for Fork { timeline, at } in history.ancestors.iter().copied() {
                let left_at = writers.iter().find(|(_, writer)| *writer > timeline).unwrap().0;
                prop_assert_eq!((at, history.fork_of(timeline)), (left_at, Some(left_at)));
                let contains = |lsn| history.contains(ha::Position { timeline, lsn });
                prop_assert!(contains(left_at) && !contains(Lsn(left_at.0 + 1)));
            }
        }
    }
}
