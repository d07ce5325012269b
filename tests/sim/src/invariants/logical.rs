//! Checks what logical replication tells the outside (S9, S10).

use ha::{Electorate, MemberId};

use crate::world::World;

impl World {
    /// Primary `m` has delivered its log up to `end`, or has confirmed it to a publisher. Every later leader
    /// must have that log. So no election may be possible without it, even if none follows in this run.
    pub(crate) fn judge_exported(&mut self, m: usize, end: usize, rule: &str) {
        if self.is_forced_out(m) {
            return;
        }
        let record = self.data(m).and_then(|data| data.wal.at(end));
        // A copy that is lost or half rewound does not vote. One that has lost WAL makes an election wait for
        // all voters (§12), and `rely_on` judges the outcome.
        let votes_without = |id: &MemberId| {
            self.members.iter().any(|member| {
                let (promise, data) = (&member.promise, member.data.as_ref());
                let votes = !member.zombie && !promise.rewinding && promise.catching_up.is_none();
                votes
                    && !self.is_unproven_after_loss(member)
                    && promise.incarnation == id.incarnation
                    && data.is_some_and(|it| it.wal.at(end) != record)
            })
        };
        let can_miss = |electorate: &Electorate| {
            let lacking = electorate.members.iter().filter(|id| votes_without(id)).count();
            electorate.seals_needed().is_some_and(|needed| lacking >= needed)
        };
        if self.names_life_of(m) && self.newest().electorates.iter().all(can_miss) {
            self.report_violation(format!(
                "{rule}: pg-{m} tells the outside of {end}, which an election can lose"
            ));
        }
        self.rely_on(m, end, rule);
    }
}
