//! Runs the world of one seed.

use sim::dice::SECOND;

use crate::mutation::Mutation;
use crate::world::{FAULTS, RECOVERY, World, WorldKind};

/// The result of a seed.
#[derive(Debug)]
pub struct Outcome {
    /// The first violated invariant.
    pub violation: Option<String>,
    /// Events handled.
    pub events: u64,
    /// The number of terms.
    pub terms: u64,
    /// All events, if they were requested.
    pub trace: Vec<String>,
}

/// The time at the end in which nothing may change.
const REST: u64 = 30 * SECOND;
/// The largest number of writes in [`REST`]: renewals with the shortest TTL, 5 s, on a fast clock, and a few others.
const RENEWALS: u64 = 30;

/// Runs one seed.
pub fn run_seed(seed: u64, kind: WorldKind, mutation: Option<Mutation>, trace: bool) -> Outcome {
    let mut world = World::new(seed, kind, mutation, trace);
    let mut rest = None;
    while world.violation.is_none() && world.now < FAULTS + RECOVERY && world.step() {
        if rest.is_none() && world.now > FAULTS + RECOVERY - REST {
            rest = Some((world.terms, world.api_server.request_counts));
        }
    }
    if world.violation.is_none() {
        let (terms, (writes, reads)) = rest.unwrap_or_default();
        if world.leaders().is_empty() {
            world.report_violation("E3: nobody leads");
        } else if world.terms != terms {
            world.report_violation("E3: leaders change although nothing breaks any more");
        }
        let (written, read) =
            (world.api_server.request_counts.0 - writes, world.api_server.request_counts.1 - reads);
        if written > RENEWALS || read > RENEWALS / 3 {
            world.report_violation(&format!("E5: {written} writes and {read} reads in 30 s of rest"));
        }
    }
    Outcome {
        violation: world.violation.take(),
        events: world.events,
        terms: world.terms,
        trace: world.trace.take().unwrap_or_default(),
    }
}

/// Nanoseconds between a leader that steps down or crashes and the next one.
pub fn measure_failover(seed: u64, crash: bool) -> Option<u64> {
    let mut world = World::new(seed, WorldKind::Calm, None, false);
    let at = FAULTS / 2 + seed % 40 * SECOND / 10;
    while world.now < at && world.step() {}
    let leader = *world.leaders().first()?;
    if crash {
        world.kill(leader);
    } else {
        while !world.try_step_down(leader) && world.step() {}
    }
    let lost = world.now;
    while world.step() && world.now < FAULTS + RECOVERY {
        if world.leaders().first().is_some_and(|next| *next != leader) {
            return Some(world.now - lost);
        }
    }
    None
}
