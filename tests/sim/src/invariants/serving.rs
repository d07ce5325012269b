//! Checks that a primary serves clients only when a failover can no longer lose acknowledged commits. For
//! that, the primary's commits must wait for an electorate in the record, and enough standbys of that
//! electorate must have flushed the first WAL record of the primary's epoch (I7, I13).
//!
//! The checks run when a leader sets `synchronous_standby_names` and when it opens its gate. They read the
//! state of PostgreSQL and the disks, because the agent's own view may be wrong.

use ha::{DurabilityMode, Names};

use crate::world::World;

impl World {
    /// Checks that a new value of `synchronous_standby_names` matches an electorate in the record, because an
    /// election considers only the recorded standbys. An empty value matches an empty electorate (I7, I9).
    pub(crate) fn judge_named(&mut self, m: usize, names: &Names) {
        if !self.names_life_of(m) || self.is_forced_out(m) {
            return;
        }
        let recorded = self.is_recorded(names);
        match names {
            Names::Alone if !recorded => {
                self.report_violation(format!("I7: pg-{m} waits for nobody, and no electorate is empty"));
            }
            Names::Quorum { .. } if !recorded => {
                self.report_violation(format!("I9: pg-{m} waits for {names:?} before the record says so"));
            }
            _ => {}
        }
    }

    /// Checks three conditions when a leader opens its gate, because clients can commit from then on:
    ///
    /// - In every process of PostgreSQL, commits wait for an electorate in the record (I7).
    /// - The primary's first WAL record has been flushed by as many standbys as a commit needs (I13).
    /// - The leader has read the primary's next transaction id, which becomes the record's `fence_xid` (I13).
    ///
    /// While the electorate changes, the record has both the old and the new one. Flushes in either
    /// electorate are enough, because an election needs enough seals from both.
    pub(super) fn judge_gate(&mut self, m: usize) {
        if self.settings.mode == DurabilityMode::Async {
            return;
        }
        let Some(member) = self.members.get(m) else { return };
        let (Some(primary), Some(data)) = (member.primary(), &member.data) else { return };
        let Some(first) = data.wal.at(primary.first) else { return };
        let id = member.id();
        let flushed = self.newest().electorates.iter().filter(|one| one.leader == id).any(|one| {
            let members = one.members.iter().map(|id| id.incarnation).collect();
            self.holders(&members, primary.first, first) >= one.acks as usize
        });
        // During a change of `synchronous_standby_names`, some processes use the old value and some the new.
        let used = [Some(&primary.names), primary.next_names.as_ref()];
        let unknown = used.into_iter().flatten().find(|names| !self.is_recorded(names));
        let wrong = if let Some(names) = unknown {
            format!("I7: pg-{m} opens its gate, and some process waits for {names:?}")
        } else if !flushed {
            format!("I13: pg-{m} opens its gate before its first record is flushed by enough")
        } else if primary.fence_xid.is_none() {
            format!("I13: pg-{m} opens its gate before the next transaction id was read")
        } else {
            return;
        };
        self.report_violation(wrong);
    }
}
