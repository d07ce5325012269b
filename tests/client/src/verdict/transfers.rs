//! Checks the workload that transfers money between accounts: each transfer must be atomic and applied at
//! most once, and the total balance must not change.

use std::collections::BTreeMap;

use super::Verdict;
use crate::attempt::LoggedAttempt;
use crate::workload::{INITIAL_BALANCE, Transfer, transfer};

/// The transfer that the database holds under one number. `count` is how many rows have that number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StoredTransfer {
    pub(crate) what: Transfer,
    pub(crate) count: i64,
}

/// A summary of all accounts, read in one database snapshot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Ledger {
    pub(crate) accounts: i64,
    pub(crate) sum: i64,
    /// The number of accounts whose balance does not match the transfers in the same snapshot.
    pub(crate) off: i64,
}

impl Ledger {
    /// Counts the violations: one per wrong balance, one for a wrong total, and one if accounts are missing.
    pub(crate) fn unbalanced(&self, size: i32) -> u64 {
        self.off.unsigned_abs()
            + u64::from(self.sum != self.accounts.saturating_mul(INITIAL_BALANCE))
            + u64::from(self.accounts < i64::from(size))
    }
}

/// `size` is the expected number of accounts.
pub(crate) fn compare(
    attempts: &[LoggedAttempt],
    size: i32,
    found: &BTreeMap<i64, StoredTransfer>,
    ledger: &Ledger,
) -> Verdict {
    let counts = found.iter().map(|(n, found)| (*n, found.count)).collect();
    let mut verdict = super::compare(attempts, &counts);
    for (&n, found) in found {
        if found.what != transfer(n, size) {
            verdict.note_phantom(false, "another transfer than asked for", n);
        }
    }
    verdict.unbalanced = ledger.unbalanced(size);
    if verdict.unbalanced > 0 {
        verdict.note(&format!("{} accounts with a sum of {}, off", ledger.accounts, ledger.sum), ledger.off);
    }
    verdict
}

#[cfg(test)]
mod tests {
    use super::super::examples::attempt;
    use super::*;
    use crate::outcome::AttemptOutcome;

    const BALANCED: Ledger = Ledger { accounts: 4, sum: 4 * INITIAL_BALANCE, off: 0 };

    fn found(numbers: &[i64]) -> BTreeMap<i64, StoredTransfer> {
        numbers.iter().map(|&n| (n, StoredTransfer { what: transfer(n, 4), count: 1 })).collect()
    }

    fn attempts() -> [LoggedAttempt; 2] {
        [attempt(1, AttemptOutcome::Ok, 0), attempt(2, AttemptOutcome::Unknown, 1)]
    }

    #[test]
    fn matching_transfers_are_clean_and_unknown_ones_are_counted() {
        let verdict = compare(&attempts(), 4, &found(&[1, 2]), &BALANCED);
        assert!(verdict.is_clean(), "{verdict:?}");
        assert_eq!((verdict.found, verdict.unknown_present), (1, 1));
    }

    #[test]
    fn a_sum_that_is_not_kept_is_seen() {
        for broken in [
            Ledger { sum: BALANCED.sum - 1, ..BALANCED },
            Ledger { off: 1, ..BALANCED },
            Ledger { accounts: 3, sum: 3 * INITIAL_BALANCE, off: 0 },
        ] {
            let verdict = compare(&attempts(), 4, &found(&[1]), &broken);
            assert_eq!(verdict.violations(), [("sums that are not kept", 1)], "{broken:?}");
        }
    }

    #[test]
    fn another_transfer_than_asked_for_is_seen() {
        let mut there = found(&[1]);
        there.insert(2, StoredTransfer { what: Transfer { source: 0, target: 1, amount: 1 }, count: 1 });
        let verdict = compare(&attempts(), 4, &there, &BALANCED);
        assert_eq!(verdict.violations(), [("there though nobody asked for it", 1)]);
    }
}
