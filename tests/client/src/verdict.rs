//! Compares the contents of the database with the test client's logs of attempted writes.
//!
//! An acknowledged write must exist exactly once. A refused write must be absent. A write with an unknown
//! outcome may be present or absent. A row that no writer attempted is a violation too (S2).
//! Each check is a pure function, and has a test in which it finds a violation.

pub(crate) mod appends;
pub(crate) mod deletes;
#[cfg(test)]
pub(crate) mod examples;
pub(crate) mod members;
pub(crate) mod observed;
pub(crate) mod transfers;

use std::collections::BTreeMap;

use serde::Serialize;

use crate::attempt::LoggedAttempt;
use crate::outcome::AttemptOutcome;

const MAX_EXAMPLES: usize = 20;

/// The findings for one log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Verdict {
    /// Acknowledged attempts whose effect is missing.
    pub(crate) lost: u64,
    /// Attempts that are stored more than once.
    pub(crate) duplicated: u64,
    /// Rows that have wrong content, or that exist although they were refused, deleted or never attempted.
    pub(crate) phantom: u64,
    /// The `phantom` rows whose write was refused, or that reappeared after their deletion.
    pub(crate) resurrected: u64,
    /// Acknowledged attempts whose effect was found.
    pub(crate) found: u64,
    /// Attempts with an unknown outcome that took effect.
    pub(crate) unknown_present: u64,
    /// Attempts with an unknown outcome that did not take effect.
    pub(crate) unknown_absent: u64,
    /// Appends to a list that are out of order: B precedes A, although A was acknowledged before B began.
    pub(crate) reordered: u64,
    /// Appends that are stored at a different position than the server reported to the writer.
    pub(crate) moved: u64,
    /// List positions that hold no append or more than one. The count covers the appends of all writers.
    pub(crate) holes: u64,
    /// Counts the accounts whose balance does not match the transfers between accounts. Adds 1 if the sum of
    /// all balances is wrong, and 1 if any accounts are missing.
    pub(crate) unbalanced: u64,
    /// Writes that an old primary acknowledged, although they began after a newer primary's first
    /// acknowledgment.
    pub(crate) stale: u64,
    /// The time from the newer primary's first acknowledgment to the last `stale` acknowledgment.
    pub(crate) stale_ms: u64,
    /// The first violations, each with its kind and attempt number.
    pub(crate) examples: Vec<String>,
}

impl Verdict {
    pub(crate) fn violations(&self) -> Vec<(&'static str, u64)> {
        let all = [
            ("acknowledged and lost", self.lost),
            ("duplicated", self.duplicated),
            ("resurrected", self.resurrected),
            ("there though nobody asked for it", self.phantom.saturating_sub(self.resurrected)),
            ("out of order", self.reordered),
            ("at another place than acknowledged", self.moved),
            ("places of lists with none or several", self.holes),
            ("sums that are not kept", self.unbalanced),
            ("acknowledged by a superseded member", self.stale),
        ];
        all.into_iter().filter(|(_, count)| *count > 0).collect()
    }

    #[cfg(test)]
    pub(crate) fn is_clean(&self) -> bool {
        self.violations().is_empty()
    }

    fn note(&mut self, what: &str, n: i64) {
        if self.examples.len() < MAX_EXAMPLES {
            self.examples.push(format!("{what} {n}"));
        }
    }

    fn note_phantom(&mut self, resurrected: bool, what: &str, n: i64) {
        self.phantom += 1;
        self.resurrected += u64::from(resurrected);
        self.note(what, n);
    }

    /// Counts duplicated rows and rows without a logged attempt. `rows` maps attempt numbers to row counts.
    fn note_rows(
        &mut self,
        rows: &BTreeMap<i64, i64>,
        outcomes: &BTreeMap<i64, AttemptOutcome>,
        in_flight: i64,
    ) {
        for (&n, &count) in rows {
            if count > 1 {
                self.duplicated += 1;
                self.note("duplicated", n);
            }
            if !outcomes.contains_key(&n) && n != in_flight {
                self.note_phantom(false, "phantom (never attempted)", n);
            }
        }
    }
}

/// Returns each attempt's outcome, and the number of the attempt that would come next.
fn outcomes_by_number(attempts: &[LoggedAttempt]) -> (BTreeMap<i64, AttemptOutcome>, i64) {
    let outcomes: BTreeMap<_, _> = attempts.iter().map(|attempt| (attempt.n, attempt.outcome)).collect();
    let next = outcomes.keys().next_back().map_or(1, |last| last + 1);
    (outcomes, next)
}

/// Compares a writer's attempts with the database. `rows` maps attempt numbers to row counts.
///
/// One more attempt may have been in flight when the log ended, so its row is allowed to exist.
pub(crate) fn compare(attempts: &[LoggedAttempt], rows: &BTreeMap<i64, i64>) -> Verdict {
    let mut verdict = Verdict::default();
    let (outcomes, in_flight) = outcomes_by_number(attempts);
    for (&n, &outcome) in &outcomes {
        let present = rows.contains_key(&n);
        match outcome {
            AttemptOutcome::Ok if present => verdict.found += 1,
            AttemptOutcome::Ok => {
                verdict.lost += 1;
                verdict.note("lost", n);
            }
            AttemptOutcome::Error if present => verdict.note_phantom(true, "phantom (refused)", n),
            AttemptOutcome::Error => {}
            AttemptOutcome::Unknown if present => verdict.unknown_present += 1,
            AttemptOutcome::Unknown => verdict.unknown_absent += 1,
        }
    }
    verdict.note_rows(rows, &outcomes, in_flight);
    verdict
}

#[cfg(test)]
mod tests {
    use super::examples::attempt;
    use super::*;

    #[test]
    fn a_clean_run_is_clean_and_unknown_may_be_either() {
        let log = [
            attempt(1, AttemptOutcome::Ok, 0),
            attempt(2, AttemptOutcome::Unknown, 1),
            attempt(3, AttemptOutcome::Unknown, 2),
            attempt(4, AttemptOutcome::Error, 3),
        ];
        let verdict = compare(&log, &BTreeMap::from([(1, 1), (3, 1), (5, 1)]));
        assert!(verdict.is_clean(), "{verdict:?}");
        assert_eq!((verdict.found, verdict.unknown_present, verdict.unknown_absent), (1, 1, 1));
    }

    #[test]
    fn an_acknowledged_row_that_is_missing_is_lost() {
        let log = [attempt(1, AttemptOutcome::Ok, 0), attempt(2, AttemptOutcome::Ok, 1)];
        let verdict = compare(&log, &BTreeMap::from([(1, 1)]));
        assert_eq!(verdict.violations(), [("acknowledged and lost", 1)]);
        assert_eq!(verdict.examples, ["lost 2"]);
    }

    #[test]
    fn a_row_that_is_there_twice_is_duplicated() {
        let log = [attempt(1, AttemptOutcome::Ok, 0), attempt(2, AttemptOutcome::Unknown, 1)];
        let verdict = compare(&log, &BTreeMap::from([(1, 1), (2, 2)]));
        assert_eq!(verdict.violations(), [("duplicated", 1)]);
    }

    #[test]
    fn a_refused_row_that_is_there_is_resurrected() {
        let verdict = compare(&[attempt(1, AttemptOutcome::Error, 0)], &BTreeMap::from([(1, 1)]));
        assert_eq!((verdict.violations(), verdict.phantom), (vec![("resurrected", 1)], 1));
    }

    #[test]
    fn a_row_that_nobody_attempted_is_a_phantom() {
        let verdict = compare(&[attempt(1, AttemptOutcome::Ok, 0)], &BTreeMap::from([(1, 1), (9, 1)]));
        assert_eq!(verdict.violations(), [("there though nobody asked for it", 1)]);
    }
}
