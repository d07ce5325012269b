//! Simulates one cluster (a world) from a random seed: first faults, then recovery. Checks the liveness
//! invariants (L1 to L4).

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};

use ha::{DurabilityMode, Role, Rules};

use crate::dice::{Dice, SECOND};
use crate::event::Event;
use crate::faults;
use crate::features::{Feature, Features};
use crate::human;
use crate::invariants::asynchronous::max_lag;
use crate::invariants::limits::Limit;
use crate::logical::LogicalCounts;
use crate::major_upgrade::UpgradeCounts;
use crate::member::Member;
use crate::mutation::WorldRules;
use crate::pools::PoolCounts;
use crate::world::World;
use crate::zones;

const FAULT_PHASE: u64 = 60 * SECOND;
/// The fault phase of a brief run, which ends as soon as the cluster has recovered.
const BRIEF_FAULT_PHASE: u64 = 25 * SECOND;
/// How long the cluster may take to recover after the last fault (L1).
const RECOVERY: u64 = 60 * SECOND;
const LATE_REPAIR: u64 = 15 * SECOND;
/// How long a recovered cluster may take for its last changes, such as adding a member to the electorate.
const SETTLING: u64 = 5 * SECOND;
/// After `SETTLING`, the cluster must write nothing to the API server for this long (L2).
const QUIET: u64 = 10 * SECOND;
/// An outage of the API server that outlasts the lease of asynchronous mode (L4).
const OUTAGE: u64 = 17 * SECOND;

/// The weight (relative frequency) of each fault in `SeedKind::focus`. For comparison, the usual weights of
/// all faults add up to about 700 in an average world.
const FOCUSED: u64 = 200;

#[derive(Debug)]
pub struct SeedOutcome {
    pub features: Features,
    /// The first violated invariant.
    pub violation: Option<String>,
    /// An invariant was violated in this case, which the protocol does not cover.
    pub excused: Option<Limit>,
    pub hurt_volumes: u64,
    /// Simulated nanoseconds.
    pub simulated: u64,
    pub events: u64,
    pub acknowledged: u64,
    pub elections: u64,
    pub epochs: u64,
    /// The cluster needs a human, so it must only serve after a forced promotion (L5). The possible causes:
    /// - An election waits for a voter that has become passive or was removed.
    /// - Every copy except the leader's has an unfinished rewind.
    /// - A leader's pod has moved to another node, and a voter that its electorate needs has an unfinished rewind.
    /// - The leader's pod has moved to another node, and its volume lacks commits.
    /// - Two members started on each other's volumes.
    /// - Every copy is too far behind for an asynchronous failover.
    pub waits_for_human: bool,
    pub forced: u64,
    /// How many WAL records were lost in forced promotions although clients relied on them.
    pub given_up: u64,
    /// How often the record was written during `QUIET`, the last period of the run.
    pub late_writes: u64,
    /// The total downtime in nanoseconds: the sum of all gaps of over a second between acknowledged commits.
    pub gaps: u64,
    /// Descriptions of the injected faults. Collected only for a trace, or if `run_without` skips a fault.
    pub faults: Vec<String>,
    pub fault_count: u64,
    pub pools: PoolCounts,
    pub logical: LogicalCounts,
    pub upgrades: UpgradeCounts,
}

/// The options of a simulated world, apart from its seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SeedKind {
    pub features: Features,
    pub faults: bool,
    /// Faults that are made much more frequent. If any are listed, an even seed gets only these faults.
    pub focus: &'static [&'static str],
}

impl SeedKind {
    /// A world with these features and the usual faults.
    pub fn with(features: &[Feature]) -> Self {
        Self { features: features.iter().copied().collect(), faults: true, focus: &[] }
    }
}

impl Default for SeedKind {
    fn default() -> Self {
        Self::with(&[])
    }
}

pub fn run(seed: u64, rules: Rules, world_rules: WorldRules, kind: SeedKind, trace: bool) -> SeedOutcome {
    run_without(seed, rules, world_rules, kind, &BTreeSet::new(), trace)
}

/// Runs one seed without the faults in `skip`. Faults are numbered from 1, in the order in which they occur.
pub fn run_without(
    seed: u64,
    rules: Rules,
    world_rules: WorldRules,
    kind: SeedKind,
    skip: &BTreeSet<u64>,
    trace: bool,
) -> SeedOutcome {
    let mut world = prepared(seed, rules, world_rules, kind, trace);
    world.skip.clone_from(skip);
    if trace || !skip.is_empty() {
        world.notes = Some(RefCell::default());
    }
    run_to_end(&mut world, kind.features)
}

/// A hash of everything that happens with this seed: decisions, actions, records, and every event with its
/// time. For a given build and seed, the hash is the same in any process, thread and environment.
pub fn digest(seed: u64, kind: SeedKind) -> u64 {
    let mut world = prepared(seed, Rules::default(), WorldRules::default(), kind, false);
    world.digest = Some(RefCell::default());
    let outcome = run_to_end(&mut world, kind.features);
    let mut digest = world.digest.take().map_or_default(RefCell::into_inner);
    (outcome.events, outcome.acknowledged, outcome.epochs, outcome.violation).hash(&mut digest);
    digest.finish()
}

/// In half of the worlds with proxies, a transaction outlasts the wait.
fn proxy_wait(dice: &mut Dice) -> u64 {
    let longest = u64::try_from(ha::PROXY_QUIET_TIMEOUT.as_nanos()).unwrap_or(u64::MAX);
    dice.between(1, 2 * longest).min(longest)
}

pub fn prepared(seed: u64, rules: Rules, world_rules: WorldRules, kind: SeedKind, trace: bool) -> World {
    let new = if kind.features.has(Feature::Pools) {
        World::with_pools
    } else if kind.features.has(Feature::Upgrades) {
        World::small
    } else {
        World::new
    };
    let mut world = new(seed, rules, world_rules, trace);
    world.calm = !kind.faults;
    // A sparse world has longer pauses between faults, so that they rarely overlap.
    world.sparse = !kind.focus.is_empty() && seed.is_multiple_of(2);
    for (weight, (name, ..)) in world.weights.iter_mut().zip(faults::FAULTS) {
        if kind.focus.contains(&name) {
            *weight = FOCUSED;
        } else if world.sparse {
            *weight = 0;
        }
    }
    if kind.features.has(Feature::Asynchronous) {
        world.settings.mode = DurabilityMode::Async;
        let lag = max_lag(seed);
        world.settings.max_lag_bytes = lag;
        for member in &mut world.members {
            member.settings.mode = DurabilityMode::Async;
            member.settings.max_lag_bytes = lag;
        }
    }
    if kind.features.has(Feature::Zones) {
        zones::assign_zones(&mut world);
    }
    if kind.features.has(Feature::Logical) {
        world.start_logical_replication();
    }
    if kind.features.has(Feature::Upgrades) {
        world.start_upgrades();
    }
    if kind.features.has(Feature::Volumes) {
        world.start_disks();
    } else if seed % 5 == 4 {
        // The rules for shortened logs would hide the loss of others, which must hold without them.
        world.settings.compares_logs = false;
        for member in &mut world.members {
            member.settings.compares_logs = false;
        }
    }
    if kind.features.has(Feature::Proxies) {
        world.proxy_wait = proxy_wait(&mut world.dice);
    }
    world.start_operator();
    world.queue.push(if is_brief(&world) { BRIEF_FAULT_PHASE } else { FAULT_PHASE }, Event::Calm);
    world
}

/// Upgrades come early, so most of their seeds are spent on that part of a run.
fn is_brief(world: &World) -> bool {
    world.upgrades.is_some() && !world.seed.is_multiple_of(10)
}

/// Runs through the faults and the recovery. Returns true if a brief run has ended early.
fn recovers_early(world: &mut World) -> bool {
    let end = FAULT_PHASE + RECOVERY;
    while is_brief(world) && world.violation.is_none() && world.now < end {
        run_until(world, BRIEF_FAULT_PHASE.max(world.now) + SECOND);
        if world.upgrade_stall().is_none() && find_stall(world).is_none() {
            return true;
        }
    }
    // Damaged pages are repaired last, and a leader's switchover may first have to wait for its back-off.
    run_until(world, end - LATE_REPAIR);
    let repairs_late = world.members.iter().any(|member| member.promise.page_damage.is_some());
    run_until(world, if repairs_late { end + LATE_REPAIR } else { end });
    // After a late election, a former leader with a shortened log still waits for another copy before its clone.
    let awaits_clone = |member: &Member| member.standby().is_some() && member.promise.wrote.is_some();
    if world.members.iter().any(Member::has_open_gate) && world.members.iter().any(awaits_clone) {
        run_until(world, end + LATE_REPAIR);
    }
    // A failed copy is a fault too, so the time to recover counts from there.
    let after_failed_copy = world.copy_failed_at + RECOVERY;
    if after_failed_copy > world.now && find_stall(world).is_some() {
        run_until(world, after_failed_copy);
    }
    false
}

fn run_to_end(world: &mut World, features: Features) -> SeedOutcome {
    let is_early = recovers_early(world);
    let waits_for_human = !is_early && human::is_awaited(world);
    if world.violation.is_none() && waits_for_human {
        human::force_promotion(world);
    }
    if world.violation.is_none() && !waits_for_human {
        check_recovered(world);
        if let Some(wrong) =
            world.client_violation().or_else(|| world.logical_stall()).or_else(|| world.upgrade_stall())
        {
            world.report_violation(wrong);
        }
    }
    let is_settled = !waits_for_human && !is_early;
    let late_writes = if is_settled { late_writes(world) } else { 0 };
    if world.violation.is_none() && is_settled && world.passive_are_dead() {
        check_authority(world);
    }
    if is_settled && world.violation.is_none() {
        zones::lose_each_zone(world);
        faults::disks::drills::run_drill(world);
        // These faults hit a whole cluster one at a time, so no limit excuses their outcome.
        world.oracle.limit = None;
    }
    let excused = world.oracle.limit.filter(|_| world.violation.take().is_some());
    SeedOutcome {
        features,
        violation: world.violation.take(),
        excused,
        hurt_volumes: world.disks.as_ref().map_or(0, |disks| disks.hurt),
        simulated: world.now,
        events: world.events,
        acknowledged: world.oracle.acknowledged,
        elections: world.oracle.elections,
        epochs: world.oracle.epochs,
        waits_for_human,
        forced: world.oracle.forced_terms,
        given_up: world.oracle.given_up,
        gaps: world.oracle.gaps,
        faults: world.notes.take().map_or_default(RefCell::into_inner),
        fault_count: world.fault_count,
        late_writes,
        pools: world.pools.as_ref().map_or_default(|pools| pools.counts),
        upgrades: world.upgrades.as_ref().map_or_default(|upgrades| upgrades.counts),
        logical: world.outside.as_ref().map_or_default(|outside| outside.counts),
    }
}

pub(crate) fn run_until(world: &mut World, until: u64) {
    while world.violation.is_none() && world.now < until && world.step() {}
}

/// Checks that nobody writes to the API server during `QUIET`, and that the epoch stays the same (L2, L3).
/// Asynchronous mode may write the record, to renew the lease. Returns how often the record was written.
fn late_writes(world: &mut World) -> u64 {
    run_until(world, world.now + SETTLING);
    let (record, by_operators, epoch) = (world.api.version, operator_writes(world), world.api.record.epoch);
    run_until(world, world.now + QUIET);
    let (late, by_operators) = (world.api.version - record, operator_writes(world) - by_operators);
    let judged = if world.settings.mode == DurabilityMode::Quorum { late } else { 0 };
    if world.violation.is_none() && judged + by_operators > 0 {
        world.report_violation(format!(
            "L2: in a whole world the record is written {judged} times, by operators {by_operators}"
        ));
    }
    let now = world.api.record.epoch;
    if world.violation.is_none() && now != epoch {
        world.report_violation(format!("L3: a whole world goes from epoch {epoch} to {now}"));
    }
    late
}

/// Checks that the leader outlasts an outage of the API server although all passive members are dead (L4).
fn check_authority(world: &mut World) {
    let serving =
        |world: &World| world.members.get(world.leader()?).filter(|member| member.has_open_gate())?.pg_life();
    let before = serving(world);
    world.api.down = true;
    run_until(world, world.now + OUTAGE);
    world.api.down = false;
    if world.violation.is_none() && serving(world) != before {
        world.report_violation("L4: the leader has stopped for want of passive members".to_owned());
    }
}

fn operator_writes(world: &World) -> u64 {
    world.operators.as_ref().map_or(0, |operators| operators.writes)
}

/// Checks that the cluster has recovered (L1). The leader must have an open gate and acknowledge commits. The
/// other members must follow it. In quorum mode, the record must also have only one electorate, which lists
/// every standby that has a usable copy.
pub(crate) fn check_recovered(world: &mut World) {
    if let Some(stall) = find_stall(world) {
        world.note_limits_of_recovery();
        world.report_violation(stall);
    }
}

pub(crate) fn find_stall(world: &World) -> Option<String> {
    let Some(leader) = world.leader() else {
        return Some("L1: nobody is recorded as leader".to_owned());
    };
    let open = world.members.get(leader).is_some_and(Member::has_open_gate);
    if !open {
        return Some(format!("L1: the recorded leader pg-{leader} does not serve"));
    }
    if world.now.saturating_sub(world.oracle.acknowledged_at) > 5 * SECOND {
        return Some("L1: nothing is acknowledged any more".to_owned());
    }
    let boot = world.boot(leader);
    if world.api.route.map(|(_, boot)| boot) != boot {
        return Some(format!("L1: the write route does not point at pg-{leader}"));
    }
    if let Some((boot, role)) = world.wrong_label(leader) {
        return Some(format!("L1: the pod of boot {boot} is not labelled as {role:?}"));
    }
    for m in 0..world.member_count() {
        let Some(member) = world.members.get(m).filter(|_| world.is_deployed(m)) else { continue };
        if member.settings != world.settings {
            return Some(format!("L1: pg-{m} goes by older wishes"));
        }
        let streams = if member.role() == Role::Shadow {
            world.shadow_follows(m, leader)
        } else {
            member.standby().is_some_and(|standby| standby.conn.is_some())
        };
        // A member whose rewind failed need not stream: it may be waiting for a human (§4 step 10).
        let given_up = member.promise.rewinding;
        if m != leader && !streams && !given_up {
            let state = member.pod.as_ref().map(|pod| format!("{:?}", pod.state));
            return Some(format!("L1: pg-{m} does not follow pg-{leader}: {state:?}"));
        }
    }
    if world.settings.mode == DurabilityMode::Async {
        return None;
    }
    let settled = world.api.record.electorates.len() == 1 && world.api.record.fence_xid.is_some();
    let usable = world.active_members().filter(|(_, it)| !it.zombie && !it.promise.rewinding).count();
    let counts_passive = (0..world.member_count()).any(|m| !world.is_active(m) && world.is_named(m));
    let counted = world.api.record.current_electorate().map_or(0, |newest| newest.members.len());
    if !settled || counted + 1 < usable || counts_passive {
        return Some(format!("L1: the electorate is not settled: {:?}", world.api.record.electorates));
    }
    None
}
