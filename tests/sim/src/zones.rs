//! Worlds with `acrossZones`, or with members that share nodes. Once such a world has settled, it loses each zone
//! or node in turn (S1, L1).

use std::collections::BTreeSet;

use ha::WhenShort;

use crate::dice::{Dice, MS, SECOND};
use crate::event::Event;
use crate::member::Member;
use crate::run::{check_recovered, run_until};
use crate::world::World;

/// A zone is cut off for this long before it loses power, so that it has WAL that the others lack.
const CUT_OFF: u64 = 500 * MS;
const OUTAGE: u64 = 15 * SECOND;
const RECOVERY: u64 = 40 * SECOND;

/// Puts the members into two or three zones, or on that many nodes. A generator of its own keeps the rest of the
/// seed's world.
pub(crate) fn assign_zones(world: &mut World) {
    let mut dice = Dice::new(world.seed ^ 0x20E5);
    world.settings.across_zones = !world.seed.is_multiple_of(3);
    for (m, member) in world.members.iter_mut().enumerate() {
        let zone = if m < 2 { m } else { dice.index(3) };
        world.settings.zones.insert(member.name.clone(), format!("zone{zone}"));
        if !world.settings.across_zones {
            member.node = zone as u64;
        }
    }
    for member in &mut world.members {
        member.settings = world.settings.clone();
    }
}

/// The zone or the node whose loss must not stop the others. `None` in a world without this feature.
fn place_of(world: &World, member: &Member) -> Option<String> {
    let zone = world.settings.zones.get(&member.name)?;
    Some(if world.settings.across_zones { zone.clone() } else { format!("node-{}", member.node) })
}

pub(crate) fn lose_each_zone(world: &mut World) {
    let members = world.members.iter().filter(|member| !member.zombie);
    let zones: BTreeSet<String> = members.filter_map(|member| place_of(world, member)).collect();
    // A single member has only one zone, and nothing survives its loss.
    if zones.len() < 2 {
        return;
    }
    for zone in zones {
        // A member whose rewind has failed may be waiting for a human, and then it has no usable copy.
        if world.violation.is_none() && world.deployed_members().all(|it| !it.promise.rewinding) {
            lose_zone(world, &zone);
        }
    }
}

fn lose_zone(world: &mut World, zone: &String) {
    let (inside, outside): (Vec<usize>, Vec<usize>) = (0..world.member_count())
        .partition(|m| world.members.get(*m).and_then(|it| place_of(world, it)).as_ref() == Some(zone));
    world.say(|| format!("FAULT {zone} is lost with the members {inside:?}"));
    for &m in &inside {
        for &other in &outside {
            world.net.cut_both(m, other);
        }
    }
    run_until(world, world.now + CUT_OFF);
    for &m in &inside {
        world.kill_pod(m, true);
    }
    run_until(world, world.now + OUTAGE);
    if let Some(violation) = find_violation(world, zone, &outside) {
        world.report_violation(violation);
    }
    world.net.mend();
    for m in inside {
        world.later(SECOND, Event::PodStart { m });
    }
    run_until(world, world.now + RECOVERY);
    if world.violation.is_none() {
        check_recovered(world);
    }
}

fn find_violation(world: &World, zone: &str, survivors: &[usize]) -> Option<String> {
    if world.leader().is_none_or(|leader| !survivors.contains(&leader)) {
        return Some(format!("L1: nobody is elected without {zone}"));
    }
    // Passive and removed members acknowledge nothing.
    let voters = survivors.iter().filter(|m| world.is_active(**m)).count();
    let blocks = world.settings.when_short == WhenShort::Block && voters <= world.settings.acks as usize;
    if !blocks && world.now.saturating_sub(world.oracle.acknowledged_at) > 5 * SECOND {
        return Some(format!("L1: nothing is acknowledged without {zone}"));
    }
    world.client_violation()
}
