//! Simulates a leader election with one seed's random faults, and checks that it ends with a stable leader.

use sim::dice::SECOND;

use crate::mutation::ElectionMutation;
use crate::world::{FAULTS, LeaseWorld, RECOVERY, WorldKind};

#[derive(Debug)]
pub struct ElectionOutcome {
    /// The first violated invariant.
    pub violation: Option<String>,
    pub events: u64,
    pub terms: u64,
    /// One line for each event, if tracing is on.
    pub trace: Vec<String>,
}

/// The duration of the last phase of a run, in which the leader must not change (E3).
const REST: u64 = 30 * SECOND;
/// The maximum number of writes to the Lease during `REST`. A leader with the shortest TTL (5 s) and a fast
/// clock renews the Lease about 20 times in that phase (E5).
const MAX_WRITES_AT_REST: u64 = 30;

pub fn run_seed(
    seed: u64,
    kind: WorldKind,
    mutation: Option<ElectionMutation>,
    trace: bool,
) -> ElectionOutcome {
    let mut world = LeaseWorld::new(seed, kind, mutation, trace);
    let mut rest = None;
    while world.violation.is_none() && world.now < FAULTS + RECOVERY && world.step() {
        if rest.is_none() && world.now > FAULTS + RECOVERY - REST {
            rest = Some((world.terms, world.api_server.writes, world.api_server.reads));
        }
    }
    if world.violation.is_none() {
        let (terms, writes, reads) = rest.unwrap_or_default();
        if world.leaders().is_empty() {
            world.report_violation("E3: nobody leads");
        } else if world.terms != terms {
            world.report_violation("E3: leaders change although nothing breaks any more");
        }
        let (written, read) = (world.api_server.writes - writes, world.api_server.reads - reads);
        if written > MAX_WRITES_AT_REST || read > MAX_WRITES_AT_REST / 3 {
            world.report_violation(&format!("E5: {written} writes and {read} reads in 30 s of rest"));
        }
    }
    ElectionOutcome {
        violation: world.violation.take(),
        events: world.events,
        terms: world.terms,
        trace: world.trace.take().unwrap_or_default(),
    }
}

/// Returns the nanoseconds from a leader's step-down or crash until another candidate leads.
pub fn measure_failover(seed: u64, crash: bool) -> Option<u64> {
    let mut world = LeaseWorld::new(seed, WorldKind::Calm, None, false);
    let at = FAULTS / 2 + seed % 40 * SECOND / 10;
    while world.now < at && world.step() {}
    let leader = *world.leaders().first()?;
    if crash {
        world.kill(leader);
    } else {
        loop {
            world.step_down(leader);
            if !world.leaders().contains(&leader) || !world.step() {
                break;
            }
        }
    }
    let lost = world.now;
    while world.step() && world.now < FAULTS + RECOVERY {
        if world.leaders().first().is_some_and(|next| *next != leader) {
            return Some(world.now - lost);
        }
    }
    None
}
