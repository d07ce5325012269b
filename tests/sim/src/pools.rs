//! Models pools of special members: spares, reporting members and shadows (§9).
//!
//! A world with pools has three of them, with one member each, behind the default members in
//! `World::members`. A user adds, removes and changes pools while the other faults go on. A removed pool keeps
//! its volume, which may come back with another role.
//!
//! All random choices come from the pools' own generator, so worlds without pools are not affected.

mod changes;
pub mod shadow;

use std::collections::BTreeMap;

use ha::{DurabilityMode, MemberName, Phase, Role};

use crate::dice::{Dice, MS, SECOND};
use crate::event::Event;
use crate::invariants::pools::PoolOracle;
use crate::member::Member;
use crate::world::World;

use shadow::Replay;

/// A spare has the role `Regular`.
const ROLES: [Role; POOLS] = [Role::Regular, Role::Reporting, Role::Shadow];
pub(crate) const POOLS: usize = 3;
const TURN: u64 = 500 * MS;
/// An agent forgets a peer whose pod is gone when it has not heard the peer for this long.
const FORGET_AFTER: u64 = 10 * SECOND;
/// After the last fault, a human waits this long for commits before looking for a former spare.
const HUMAN_PATIENCE: u64 = 10 * SECOND;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The pool is not in the spec. Its last pod may still be terminating.
    Removed,
    /// The pool is in the spec, and its pod has not been created yet.
    Adding,
    Present,
    /// The pool is no longer in the spec, and the operator waits until the record does not name its member.
    Leaving,
}

#[derive(Debug)]
struct Pool {
    role: Role,
    stage: Stage,
    /// When the pool last got its role. `None` if it was never added, and so has no volume.
    added_at: Option<u64>,
    delay: u64,
    replay: Replay,
}

/// How often the rarer paths were taken, so that a test can tell that the worlds reach them.
#[derive(Debug, Clone, Copy, Default)]
pub struct PoolCounts {
    pub leading_spares_removed: u64,
    /// Passive lives that began while the record named their member.
    pub passive_while_named: u64,
    pub spools_trimmed: u64,
    pub shadows_recloned: u64,
    /// Releases of WAL to a shadow that was held at a time.
    pub advances: u64,
}

#[derive(Debug)]
pub struct Pools {
    dice: Dice,
    /// The pools, by the index of their member.
    all: BTreeMap<usize, Pool>,
    /// All passive members die with the last fault, and never come back.
    passive_die: bool,
    /// Shadows know only in which segment their spool ends.
    rough_spool_end: bool,
    calm_since: Option<u64>,
    pub(crate) oracle: PoolOracle,
    pub counts: PoolCounts,
}

impl World {
    /// Turns the last members of a new world into those of pools, which are added once there is data.
    pub(crate) fn start_pools(&mut self) {
        let mut dice = Dice::new(self.seed ^ 0x9001_5EED);
        let mut all = BTreeMap::new();
        let members = self.members.iter_mut().enumerate().rev();
        for ((m, member), role) in members.zip(ROLES) {
            self.settings.electable.remove(&member.name);
            member.name = MemberName(format!("pg--p{m}-0"));
            let (delay, replay) = (dice.millis(1_000, 15_000), Replay::Delayed);
            all.insert(m, Pool { role, stage: Stage::Removed, added_at: None, delay, replay });
        }
        for member in &mut self.members {
            member.settings = self.settings.clone();
        }
        self.later(TURN, Event::PoolTurn);
        self.pools = Some(Pools {
            all,
            passive_die: dice.permille(400),
            rough_spool_end: dice.permille(500),
            calm_since: None,
            oracle: PoolOracle::default(),
            counts: PoolCounts::default(),
            dice,
        });
    }

    fn pool(&self, m: usize) -> Option<&Pool> {
        self.pools.as_ref()?.all.get(&m)
    }

    fn pool_mut(&mut self, m: usize) -> Option<&mut Pool> {
        self.pools.as_mut()?.all.get_mut(&m)
    }

    fn pool_members(&self) -> Vec<usize> {
        self.pools.iter().flat_map(|pools| pools.all.keys().copied()).collect()
    }

    pub(crate) fn count(&mut self, counter: fn(&mut PoolCounts) -> &mut u64) {
        if let Some(pools) = &mut self.pools {
            *counter(&mut pools.counts) += 1;
        }
    }

    /// The role that the next pod of member `m` gets.
    pub(crate) fn role_of(&self, m: usize) -> Role {
        self.pool(m).map_or(Role::Regular, |pool| pool.role)
    }

    /// Whether member `m` is one that may lead: a default member, or a spare whose pool is in the spec.
    pub(crate) fn is_active(&self, m: usize) -> bool {
        self.pool(m).is_none_or(|pool| {
            !pool.role.is_passive() && matches!(pool.stage, Stage::Adding | Stage::Present)
        })
    }

    /// The members for which `is_active` holds, and the zombies.
    pub(crate) fn active_members(&self) -> impl Iterator<Item = (usize, &Member)> {
        self.members.iter().enumerate().filter(|(m, _)| self.is_active(*m))
    }

    /// Whether a pod of member `m` is started whenever there is none.
    pub(crate) fn is_deployed(&self, m: usize) -> bool {
        self.pool(m).is_none_or(|pool| {
            matches!(pool.stage, Stage::Present | Stage::Leaving)
                && !(pool.role.is_passive() && self.passive_are_dead())
        })
    }

    /// The members for which `is_deployed` holds, without the zombies. Nobody repairs the others' volumes.
    pub(crate) fn deployed_members(&self) -> impl Iterator<Item = &Member> {
        let deployed = self.members.iter().enumerate().filter(|(m, it)| self.is_deployed(*m) && !it.zombie);
        deployed.map(|(_, member)| member)
    }

    pub(crate) fn has_volume(&self, m: usize) -> bool {
        self.pool(m).is_none_or(|pool| pool.added_at.is_some())
    }

    pub(crate) fn passive_are_dead(&self) -> bool {
        self.pools.as_ref().is_some_and(|pools| pools.passive_die && pools.calm_since.is_some())
    }

    /// Whether member `m` has been passive for so long that no swap in flight can name it, and none has.
    pub(crate) fn is_dispensable(&self, m: usize) -> bool {
        let is_settled = |pool: &Pool| pool.added_at.is_some_and(|at| self.now - at > 20 * SECOND);
        self.pool(m).is_some_and(|pool| pool.role.is_passive() && is_settled(pool)) && !self.is_named(m)
    }

    /// Whether the newest record has the name of member `m` anywhere.
    pub(crate) fn is_named(&self, m: usize) -> bool {
        let Some(member) = self.members.get(m) else { return false };
        let electorates = self.newest().electorates.iter();
        let mut named = electorates.flat_map(|it| it.members.iter().chain([&it.leader]));
        named.any(|id| id.name == member.name)
    }

    /// Runs the operator's part for every pool, and now and then a user's change.
    pub(crate) fn run_pool_turn(&mut self) {
        self.later(TURN, Event::PoolTurn);
        if self.newest().phase != Phase::Running {
            return;
        }
        for m in self.pool_members() {
            match self.pool(m).map(|pool| (pool.stage, pool.added_at)) {
                Some((Stage::Removed, None)) => self.add_pool(m, self.role_of(m)),
                Some((Stage::Adding, _)) => self.create_pod_of_pool(m),
                Some((Stage::Leaving, _)) => self.scale_down(m),
                _ => {}
            }
            self.forget_former_pod(m);
            self.bring_back_spare(m);
        }
        if !self.calm {
            self.change_a_pool();
        }
    }

    fn add_pool(&mut self, m: usize, role: Role) {
        self.say(|| format!("FAULT pg-{m}: its pool is added as {role:?}"));
        let now = self.now;
        let Some(pool) = self.pool_mut(m) else { return };
        (pool.role, pool.stage, pool.added_at) = (role, Stage::Adding, Some(now));
        self.plan_member(m);
    }

    /// Writes what the stage and the role of its pool mean for member `m` into the settings.
    fn plan_member(&mut self, m: usize) {
        let is_leaving = self.pool(m).is_some_and(|pool| pool.stage == Stage::Leaving);
        let is_active = self.is_active(m);
        let Some(name) = self.members.get(m).map(|member| &member.name) else { return };
        let settings = &mut self.settings;
        let mut changed = false;
        for (names, belongs) in [(&mut settings.electable, is_active), (&mut settings.leaving, is_leaving)] {
            changed |= if belongs { names.insert(name.clone()) } else { names.remove(name) };
        }
        if changed {
            self.publish_settings();
        }
    }

    /// Creates the pod of an added pool once the former pod is gone.
    fn create_pod_of_pool(&mut self, m: usize) {
        let Some(member) = self.members.get(m).filter(|member| member.pod.is_none()) else { return };
        // An asynchronous leader cannot ask a spare that it has not heard of. That is a stated limit (§5).
        let is_unknown = self.settings.mode == DurabilityMode::Async
            && self.is_active(m)
            && self
                .members
                .iter()
                .any(|it| it.pod.is_some() && !it.settings.electable.contains(&member.name));
        if let Some(pool) = self.pool_mut(m).filter(|_| !is_unknown) {
            pool.stage = Stage::Present;
            self.later(0, Event::PodStart { m });
        }
    }

    /// Deletes the pod of a removed pool once the record does not name its member.
    fn scale_down(&mut self, m: usize) {
        let is_readable = !self.api.down && self.api.hidden.is_none();
        let is_free = is_readable && !self.is_named(m);
        if let Some(pool) = self.pool_mut(m).filter(|_| is_free) {
            pool.stage = Stage::Removed;
            self.terminate(m);
        }
        self.plan_member(m);
    }

    /// Lets the agents forget a pod of member `m` that belonged to a pool that no longer exists.
    fn forget_former_pod(&mut self, m: usize) {
        let (Some(pool), Some(member)) = (self.pool(m), self.members.get(m)) else { return };
        let passive = (pool.stage != Stage::Removed).then(|| pool.role.is_passive());
        let (name, now) = (member.name.clone(), self.now);
        for (other, member) in self.members.iter_mut().enumerate() {
            let clock = member.clock(now);
            let Some(agent) = member.pod.as_mut().and_then(|pod| pod.agent.as_mut()) else { continue };
            let is_former = agent.peers.get(&name).is_some_and(|peer| {
                passive != Some(peer.announcement.passive)
                    && clock.0.saturating_sub(peer.heard_at.0) > FORGET_AFTER
            });
            if is_former && self.net.reaches_api(other) && !self.api.down {
                agent.peers.remove(&name);
            }
        }
    }

    /// After the last fault, a human makes member `m` a spare again if the record names it and nobody leads.
    fn bring_back_spare(&mut self, m: usize) {
        let Some(calm_since) = self.pools.as_ref().and_then(|pools| pools.calm_since) else { return };
        let is_stuck = self.now - calm_since.max(self.oracle.acknowledged_at) > HUMAN_PATIENCE;
        if is_stuck && !self.is_active(m) && self.is_named(m) {
            self.kill_pod(m, false);
            self.add_pool(m, Role::Regular);
        }
    }

    /// Ends all holds, and in some worlds all passive members.
    pub(crate) fn calm_pools(&mut self) {
        let now = self.now;
        let Some(pools) = &mut self.pools else { return };
        pools.calm_since = Some(now);
        for pool in pools.all.values_mut() {
            pool.replay = Replay::Delayed;
        }
        for m in self.pool_members() {
            if self.role_of(m).is_passive() && self.passive_are_dead() {
                self.say(|| format!("pg-{m} is dead for good"));
                self.kill_pod(m, true);
            }
        }
    }
}
