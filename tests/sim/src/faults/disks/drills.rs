//! After a world has recovered, one more fault hits it alone. Then the outcome is certain, so no limit excuses
//! anything, and the time to recover is checked too (V1).

use ha::{DurabilityMode, RequestedSwitchover, WhenShort};

use crate::dice::{MS, SECOND};
use crate::event::Event;
use crate::lost_record::REBUILD_DEADLINE;
use crate::member::Member;
use crate::run::{find_stall, run_until};
use crate::world::World;

/// Gets the leader and the standbys, and returns what has gone wrong.
type Drill = fn(&mut World, usize, &[usize]) -> Result<(), &'static str>;

const IN_QUORUM_MODE: [Drill; 13] = [
    hung_leader,
    shared_stall,
    leader_hangs_longest,
    rolled_back_leader,
    holders_return_late,
    leader_loses_wal,
    damaged_standby,
    damaged_winner,
    only_holder_is_damaged,
    damaged_leader,
    damaged_successor,
    lone_survivor,
    restored_etcd,
];
const IN_ASYNCHRONOUS_MODE: [Drill; 4] = [hung_leader, shared_stall, damaged_leader, restart_without_peers];

pub(crate) fn run_drill(world: &mut World) {
    let Some(leader) = world.leader().filter(|_| world.disks.is_some() && world.violation.is_none()) else {
        return;
    };
    let standbys: Vec<usize> =
        world.active_members().filter(|(m, it)| *m != leader && !it.zombie).map(|(m, _)| m).collect();
    let is_intact = |member: &Member| !member.promise.rewinding && member.promise.page_damage.is_none();
    // Every drill needs a member that can take over.
    if standbys.is_empty() || !world.deployed_members().all(is_intact) {
        return;
    }
    world.settings.acks = 1;
    if standbys.len() == 1 {
        // Under `block`, the last of two members would serve nobody.
        world.settings.when_short = WhenShort::Continue;
    }
    world.publish_settings();
    // A standby that rejects connections makes some outcomes uncertain.
    for standby in world.members.iter_mut().filter_map(Member::standby_mut) {
        standby.silent_until = 0;
    }
    wait(world, 12);
    let drills = match world.settings.mode {
        DurabilityMode::Quorum => &IN_QUORUM_MODE[..],
        DurabilityMode::Async => &IN_ASYNCHRONOUS_MODE,
    };
    let Some(drill) = drills.get(world.dice.index(drills.len())) else { return };
    let recovers = |world: &mut World| {
        let is_repaired = |it: &Member| it.data.as_ref().is_some_and(|data| !data.has_newer_pages);
        within(world, 90, |world| find_stall(world).is_none() && world.deployed_members().all(is_repaired))
            .ok_or("the members do not recover")
    };
    for data in world.members.iter_mut().filter_map(|member| member.data.as_mut()) {
        data.has_newer_pages = false;
    }
    if let Err(what) = drill(world, leader, &standbys).and_then(|()| recovers(world)) {
        world.report_violation(format!("V1: {what}"));
    } else if let Some(wrong) = world.client_violation() {
        world.report_violation(wrong);
    }
}

fn wait(world: &mut World, seconds: u64) {
    run_until(world, world.now + seconds * SECOND);
}

fn within(world: &mut World, seconds: u64, is_reached: impl Fn(&World) -> bool) -> Option<()> {
    (0..seconds * 10).find_map(|_| {
        run_until(world, world.now + 100 * MS);
        is_reached(world).then_some(())
    })
}

fn another_serves(world: &World, leader: usize) -> bool {
    world.oracle.acknowledged_on != Some(leader)
}

fn power_off(world: &mut World, members: &[usize], seconds: u64) {
    for m in members {
        world.kill_pod(*m, true);
        world.later(seconds * SECOND, Event::PodStart { m: *m });
    }
}

fn hung_leader(world: &mut World, leader: usize, _: &[usize]) -> Result<(), &'static str> {
    // Killed processes linger, so in asynchronous mode the lease must end first (A1).
    let lease = world.api.record.lease_millis.map_or(0, |millis| millis.div_ceil(1000));
    world.hang_volume(leader, (40 + lease) * SECOND);
    // The slowest clock and the slowest election of the model are well beyond real ones.
    within(world, 35 + lease, |world| another_serves(world, leader))
        .ok_or("nobody replaces a leader whose volume hangs")
}

fn shared_stall(world: &mut World, leader: usize, standbys: &[usize]) -> Result<(), &'static str> {
    let run = |world: &World| world.members.get(leader).and_then(Member::pg_life);
    let before = run(world);
    world.hang_volume(leader, 40 * SECOND);
    for m in standbys {
        world.hang_volume(*m, 30 * SECOND);
    }
    wait(world, 45);
    (run(world) == before).then_some(()).ok_or("a stall of all volumes stops the leader")
}

fn leader_hangs_longest(world: &mut World, leader: usize, standbys: &[usize]) -> Result<(), &'static str> {
    for m in standbys {
        world.hang_volume(*m, 8 * SECOND);
    }
    run_until(world, world.now + 300 * MS);
    world.hang_volume(leader, 50 * SECOND);
    within(world, 45, |world| another_serves(world, leader))
        .ok_or("a leader whose volume hangs cannot be replaced")
}

fn rolled_back_leader(world: &mut World, leader: usize, standbys: &[usize]) -> Result<(), &'static str> {
    let snapshot = world.snapshot_of(leader).ok_or("no leader")?;
    wait(world, 2);
    power_off(world, &[leader], 1);
    power_off(world, standbys, 15);
    world.roll_back(leader, snapshot);
    within(world, 45, |world| another_serves(world, leader)).ok_or("nobody replaces a rolled-back leader")
}

/// A rolled-back leader returns long before the members that have its last commits.
fn holders_return_late(world: &mut World, leader: usize, standbys: &[usize]) -> Result<(), &'static str> {
    world.settings.when_short = WhenShort::Block;
    world.publish_settings();
    wait(world, 5);
    let snapshot = world.snapshot_of(leader).ok_or("no leader")?;
    wait(world, 2);
    power_off(world, &[leader], 1);
    power_off(world, standbys, 60);
    world.roll_back(leader, snapshot);
    within(world, 120, |world| another_serves(world, leader)).ok_or("nobody replaces a rolled-back leader")
}

fn leader_loses_wal(world: &mut World, leader: usize, _: &[usize]) -> Result<(), &'static str> {
    world.damage_wal(leader, 100);
    within(world, 30, |world| another_serves(world, leader))
        .ok_or("nobody replaces a leader that has lost WAL")
}

fn damaged_standby(world: &mut World, _: usize, standbys: &[usize]) -> Result<(), &'static str> {
    let m = *standbys.first().ok_or("no standby")?;
    world.damage_wal(m, 10);
    within(world, 40, |world| world.data(m).is_some_and(|data| data.readable_end.is_none()))
        .ok_or("replay stands at a damaged record for ever")
}

fn damaged_winner(world: &mut World, leader: usize, standbys: &[usize]) -> Result<(), &'static str> {
    world.damage_wal(*standbys.first().ok_or("no standby")?, 10);
    world.kill_postgres(leader);
    wait(world, 5);
    Ok(())
}

/// One standby has the last commits and cannot read them. A human forces another, which can read more.
fn only_holder_is_damaged(world: &mut World, leader: usize, standbys: &[usize]) -> Result<(), &'static str> {
    let &[holder, other] = standbys else { return Ok(()) };
    world.hang_volume(other, 3 * SECOND);
    wait(world, 2);
    world.damage_wal(holder, 200);
    if let Some(conn) = world.standby_mut(other).and_then(|standby| standby.conn) {
        world.close(conn);
    }
    power_off(world, &[leader], 45);
    wait(world, 20);
    world.request_forced_promotion(other, world.api.record.epoch);
    within(world, 20, |world| another_serves(world, leader)).ok_or("unreadable WAL bars a forced promotion")
}

fn damaged_leader(world: &mut World, leader: usize, _: &[usize]) -> Result<(), &'static str> {
    world.damage_page(leader);
    within(world, 20, |world| another_serves(world, leader)).ok_or("a leader with damaged pages stays")?;
    let was_cloned = |member: &Member| member.promise.page_damage.is_none_or(|damage| damage.clone_failed);
    within(world, 60, |world| {
        world.data(leader).is_none() || world.members.get(leader).is_some_and(was_cloned)
    })
    .ok_or("a standby with damaged pages is not cloned")?;
    world.data(leader).map(drop).ok_or("a copy with damaged pages is removed before its clone is complete")
}

fn damaged_successor(world: &mut World, leader: usize, standbys: &[usize]) -> Result<(), &'static str> {
    let m = *standbys.first().ok_or("no standby")?;
    let member = world.members.get_mut(m).ok_or("no standby")?;
    member.disk.lacks_room = true;
    let (to, epoch) = (Some(member.name.clone()), world.api.record.epoch);
    world.damage_page(m);
    wait(world, 2);
    world.settings.switchover = Some(RequestedSwitchover { epoch, to });
    world.publish_settings();
    wait(world, 15);
    let stays = world.leader() == Some(leader) && world.api.record.epoch == epoch;
    stays.then_some(()).ok_or("a switchover goes to a member with damaged pages")
}

fn lone_survivor(world: &mut World, leader: usize, standbys: &[usize]) -> Result<(), &'static str> {
    let is_primary = |world: &World| world.members.get(leader).and_then(Member::primary).is_some();
    world.settings.when_short = WhenShort::Block;
    world.publish_settings();
    wait(world, 5);
    power_off(world, standbys, 25);
    world.kill_postgres(leader);
    within(world, 10, is_primary).ok_or("the last member does not start")?;
    world.api.down = true;
    wait(world, 8);
    world.api.down = false;
    is_primary(world).then_some(()).ok_or("a primary that serves nobody is fenced")
}

/// The Lease goes back to a leader that has missed its own replacement, and all members start again.
fn restored_etcd(world: &mut World, leader: usize, standbys: &[usize]) -> Result<(), &'static str> {
    let (old, version) = (world.api.record.clone(), world.api.version);
    world.kill_pod(leader, true);
    within(world, 20, |world| another_serves(world, leader)).ok_or("no failover")?;
    // The operator returns late, so that the members must protect themselves.
    let operators = world.operators.take();
    power_off(world, standbys, 1);
    power_off(world, &[leader], 1);
    world.restore_record(old, version);
    wait(world, 150);
    world.operators = operators;
    world.restart_operator();
    // After a restart of the leader, the operator also waits for removed and dead members, so a human acts.
    if (0..world.member_count()).any(|m| !world.is_deployed(m)) {
        run_until(world, world.now + REBUILD_DEADLINE);
        // The last attempt may also have missed a running member's answer, so the human waits for another one.
        let is_settled =
            |world: &World| world.api.hidden.is_none() || world.rebuild_awaits_only_gone_members();
        if !is_settled(world) {
            within(world, 10, is_settled);
        }
        if world.rebuild_awaits_only_gone_members() {
            world.mend_record();
        }
    }
    Ok(())
}

fn restart_without_peers(world: &mut World, leader: usize, standbys: &[usize]) -> Result<(), &'static str> {
    power_off(world, standbys, 25);
    power_off(world, &[leader], 1);
    let since = world.now;
    within(world, 15, |world| world.oracle.acknowledged_at > since)
        .ok_or("an asynchronous leader waits for its peers")
}
