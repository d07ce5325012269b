//! What users do to pools while the other faults go on.

use ha::{RequestedSwitchover, Role};

use super::shadow::Replay;
use super::{ROLES, Stage};
use crate::dice::Dice;
use crate::event::Event;
use crate::faults::Heal;
use crate::world::World;

/// The chance of a change in each turn. There is one in about three seconds.
const CHANGES_PER_MILLE: u64 = 160;

impl World {
    pub(super) fn change_a_pool(&mut self) {
        let members = self.pool_members();
        let Some(pools) = &mut self.pools else { return };
        if !pools.dice.permille(CHANGES_PER_MILLE) {
            return;
        }
        let mut dice = Dice::new(pools.dice.number());
        let Some(m) = members.get(dice.index(members.len())).copied() else { return };
        let Some(role) = ROLES.get(dice.index(ROLES.len())).copied() else { return };
        let Some(pool) = self.pool(m) else { return };
        let leads = self.leader() == Some(m);
        match (pool.stage, pool.role, dice.between(0, 9)) {
            (Stage::Removed, ..) => self.add_pool(m, role),
            (Stage::Adding | Stage::Leaving, ..) => {}
            (_, Role::Regular, 0..=1) | (_, Role::Reporting, 0) => self.replace_pool(m, role),
            (_, Role::Regular, 2..=6) if !leads => self.prefer_as_leader(m),
            (_, Role::Reporting, 1..=4) | (_, Role::Shadow, 0) => self.call_electable(m, &mut dice),
            (_, Role::Shadow, 1..=7) => self.change_replay(m, &mut dice),
            _ => self.remove_pool(m),
        }
    }

    fn remove_pool(&mut self, m: usize) {
        self.say(|| format!("FAULT pg-{m}: its pool is removed"));
        self.count_if_leading(m);
        if let Some(pool) = self.pool_mut(m) {
            pool.stage = Stage::Leaving;
        }
        self.plan_member(m);
    }

    /// A user deletes the StatefulSet by hand and adds the pool again, so the record may still name its member.
    fn replace_pool(&mut self, m: usize, role: Role) {
        self.count_if_leading(m);
        self.kill_pod(m, false);
        self.add_pool(m, role);
    }

    fn count_if_leading(&mut self, m: usize) {
        if self.members.get(m).is_some_and(crate::member::Member::has_open_gate) {
            self.count(|counts| &mut counts.leading_spares_removed);
        }
    }

    fn prefer_as_leader(&mut self, m: usize) {
        let Some(name) = self.members.get(m).map(|member| member.name.clone()) else { return };
        self.say(|| format!("FAULT pg-{m}: a user wants this spare to lead"));
        self.settings.priorities.insert(name.clone(), 15);
        self.settings.switchover = Some(RequestedSwitchover { epoch: self.api.record.epoch, to: Some(name) });
        self.publish_settings();
    }

    /// For a while, the settings wrongly call a passive member electable, and prefer it.
    fn call_electable(&mut self, m: usize, dice: &mut Dice) {
        let Some(name) = self.members.get(m).map(|member| member.name.clone()) else { return };
        self.say(|| format!("FAULT pg-{m}: the settings call it electable"));
        self.settings.priorities.insert(name.clone(), 30);
        self.settings.electable.insert(name);
        self.publish_settings();
        self.later(dice.millis(3_000, 30_000), Event::Heal(Heal::Electable(m)));
    }

    /// Holds a shadow, holds it at a time that may lie before or after its replay, or ends its hold.
    fn change_replay(&mut self, m: usize, dice: &mut Dice) {
        let until = self.now.saturating_sub(dice.millis(0, 15_000));
        let Some(pool) = self.pool_mut(m) else { return };
        let replay = match (pool.replay, dice.between(0, 2)) {
            (Replay::Delayed, 0 | 1) => Replay::Hold,
            (Replay::Hold | Replay::Until(_), 0) => Replay::Delayed,
            _ => Replay::Until(until),
        };
        pool.replay = replay;
        self.say(|| format!("FAULT pg-{m}: its replay is {replay:?}"));
        self.wake_agent(m);
    }
}
