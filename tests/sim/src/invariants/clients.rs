//! Checks the final log against the clients' own list of acknowledged commits (S1, S3).
//!
//! Other checks use the simulator's list of commits, `Oracle::relied_on`. This check uses a separate list, so
//! a bug in `relied_on` cannot fool it. In the end, the leader's WAL must contain every acknowledged commit.
//! If commit A was acknowledged before commit B was written, A must precede B in the WAL. No stronger order
//! is promised: a former primary that was frozen may acknowledge a commit after the new primary has
//! acknowledged later commits.

use std::collections::{BTreeMap, BTreeSet};

use ha::DurabilityMode;

use crate::world::World;

/// Maps the id of each acknowledged WAL record to the highest id that existed at the time of its
/// acknowledgement. Ids grow with time, so they serve as a clock.
#[derive(Debug, Default)]
pub(super) struct ClientNotes(BTreeMap<u64, u64>);

impl ClientNotes {
    pub(super) fn acknowledged(&mut self, record: u64, newest: u64) {
        self.0.entry(record).or_insert(newest);
    }

    /// Forgets the commits that are not in `relied_on`. Only for a forced promotion, which may lose commits.
    pub(super) fn keep(&mut self, relied_on: &[u64]) {
        let kept: BTreeSet<u64> = relied_on.iter().copied().collect();
        self.0.retain(|record, _| kept.contains(record));
    }

    /// Describes how this log violates S1 or S3, if it does.
    fn contradiction(&self, log: &[u64]) -> Option<String> {
        let there: BTreeSet<u64> = log.iter().copied().collect();
        let missing = self.0.keys().filter(|record| !there.contains(record)).count();
        if missing > 0 {
            return Some(format!("S1: clients miss {missing} of {} commits", self.0.len()));
        }
        let mut newest = 0;
        for record in log {
            if self.0.get(record).is_some_and(|written| newest > *written) {
                return Some(format!(
                    "S3: record {record} comes after {newest}, which was written when it was acknowledged already"
                ));
            }
            newest = newest.max(*record);
        }
        None
    }
}

impl World {
    /// Describes a commit that the recorded leader lacks or has in the wrong order. Quorum mode only.
    pub(crate) fn client_violation(&self) -> Option<String> {
        let leader = self.leader().and_then(|m| self.members.get(m)?.data.as_ref());
        let data = leader.filter(|_| self.settings.mode == DurabilityMode::Quorum)?;
        let log: Vec<u64> = data.wal.records.iter().map(|record| record.id).collect();
        self.oracle.notes.contradiction(&log)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notes(acknowledged: &[(u64, u64)]) -> ClientNotes {
        let mut notes = ClientNotes::default();
        for (record, newest) in acknowledged {
            notes.acknowledged(*record, *newest);
        }
        notes
    }

    #[test]
    fn s1_a_commit_that_is_missing_is_missed() {
        let wrong = notes(&[(1, 1), (2, 2)]).contradiction(&[1, 3]).expect("one is missing");
        assert!(wrong.starts_with("S1: clients miss 1 of 2"), "{wrong}");
    }

    #[test]
    fn s3_a_commit_before_one_that_was_acknowledged_first_is_out_of_order() {
        // Record 2 was acknowledged before record 3 was written.
        let wrong = notes(&[(2, 2), (3, 3)]).contradiction(&[1, 3, 2]).expect("3 came first");
        assert!(wrong.starts_with("S3: record 2 comes after 3"), "{wrong}");
        // The order is also wrong if record 3 was never acknowledged.
        assert!(notes(&[(2, 2)]).contradiction(&[1, 3, 2]).is_some());
    }

    #[test]
    fn s3_commits_under_way_at_once_may_be_acknowledged_in_any_order() {
        assert_eq!(notes(&[(3, 3), (2, 9)]).contradiction(&[1, 2, 3]), None);
        assert_eq!(notes(&[(2, 3), (3, 3)]).contradiction(&[3, 2]), None);
    }
}
