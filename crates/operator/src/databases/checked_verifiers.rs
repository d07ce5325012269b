//! Remembers which SCRAM verifier accepts which password. One check takes milliseconds, and every reconciliation
//! needs the answer for all roles of its cluster.

use std::collections::HashSet;

use parking_lot::Mutex;
use postgres::catalog::scram::Verifier;
use sha2::{Digest as _, Sha256};

/// The set starts anew at this size, because nothing else removes former passwords.
const MOST_REMEMBERED: usize = 50_000;

/// Holds a digest of each matching pair, so that no password stays in memory.
#[derive(Default)]
pub(super) struct CheckedVerifiers(Mutex<HashSet<[u8; 32]>>);

impl CheckedVerifiers {
    pub(super) fn accepts(&self, verifier: &Verifier, password: &str) -> bool {
        self.check_once(verifier, password, || verifier.accepts(password) == Some(true))
    }

    fn check_once(&self, verifier: &Verifier, password: &str, check: impl FnOnce() -> bool) -> bool {
        // No verifier contains a space, so different pairs give different texts.
        let pair: [u8; 32] = Sha256::digest(format!("{} {password}", verifier.as_str())).into();
        if self.0.lock().contains(&pair) {
            return true;
        }
        if !check() {
            return false;
        }
        let mut matching = self.0.lock();
        if matching.len() >= MOST_REMEMBERED {
            matching.clear();
        }
        matching.insert(pair);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_matching_pair_is_hashed_once_and_vouches_for_no_other() {
        let (checked, verifier) = (CheckedVerifiers::default(), Verifier::new("secret"));
        for _ in 0..2 {
            assert!(checked.accepts(&verifier, "secret"));
            assert!(!checked.accepts(&verifier, "other"));
            assert!(!checked.accepts(&Verifier::new("other"), "secret"));
        }
        assert!(checked.check_once(&verifier, "secret", || unreachable!("it is hashed again")));
    }
}
