//! Measures the gap between acknowledged commits when the leader fails in a simulation with no other faults.
//! The test fails if the protocol itself causes a stall. Examples are a retry with a long pause, or two
//! members that wait for each other.
//!
//! To run more seeds and print the percentiles of the gaps:
//! `GAPS=2000 cargo test --release -p matriarch-sim --test integration gaps -- --nocapture`

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a test fails by panicking and tells people")]

use ha::Rules;
use sim::dice::{MS, SECOND};
use sim::event::Event;
use sim::mutation::WorldRules;
use sim::world::World;

#[derive(Debug, Clone, Copy)]
enum LeaderFault {
    /// The postmaster and all backends die, but the agent survives.
    Postgres,
    /// The pod dies and comes back after a second.
    Pod,
    /// The node loses power.
    Power,
    /// The node is cut off from the other members.
    Cut,
}

impl LeaderFault {
    fn make(self, world: &mut World, m: usize) {
        match self {
            Self::Postgres => world.kill_postgres(m),
            Self::Pod => {
                world.kill_pod(m, false);
                world.later(SECOND, Event::PodStart { m });
            }
            Self::Power => world.kill_pod(m, true),
            Self::Cut => world.net.isolate(m, false),
        }
    }
}

fn settled(world: &World) -> bool {
    let record = &world.api.record;
    record.electorates.len() == 1
        && record.fence_xid.is_some()
        && record.current_electorate().is_some_and(|newest| newest.members.len() == 2)
}

fn until(world: &mut World, seed: u64, what: &str, done: impl Fn(&World) -> bool) {
    let bound = world.now + 120 * SECOND;
    while !done(world) {
        assert!(
            world.now < bound && world.step(),
            "seed {seed}: {what} did not come about by {}; {:?}",
            world.now / MS,
            world.api.record
        );
        assert_eq!(world.violation, None);
    }
}

/// Restarts the leader's pod `restarts` times, then injects `fault`. Returns the longest gap between
/// acknowledgements around that last fault, in nanoseconds.
fn gap(seed: u64, fault: LeaderFault, restarts: u64) -> u64 {
    let mut world = World::quiet(3, seed, Rules::default(), WorldRules::default());
    // Both choices must give the same pauses.
    if seed.is_multiple_of(2) {
        world.settings.when_short = ha::WhenShort::Block;
        world.publish_settings();
    }
    let mut longest = 0;
    for round in 0..=restarts {
        until(&mut world, seed, "a settled record", settled);
        let from = world.now + (seed.wrapping_mul(7919).wrapping_add(round * 131) % 3000) * MS;
        until(&mut world, seed, "time", |world| world.now >= from);
        until(&mut world, seed, "a settled record", settled);
        let (leader, broken) = (world.leader().unwrap(), world.now);
        let fault = if round < restarts { LeaderFault::Pod } else { fault };
        fault.make(&mut world, leader);
        longest = 0;
        let mut last = world.oracle.acknowledged_at;
        // Run for at least 5 s, and until a commit is acknowledged 1 s or more after the fault. An earlier
        // acknowledgement may belong to a commit that was already in flight, so it does not prove recovery.
        while world.now < broken + 5 * SECOND || world.oracle.acknowledged_at < broken + SECOND {
            assert!(
                world.now < broken + 120 * SECOND && world.step(),
                "seed {seed}: nothing more is acknowledged"
            );
            assert_eq!(world.violation, None, "seed {seed}");
            let now = world.oracle.acknowledged_at.max(last);
            longest = longest.max(now - last);
            last = now;
        }
    }
    longest
}

#[test]
fn no_seed_stalls_after_one_fault_of_the_leader() {
    let seeds = std::env::var("GAPS").map_or(20, |seeds| seeds.parse().unwrap());
    for (fault, bound) in [
        (LeaderFault::Postgres, 6 * SECOND),
        (LeaderFault::Pod, 6 * SECOND),
        (LeaderFault::Power, 8 * SECOND),
        (LeaderFault::Cut, 8 * SECOND),
    ] {
        for restarts in [0, 3] {
            let mut gaps: Vec<(u64, u64)> =
                (1..=seeds).map(|seed| (gap(seed, fault, restarts) / MS, seed)).collect();
            gaps.sort_unstable();
            let at = |percent: usize| gaps[(gaps.len() - 1) * percent / 100].0;
            let (longest, seed) = gaps[gaps.len() - 1];
            println!(
                "{fault:?} after {restarts} restarts: p50 {} p90 {} p99 {} max {longest} ms (seed {seed})",
                at(50),
                at(90),
                at(99)
            );
            assert!(longest * MS <= bound, "{fault:?} after {restarts} restarts, seed {seed}: {longest} ms");
        }
    }
}
