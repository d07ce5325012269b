//! Faults that follow a step of a major upgrade: of an act, a swap, or the restart of a container.

use ha::{Purpose, Swap};

use crate::api_server::AgentRequest;
use crate::event::Event;
use crate::major_upgrade::Upgrades;
use crate::world::World;

impl World {
    pub(crate) fn on_upgrade_step(&mut self, m: usize) {
        let may_fail = !self.calm && m < self.member_count();
        let Some(Upgrades { dice, step_faults_per_mille, .. }) = &mut self.upgrades else { return };
        if may_fail && dice.permille(*step_faults_per_mille) {
            // Half of the faults leave time to announce the step.
            let delay = if dice.permille(500) { 0 } else { dice.millis(1, 300) };
            self.later(delay, Event::UpgradeFault { m });
        }
    }

    /// Sometimes keeps the leader away for longer than its standbys wait for the new system's first start.
    pub(crate) fn on_upgrade_committed(&mut self, m: usize) {
        if !self.calm && self.upgrades.as_mut().is_some_and(|it| it.dice.permille(150)) {
            self.inject_numbered(|world| world.lose_node(m));
        } else {
            self.on_upgrade_step(m);
        }
    }

    /// Hits member `m`, which has taken the step, or sometimes another one.
    pub(crate) fn interrupt_upgrade(&mut self, m: usize) {
        if self.calm {
            return;
        }
        if self.draws_disk_fault() {
            self.inject_disk_fault();
            return;
        }
        self.inject_numbered(|world| {
            let m = if world.dice.permille(600) { m } else { world.victim() };
            match world.dice.between(0, 13) {
                0 | 1 => world.kill_agent(m),
                2 => world.restart_pod(m, false),
                3 => world.restart_pod(m, true),
                4 => world.lose_node(m),
                5 => world.lose_volume(m),
                6 => world.terminate(m),
                7 => world.freeze(m),
                8 => world.partition(m),
                9 => world.cut_api(m),
                10 => world.disturb_operators(),
                _ => world.inject_fault(),
            }
        });
    }

    /// Sometimes holds up one of an upgrade's two swaps, so that it arrives after its sender has given up.
    pub(crate) fn delay_upgrade_swap(&mut self, m: usize, request: &AgentRequest) -> Option<u64> {
        let AgentRequest::Swap(Swap { purpose: Purpose::BeginUpgrade | Purpose::CommitUpgrade, .. }) =
            request
        else {
            return None;
        };
        let dice = &mut self.upgrades.as_mut()?.dice;
        let delay = (!self.calm && dice.permille(150)).then(|| dice.millis(200, 8_000))?;
        self.later(delay / 8, Event::UpgradeFault { m });
        Some(delay)
    }
}
