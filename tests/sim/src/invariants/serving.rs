//! Nobody is served before commits surely wait for the members in the record (I7), and before the new term is
//! safe (I13).
//!
//! Judged when names are set and when a gate opens, from what PostgreSQL does and what is on disk.

use ha::{DurabilityMode, Names};

use crate::world::World;

impl World {
    /// Judges new names: they are set after the record is widened, and are empty only when the leader commits
    /// alone by the record (I7, I9).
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

    /// Judges the opening of a leader's gate: every process waits for the members in the record (I7), w of them
    /// have flushed this start's first record, and the next transaction id was read (I13). While an electorate
    /// changes, either one will do, because an election has to hear both.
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
        // While the names change, some processes use the old ones and some the new ones.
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
