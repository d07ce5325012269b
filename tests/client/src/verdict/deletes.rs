//! Checks the `deletes` workload, in which attempt `n` inserts row `n` and deletes row `n - 10`.
//!
//! Whether a row must exist depends on the outcomes of two attempts: its insertion and its deletion. An
//! insertion with unknown outcome may take effect at any time after it began, so also after its deletion.

use std::collections::BTreeMap;

use super::Verdict;
use crate::attempt::LoggedAttempt;
use crate::outcome::AttemptOutcome;
use crate::workload::KEPT_FOR;

/// `rows` maps an attempt's number to how many rows in the database have that number.
pub(crate) fn compare(attempts: &[LoggedAttempt], rows: &BTreeMap<i64, i64>) -> Verdict {
    let mut verdict = Verdict::default();
    let (outcomes, in_flight) = super::outcomes_by_number(attempts);
    for (&n, &outcome) in &outcomes {
        let present = rows.contains_key(&n);
        let deleted = outcomes.get(&(n + KEPT_FOR)).copied();
        // The attempt that was in flight when the log ended may have deleted the row.
        let may_be_deleted = deleted == Some(AttemptOutcome::Unknown) || n + KEPT_FOR == in_flight;
        match (outcome, deleted) {
            (AttemptOutcome::Error, _) if present => verdict.note_phantom(true, "phantom (refused)", n),
            (AttemptOutcome::Ok, Some(AttemptOutcome::Ok)) if present => {
                verdict.note_phantom(true, "back after its deletion", n);
            }
            (AttemptOutcome::Ok, Some(AttemptOutcome::Error) | None) if !present && !may_be_deleted => {
                verdict.lost += 1;
                verdict.note("lost", n);
            }
            (AttemptOutcome::Ok, _) => verdict.found += 1,
            (AttemptOutcome::Unknown, _) if present => verdict.unknown_present += 1,
            (AttemptOutcome::Unknown, _) => verdict.unknown_absent += 1,
            (AttemptOutcome::Error, _) => {}
        }
    }
    verdict.note_rows(rows, &outcomes, in_flight);
    verdict
}

#[cfg(test)]
mod tests {
    use super::super::examples::attempt;
    use super::*;

    fn attempts(count: i64, exceptions: &[(i64, AttemptOutcome)]) -> Vec<LoggedAttempt> {
        let exceptions: BTreeMap<_, _> = exceptions.iter().copied().collect();
        let outcome = |n| exceptions.get(&n).copied().unwrap_or(AttemptOutcome::Ok);
        (1..=count).map(|n| attempt(n, outcome(n), n.unsigned_abs())).collect()
    }

    fn rows(numbers: impl IntoIterator<Item = i64>) -> BTreeMap<i64, i64> {
        numbers.into_iter().map(|n| (n, 1)).collect()
    }

    #[test]
    fn only_the_last_ten_rows_remain_and_an_unknown_attempt_allows_both_results() {
        assert!(compare(&attempts(25, &[]), &rows(16..=25)).is_clean());
        let doubtful = attempts(25, &[(21, AttemptOutcome::Unknown)]);
        assert!(compare(&doubtful, &rows(16..=25)).is_clean(), "it took effect");
        let without = rows([11].into_iter().chain(16..=20).chain(22..=25));
        assert!(compare(&doubtful, &without).is_clean(), "it took none");
        assert!(compare(&attempts(25, &[]), &rows(17..=26)).is_clean(), "one more was on its way");
    }

    #[test]
    fn a_row_that_is_back_after_its_deletion_is_resurrected() {
        let verdict = compare(&attempts(25, &[]), &rows([7].into_iter().chain(16..=25)));
        assert_eq!(verdict.violations(), [("resurrected", 1)]);
        assert_eq!(verdict.examples, ["back after its deletion 7"]);
    }

    #[test]
    fn an_unknown_insertion_may_come_after_its_deletion() {
        let late = attempts(25, &[(7, AttemptOutcome::Unknown)]);
        assert!(compare(&late, &rows([7].into_iter().chain(16..=25))).is_clean());
    }

    #[test]
    fn a_row_whose_deletion_was_refused_must_be_there() {
        let refused = attempts(25, &[(21, AttemptOutcome::Error)]);
        let present = rows([11].into_iter().chain(16..=20).chain(22..=25));
        assert!(compare(&refused, &present).is_clean());
        let missing = rows((16..=20).chain(22..=25));
        assert_eq!(compare(&refused, &missing).violations(), [("acknowledged and lost", 1)]);
    }
}
