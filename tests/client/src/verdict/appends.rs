//! Checks the workload in which writers append to lists in the database. Every position of a list must hold
//! exactly one append, and an acknowledged append must be at the position that the server reported. If append
//! A was acknowledged before B began, A must precede B.
//!
//! The order is checked across writers, allowing for clock skew. An append with an unknown outcome may take
//! effect at any time after it began, so no position in the list is too late for it.

use std::collections::BTreeMap;

use super::Verdict;
use crate::journal::WriterLog;
use crate::outcome::AttemptOutcome;
use crate::workload;

/// An append that was found in the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StoredAppend {
    pub(crate) list: i32,
    /// Counted from 1.
    pub(crate) position: i64,
    /// The index of the writer's log, or `None` if that log is not being checked.
    pub(crate) writer: Option<usize>,
    /// The attempt's number.
    pub(crate) n: i64,
}

/// Compares the writers' logs with the database. `lengths` maps each list's ID to its stored length.
///
/// The writers' clocks may differ by `skew` microseconds, so times that are closer than that prove no order.
pub(crate) fn compare(
    logs: &[&WriterLog],
    lengths: &BTreeMap<i32, i64>,
    mut entries: Vec<StoredAppend>,
    skew: u64,
) -> Vec<Verdict> {
    entries.sort_unstable();
    let holes = count_holes(lengths, &entries);
    let mut verdicts: Vec<Verdict> =
        logs.iter().enumerate().map(|(writer, log)| compare_log(writer, log, &entries)).collect();
    find_reordered(logs, &entries, skew, &mut verdicts);
    for verdict in &mut verdicts {
        verdict.holes = holes;
    }
    verdicts
}

fn compare_log(writer: usize, log: &WriterLog, entries: &[StoredAppend]) -> Verdict {
    let mut places: BTreeMap<i64, Vec<StoredAppend>> = BTreeMap::new();
    for entry in entries.iter().filter(|entry| entry.writer == Some(writer)) {
        places.entry(entry.n).or_default().push(*entry);
    }
    let counts = places.iter().map(|(n, entries)| (*n, i64::try_from(entries.len()).unwrap_or(i64::MAX)));
    let mut verdict = super::compare(&log.attempts, &counts.collect());
    for attempt in &log.attempts {
        let (Some(position), Some(there)) = (attempt.position, places.get(&attempt.n)) else { continue };
        if there.iter().all(|entry| entry.position != position) {
            verdict.moved += 1;
            verdict.note("at another place", attempt.n);
        }
    }
    for (&n, there) in &places {
        if there.iter().any(|entry| entry.list != workload::list(n, log.identity.size)) {
            verdict.note_phantom(false, "in another list", n);
        }
    }
    verdict
}

fn count_holes(lengths: &BTreeMap<i32, i64>, entries: &[StoredAppend]) -> u64 {
    let mut there: BTreeMap<(i32, i64), u64> = BTreeMap::new();
    for entry in entries {
        *there.entry((entry.list, entry.position)).or_default() += 1;
    }
    let beyond =
        |list: &i32, position: i64| position < 1 || position > lengths.get(list).copied().unwrap_or(0);
    let wrong =
        there.iter().filter(|((list, position), count)| **count > 1 || beyond(list, *position)).count();
    let empty = lengths.iter().map(|(list, length)| {
        let held =
            there.range((*list, 1)..).take_while(|((other, at), _)| other == list && at <= length).count();
        length.unsigned_abs().saturating_sub(u64::try_from(held).unwrap_or(u64::MAX))
    });
    u64::try_from(wrong).unwrap_or(u64::MAX) + empty.sum::<u64>()
}

/// Finds each append that began after another one was acknowledged, and yet precedes it in the list.
fn find_reordered(logs: &[&WriterLog], entries: &[StoredAppend], skew: u64, verdicts: &mut [Verdict]) {
    let times: Vec<BTreeMap<i64, (u64, Option<u64>)>> = logs
        .iter()
        .map(|log| {
            let acknowledged_at = |outcome, ended| (outcome == AttemptOutcome::Ok).then_some(ended);
            log.attempts.iter().map(|a| (a.n, (a.began, acknowledged_at(a.outcome, a.ended)))).collect()
        })
        .collect();
    let mut list = None;
    let mut later: BTreeMap<usize, u64> = BTreeMap::new();
    for entry in entries.iter().rev() {
        if list != Some(entry.list) {
            list = Some(entry.list);
            later.clear();
        }
        let Some(writer) = entry.writer else { continue };
        let Some(&(began, acknowledged_at)) = times.get(writer).and_then(|times| times.get(&entry.n)) else {
            continue;
        };
        let overtaken = later
            .iter()
            .any(|(&other, &ended)| began > if other == writer { ended } else { ended.saturating_add(skew) });
        if overtaken && let Some(verdict) = verdicts.get_mut(writer) {
            verdict.reordered += 1;
            verdict.note("before one that was acknowledged first", entry.n);
        }
        if let Some(ended) = acknowledged_at {
            later.entry(writer).and_modify(|first| *first = ended.min(*first)).or_insert(ended);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::examples::{attempt, log};
    use super::*;
    use crate::attempt::LoggedAttempt;

    fn appended(n: i64, at: u64, position: i64) -> LoggedAttempt {
        LoggedAttempt { position: Some(position), ..attempt(n, AttemptOutcome::Ok, at) }
    }

    fn entry(writer: usize, n: i64, position: i64) -> StoredAppend {
        StoredAppend { list: 0, position, writer: Some(writer), n }
    }

    fn lengths(length: i64) -> BTreeMap<i32, i64> {
        BTreeMap::from([(0, length)])
    }

    #[test]
    fn an_ordered_history_is_clean_and_an_unknown_append_may_come_late() {
        let one = log([appended(1, 0, 1), attempt(2, AttemptOutcome::Unknown, 1), appended(3, 2, 3)]);
        let other = log([appended(1, 1, 2)]);
        let entries = vec![entry(0, 1, 1), entry(1, 1, 2), entry(0, 3, 3), entry(0, 2, 4)];
        for verdict in compare(&[&one, &other], &lengths(4), entries, 0) {
            assert!(verdict.is_clean(), "{verdict:?}");
        }
    }

    #[test]
    fn a_lost_append_leaves_its_place_to_another() {
        let one = log([appended(1, 0, 1), appended(2, 1, 2)]);
        let other = log([appended(1, 5, 2)]);
        let entries = vec![entry(0, 1, 1), entry(1, 1, 2)];
        let verdicts = compare(&[&one, &other], &lengths(2), entries, 0);
        assert_eq!(verdicts[0].violations(), [("acknowledged and lost", 1)]);
        assert!(verdicts[1].is_clean());
    }

    #[test]
    fn an_append_that_is_there_twice_is_duplicated() {
        let one = log([appended(1, 0, 1)]);
        let verdicts = compare(&[&one], &lengths(2), vec![entry(0, 1, 1), entry(0, 1, 2)], 0);
        assert_eq!(verdicts[0].violations(), [("duplicated", 1)]);
    }

    #[test]
    fn an_append_at_another_place_than_acknowledged_is_seen() {
        let one = log([appended(1, 0, 2), attempt(2, AttemptOutcome::Unknown, 0)]);
        let verdicts = compare(&[&one], &lengths(2), vec![entry(0, 1, 1), entry(0, 2, 2)], 0);
        assert_eq!(verdicts[0].violations(), [("at another place than acknowledged", 1)]);
    }

    #[test]
    fn a_history_with_a_hole_or_two_in_one_place_is_seen() {
        let one = log([appended(1, 0, 1), appended(2, 1, 3)]);
        let gap = compare(&[&one], &lengths(3), vec![entry(0, 1, 1), entry(0, 2, 3)], 0);
        assert_eq!(gap[0].violations(), [("places of lists with none or several", 1)]);
        let two = log([appended(1, 0, 1), appended(2, 1, 1)]);
        let twice = compare(&[&two], &lengths(1), vec![entry(0, 1, 1), entry(0, 2, 1)], 0);
        assert!(twice[0].violations().contains(&("places of lists with none or several", 1)));
        let short = compare(&[&one], &lengths(2), vec![entry(0, 1, 1), entry(0, 2, 3)], 0);
        assert_eq!(short[0].holes, 2, "one place beyond the length, one empty");
    }

    #[test]
    fn a_client_whose_later_append_comes_first_is_out_of_order() {
        let one = log([appended(1, 0, 2), appended(2, 1, 1)]);
        let verdicts = compare(&[&one], &lengths(2), vec![entry(0, 2, 1), entry(0, 1, 2)], 5_000_000);
        assert_eq!(verdicts[0].violations(), [("out of order", 1)]);
    }

    #[test]
    fn order_across_clients_is_judged_beyond_the_skew_of_their_clocks() {
        let one = log([appended(1, 0, 2)]);
        let other = log([appended(1, 100, 1)]);
        let entries = || vec![entry(1, 1, 1), entry(0, 1, 2)];
        let verdicts = compare(&[&one, &other], &lengths(2), entries(), 0);
        assert_eq!(verdicts[1].violations(), [("out of order", 1)]);
        assert!(compare(&[&one, &other], &lengths(2), entries(), 200_000)[1].is_clean());
    }

    #[test]
    fn an_append_in_another_list_is_seen() {
        let one = log([appended(1, 0, 1)]);
        let stray = StoredAppend { list: 1, ..entry(0, 1, 1) };
        let lengths = BTreeMap::from([(0, 0), (1, 1)]);
        let verdicts = compare(&[&one], &lengths, vec![stray], 0);
        assert_eq!(verdicts[0].violations(), [("there though nobody asked for it", 1)]);
    }
}
