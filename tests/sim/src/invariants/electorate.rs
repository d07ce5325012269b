//! Checks changes of the record's electorates, and the timing of rewinds:
//!
//! - A new electorate is added beside the old ones, which stay as long as they are needed (I8, I9).
//! - No member rewinds before the leader's epoch is committed (I12).
//!
//! The checks run when a swap takes effect and when a rewind begins.

use std::collections::BTreeSet;

use ha::{Electorate, Incarnation, MemberId, Names, Purpose, Record, Upstream, WhenShort};

use crate::member::Member;
use crate::wal::SimWalRecord;
use crate::world::World;

impl World {
    /// Whether these `synchronous_standby_names` match an electorate of the record.
    pub(super) fn is_recorded(&self, names: &Names) -> bool {
        self.newest().electorates.iter().any(|electorate| match names {
            Names::Alone => electorate.members.is_empty(),
            Names::Quorum { members, acks } => {
                let known: BTreeSet<Incarnation> =
                    electorate.members.iter().map(|id| id.incarnation).collect();
                known == *members && electorate.acks == *acks
            }
            _ => false,
        })
    }

    /// How many of `members` have flushed the WAL record `rec` at position `at`. A member whose volume is
    /// lost or has lost WAL cannot be checked, and is assumed to have flushed it.
    pub(super) fn holders(&self, members: &BTreeSet<Incarnation>, at: usize, rec: SimWalRecord) -> usize {
        let has = |member: &Member| {
            member.data.as_ref().is_some_and(|data| {
                data.wal.flushed >= at && data.wal.at(at).is_some_and(|it| it.id == rec.id)
            })
        };
        let real = || self.members.iter().filter(|member| !member.zombie);
        let living: BTreeSet<Incarnation> = real().map(|member| member.promise.incarnation).collect();
        let holders = real().filter(|member| {
            members.contains(&member.promise.incarnation) && (has(member) || self.is_shortened(member))
        });
        holders.count() + members.difference(&living).count()
    }

    /// Checks a change of the electorates. A new electorate must be added beside the old ones. The old ones
    /// must be removed all at once, and only after enough standbys of the newest electorate have every commit
    /// (I8, I9).
    pub(super) fn judge_joint_change(&mut self, m: usize, purpose: Purpose, old: &Record, new: &Record) {
        let left: Vec<&Electorate> =
            old.electorates.iter().filter(|one| !new.electorates.contains(one)).collect();
        match purpose {
            Purpose::CommitEpoch | Purpose::Narrow => self.judge_narrowing(m, purpose, old, new),
            // A forced promotion gives up the old electorates, and a bootstrap has none.
            Purpose::Force | Purpose::Bootstrap => {}
            Purpose::Win | Purpose::LeadOn if !left.is_empty() => self.report_violation(format!(
                "I8: pg-{m} drops {} electorates before its epoch {} is committed",
                left.len(),
                new.epoch
            )),
            _ if !left.is_empty() => {
                self.report_violation(format!(
                    "I9: pg-{m} replaces an electorate by {:?}",
                    new.current_electorate()
                ));
            }
            _ => {}
        }
    }

    /// Checks a swap that removes the old electorates. In the remaining electorate, `acks` standbys must have
    /// flushed all WAL that clients rely on. If the swap commits the epoch, they must also have flushed the
    /// epoch's first WAL record (I8).
    fn judge_narrowing(&mut self, m: usize, purpose: Purpose, old: &Record, new: &Record) {
        let Some(newest) = new.current_electorate() else { return };
        if new.electorates.len() != 1 || old.current_electorate() != Some(newest) {
            self.report_violation(format!("I9: pg-{m} narrows to another electorate than the newest"));
            return;
        }
        let Some(wal) = self.data(m).map(|data| &data.wal) else {
            return;
        };
        let members = newest.members.iter().map(|id: &MemberId| id.incarnation).collect();
        let boot = new.leader.as_ref().map(|leader| leader.boot);
        let first = boot.and_then(|boot| self.oracle.first_records.get(&boot));
        let first = wal.records.iter().rposition(|rec| Some(&rec.id) == first).map(|index| index + 1);
        let relied = (old.electorates.len() > 1).then_some(self.oracle.relied_on.len());
        let must_hold = [first.filter(|_| purpose == Purpose::CommitEpoch), relied];
        let lacking = must_hold.into_iter().flatten().find_map(|at| {
            let holders = self.holders(&members, at, wal.at(at)?);
            (holders < newest.acks as usize).then_some((at, holders))
        });
        if let Some((at, holders)) = lacking {
            let acks = newest.acks;
            self.report_violation(format!(
                "I8: pg-{m} narrows to members of whom {holders} of {acks} hold {at}"
            ));
        }
    }

    /// Checks that the leader's epoch is committed before a rewind, because a rewind that fails half-way
    /// destroys a copy (I12).
    ///
    /// Exception: under `WhenShort::Block`, committing the epoch may need acknowledgements from members that
    /// must rewind first. These members may rewind once the epoch has been uncommitted for `shrink_after`.
    /// They should rewind one at a time, but only the tests in `ha` check that order. In a simulation, two
    /// members that cannot reach each other may begin together.
    pub(crate) fn judge_rewinds(&mut self, m: usize, from: &Upstream) {
        let (began, committed) = self.oracle.terms.get(&from.epoch).copied().unwrap_or((self.now, false));
        if committed {
            return;
        }
        let blocks = self.members.iter().any(|member| member.settings.when_short == WhenShort::Block);
        let patience = u64::try_from(self.settings.shrink_after.as_nanos()).unwrap_or(u64::MAX);
        // A member's clock may run 10 % fast. To leave a margin, require only 80 % of `shrink_after`.
        let stuck = self.now.saturating_sub(began) > patience / 10 * 8;
        if !(blocks && stuck) {
            self.report_violation(format!(
                "I12: pg-{m} rewinds to epoch {}, which is not committed",
                from.epoch
            ));
        }
    }
}
