//! The command line of the elector's simulator. It runs many seeds, traces one seed, or tests the mutations.
//! A mutation switches off one rule of the election, and is detected if some seed then violates an invariant.

use anyhow::{Context, ensure};
use clap::Parser;
use elector_sim::run::measure_failover;
use elector_sim::{ElectionMutation, ElectionOutcome, WorldKind, run_seed};
use sim::parallel;

/// The number of seeds to try before a mutation counts as undetected.
const SEEDS_PER_MUTATION: u64 = 1500;

/// Seeded simulator of the generic leader election.
#[derive(Debug, Parser)]
#[allow(clippy::struct_excessive_bools, reason = "switches of a command line")]
#[command(name = "matriarch-elector-sim")]
struct Arguments {
    /// How many seeds to run.
    #[arg(long, default_value_t = 500)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Runs only this seed, and prints every event.
    #[arg(long)]
    seed: Option<u64>,
    /// With --seed: the mutation to apply.
    #[arg(long)]
    mutation: Option<String>,
    /// With --seed: injects no faults other than lost answers and late watch events (E4).
    #[arg(long)]
    gentle: bool,
    /// Switches off each rule of the election in turn, and prints which invariant is then violated.
    #[arg(long)]
    mutations: bool,
    /// Measures, for each seed, how long a new leader takes to emerge after a step-down and after a crash.
    #[arg(long)]
    fail_over: bool,
}

pub(crate) fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    if let Some(seed) = arguments.seed {
        return show_seed(seed, &arguments);
    }
    if arguments.mutations {
        return test_mutations();
    }
    if arguments.fail_over {
        return measure_failovers(arguments.seeds);
    }
    let mut failed = 0;
    for (kind, count) in [
        (WorldKind::Chaos, arguments.seeds),
        (WorldKind::Gentle, arguments.seeds / 5),
        (WorldKind::Calm, arguments.seeds / 20),
    ] {
        let run = |number| run_seed(arguments.from + number, kind, None, false);
        let (outcomes, _) = parallel::all(parallel::cores(), count, run, |_| false);
        let sum = |value: fn(&ElectionOutcome) -> u64| {
            outcomes.iter().map(|(_, outcome)| value(outcome)).sum::<u64>()
        };
        for (number, outcome) in &outcomes {
            if let Some(violation) = &outcome.violation {
                failed += 1;
                println!("{kind:?} seed {}: {violation}", arguments.from + number);
            }
        }
        let (events, terms) = (sum(|outcome| outcome.events), sum(|outcome| outcome.terms));
        println!("{kind:?}: {} seeds, {events} events, {terms} terms", outcomes.len());
    }
    println!("{failed} failing seeds");
    ensure!(failed == 0, "show one with --seed N, or --seed N --gentle");
    Ok(())
}

fn show_seed(seed: u64, arguments: &Arguments) -> anyhow::Result<()> {
    let mutation = match &arguments.mutation {
        Some(name) => Some(ElectionMutation::named(name).with_context(|| {
            let names: Vec<&str> = ElectionMutation::all().iter().map(|mutation| mutation.name).collect();
            format!("no mutation {name:?}; there are: {}", names.join(", "))
        })?),
        None => None,
    };
    let default_kind = if arguments.gentle { WorldKind::Gentle } else { WorldKind::Chaos };
    let kind = mutation.map_or(default_kind, |mutation| mutation.kind);
    let outcome = run_seed(seed, kind, mutation, true);
    for line in &outcome.trace {
        println!("{line}");
    }
    match outcome.violation {
        Some(violation) => anyhow::bail!("seed {seed}: {violation}"),
        None => Ok(()),
    }
}

fn find_violation(count: u64, world: impl Fn(u64) -> ElectionOutcome + Sync) -> Option<(u64, String)> {
    let (outcomes, _) =
        parallel::all(parallel::cores(), count, |seed| world(seed).violation, Option::is_some);
    outcomes.into_iter().find_map(|(seed, violation)| Some((seed, violation?)))
}

fn test_mutations() -> anyhow::Result<()> {
    let all = ElectionMutation::all();
    let mut missed = Vec::new();
    for mutation in &all {
        let found =
            find_violation(SEEDS_PER_MUTATION, |seed| run_seed(seed, mutation.kind, Some(*mutation), false));
        if let Some((seed, violation)) = found {
            println!("{:<26} seed {seed:>4}: {violation}", mutation.name);
        } else {
            println!("{:<26} not caught in {SEEDS_PER_MUTATION} seeds", mutation.name);
            missed.push(mutation.name);
        }
    }
    ensure!(missed.is_empty(), "not caught: {}", missed.join(", "));
    println!("{} rules, all caught", all.len());
    Ok(())
}

fn measure_failovers(count: u64) -> anyhow::Result<()> {
    for crash in [false, true] {
        let mut all: Vec<u64> = (0..count).filter_map(|seed| measure_failover(seed, crash)).collect();
        all.sort_unstable();
        let at = |percent: usize| {
            all.get((all.len() * percent / 100).min(all.len().saturating_sub(1))).copied().unwrap_or(0)
        };
        let what = if crash { "a crash, TTL 10 s" } else { "a step-down" };
        println!(
            "after {what}: p50 {:.3} s, p99 {:.3} s, {} times",
            sim::dice::seconds(at(50)),
            sim::dice::seconds(at(99)),
            all.len()
        );
        ensure!(all.len() as u64 == count, "not every leader was followed by another");
    }
    Ok(())
}
