//! Compares a member's log (its WAL) with the leader's, using the record's timeline history (§4 step 10).
//!
//! The history is a chain of timelines that ends with the leader's timeline. A member can follow the leader
//! if its log ends on a timeline of this chain, at or before the fork to the next timeline. Every other log
//! counts as diverged, including a log on a timeline that is missing from the history (P12).

use crate::record::Record;
use crate::types::{Lsn, Position, Timeline};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Relation {
    /// The log is a prefix of the leader's log, or is on the leader's timeline.
    InLine,
    /// The log holds WAL that the leader lacks, or the history is too short to decide.
    Diverged,
    /// The log is on a newer timeline than the record, so the record is outdated.
    Ahead,
}

pub(super) fn relation(record: &Record, end: Position) -> Relation {
    if end.timeline > record.timeline {
        return Relation::Ahead;
    }
    match timeline_path(record, log_of_leader(record)).find(|part| part.timeline == end.timeline) {
        Some(part) if end.lsn <= part.lsn => Relation::InLine,
        _ => Relation::Diverged,
    }
}

/// The LSN up to which a member's log equals the leader's log. `end` is the end of the member's log. Returns
/// `None` if the history is too short to tell.
pub(super) fn agreement(record: &Record, end: Position) -> Option<Lsn> {
    common_end(record, end).map(|common| common.lsn)
}

/// Like [`agreement`], with the newest timeline that both logs have.
pub(super) fn common_end(record: &Record, end: Position) -> Option<Position> {
    timeline_path(record, end).find_map(|ours| {
        let theirs =
            timeline_path(record, log_of_leader(record)).find(|theirs| theirs.timeline == ours.timeline)?;
        Some(ours.min(theirs))
    })
}

/// Where the leader's log leaves an earlier `timeline`, if it passes through that.
pub(super) fn fork_from(record: &Record, timeline: Timeline) -> Option<Position> {
    timeline_path(record, log_of_leader(record)).skip(1).find(|part| part.timeline == timeline)
}

/// Whether the history no longer reaches back to this timeline.
pub(super) fn is_forgotten(record: &Record, timeline: Timeline) -> bool {
    timeline_path(record, log_of_leader(record)).all(|part| timeline < part.timeline)
}

/// The end of the leader's log, taken as infinite because the log is still growing.
fn log_of_leader(record: &Record) -> Position {
    Position { timeline: record.timeline, lsn: Lsn(u64::MAX) }
}

/// Yields the timelines of the log that ends at `end`, newest first, each with the log's last LSN on it.
fn timeline_path(record: &Record, end: Position) -> impl Iterator<Item = Position> {
    std::iter::successors(Some(end), |part| {
        let entry =
            record.history.iter().find(|entry| entry.timeline == part.timeline && entry.parent.is_some())?;
        // Each step goes to a strictly lower timeline, so the iteration terminates.
        let timeline = entry.parent.filter(|parent: &Timeline| *parent < part.timeline)?;
        Some(Position { timeline, lsn: entry.fork_lsn?.min(part.lsn) })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::HistoryEntry;
    use crate::types::{Epoch, Lsn, Timeline};

    fn record() -> Record {
        let entry = |epoch, timeline, fork: Option<(u32, u64)>| HistoryEntry {
            epoch: Epoch(epoch),
            timeline: Timeline(timeline),
            fork_lsn: fork.map(|(_, at)| Lsn(at)),
            parent: fork.map(|(parent, _)| Timeline(parent)),
        };
        let mut record = Record::uninitialised("u");
        record.timeline = Timeline(5);
        // The promotion to timeline 3 failed, so timeline 4 forked from 2.
        record.history = vec![
            entry(1, 1, None),
            entry(2, 2, Some((1, 100))),
            entry(3, 3, Some((2, 200))),
            entry(4, 4, Some((2, 150))),
            entry(5, 4, None),
            entry(6, 5, Some((4, 300))),
        ];
        record
    }

    #[test]
    fn p12_only_a_log_on_the_path_below_the_fork_follows() {
        use Relation::{Ahead, Diverged, InLine};
        for (timeline, lsn, expected) in [
            (5, 999, InLine),
            (4, 300, InLine),
            (4, 301, Diverged),
            (3, 140, Diverged),
            (2, 150, InLine),
            (2, 151, Diverged),
            (1, 100, InLine),
            (1, 120, Diverged),
            (6, 1, Ahead),
        ] {
            let end = Position { timeline: Timeline(timeline), lsn: Lsn(lsn) };
            assert_eq!(relation(&record(), end), expected, "{end}");
        }
    }

    #[test]
    fn logs_agree_up_to_where_the_first_of_them_left() {
        for (timeline, lsn, expected) in
            [(5, 999, 999), (4, 301, 300), (3, 240, 150), (3, 140, 140), (2, 151, 150), (1, 90, 90)]
        {
            let end = Position { timeline: Timeline(timeline), lsn: Lsn(lsn) };
            assert_eq!(agreement(&record(), end), Some(Lsn(expected)), "{end}");
        }
        assert_eq!(agreement(&record(), Position { timeline: Timeline(9), lsn: Lsn(1) }), None);
    }

    #[test]
    fn forgotten_history_is_never_taken_for_agreement() {
        let mut record = record();
        record.history.drain(..5);
        assert_eq!(relation(&record, Position { timeline: Timeline(2), lsn: Lsn(1) }), Relation::Diverged);
    }
}
