//! A publisher outside the cluster, which never sends a row again once the subscription has confirmed it (S10).

use ha::{Epoch, Gate};

use super::{LogicalCounts, Mark};
use crate::dice::MS;
use crate::world::World;

#[derive(Debug, Default)]
pub(super) struct Publisher {
    pub(super) confirmed_at: u64,
    /// The commits with which any primary has applied a row.
    applied: Vec<Mark>,
    /// The epoch of the primary whose worker has connected last.
    epoch: Epoch,
}

impl Publisher {
    /// The worker confirms the last row in its server's log, unless it is waiting for that commit. So a new
    /// worker confirms it at once. Then it applies the next row.
    pub(super) fn take_turn(&mut self, world: &mut World, counts: &mut LogicalCounts) -> Option<()> {
        let is_gated = world.world_rules.gate_subscriptions;
        let (m, primary) =
            world.running_primaries(self.epoch).find(|(_, it)| it.gate == Gate::Open || !is_gated)?;
        self.epoch = primary.epoch;
        let wal = &world.data(m)?.wal;
        if let Some(last) = self.applied.iter().rfind(|commit| commit.is_in(wal)) {
            if primary.waiting.contains(&last.at) {
                return None;
            }
            self.confirmed_at = world.now;
            counts.rows_confirmed += 1;
            world.judge_exported(m, last.at, "S10");
        }
        let id = world.id();
        self.applied.push(Mark { at: world.commit_on(m, id, false, MS)?, id });
        Some(())
    }
}
