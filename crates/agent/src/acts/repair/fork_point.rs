//! Finds where a member's WAL diverged from the leader's WAL, using only the timeline history in the record.

use ha::{Lsn, Position, Record, Timeline};

/// Returns the last position that this member's timeline (`mine`) shares with the leader's timeline. `None`
/// if the leader is on `mine` too, or if the record's history shows no common ancestor of the two.
pub(super) fn fork_point(record: &Record, mine: Timeline) -> Option<Position> {
    let parent = |of: Timeline| -> Option<(Timeline, Lsn)> {
        let entry = record.history.iter().rev().find(|it| it.timeline == of && it.parent.is_some())?;
        Some((entry.parent?, entry.fork_lsn?))
    };
    let (mut own, mut limit) = (mine, Lsn(u64::MAX));
    // The outer loop walks back through this member's timelines, and the inner loop through the leader's.
    // Each step moves to an older timeline, so the length of the history limits both loops.
    for _ in 0..=record.history.len() {
        let mut leaders = record.timeline;
        let mut shared = limit;
        for _ in 0..=record.history.len() {
            if leaders == own {
                // If the leader is on an ancestor of `mine`, this member's WAL left that timeline at `limit`.
                return (own != mine).then_some(Position { timeline: own, lsn: limit });
            }
            let Some((older, at)) = parent(leaders) else { break };
            shared = shared.min(at);
            if older == own {
                return Some(Position { timeline: own, lsn: shared });
            }
            leaders = older;
        }
        let (older, at) = parent(own)?;
        (own, limit) = (older, at.min(limit));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::record;

    fn record_with_forks(terms: &[(u32, u32, u64)]) -> Record {
        let mut record = record(0, 1);
        for (timeline, parent, at) in terms {
            record.epoch = record.epoch.next();
            (record.timeline, record.fork_lsn) = (Timeline(*timeline), Some(Lsn(*at)));
            record.remember_term(Some(Timeline(*parent)));
        }
        record
    }

    fn at(timeline: u32, lsn: u64) -> Position {
        Position { timeline: Timeline(timeline), lsn: Lsn(lsn) }
    }

    #[test]
    fn the_fork_point_is_the_last_position_that_both_histories_share() {
        let line = record_with_forks(&[(2, 1, 500), (3, 2, 900)]);
        assert_eq!(fork_point(&line, Timeline(1)), Some(at(1, 500)));
        assert_eq!(fork_point(&line, Timeline(2)), Some(at(2, 900)));
        assert_eq!(fork_point(&line, Timeline(3)), None, "the same timeline");
        // Timeline 2 forked from 1 and was abandoned. Timeline 3 forked from 1 too, after or before 2 did.
        assert_eq!(
            fork_point(&record_with_forks(&[(2, 1, 500), (3, 1, 700)]), Timeline(2)),
            Some(at(1, 500))
        );
        assert_eq!(
            fork_point(&record_with_forks(&[(2, 1, 500), (3, 1, 300)]), Timeline(2)),
            Some(at(1, 300))
        );
        let falling = record_with_forks(&[(2, 1, 900), (3, 2, 500)]);
        assert_eq!(fork_point(&falling, Timeline(1)), Some(at(1, 500)));
        assert_eq!(fork_point(&line, Timeline(9)), None, "unknown");
    }
}
