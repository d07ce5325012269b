//! The command line of `matriarch-model`, which searches all states of the protocol within a bound (limits on
//! members, epochs, crashes and so on). It can also run mutations: searches with one rule switched off.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result};
use clap::Parser;
use model::{Bound, ModelMutation, SearchResult, Transitions, check, transitions};

/// Checks the protocol exhaustively within small bounds. A bound is a named set of limits on members, epochs
/// and crashes. By default, uses the bounds that are fast enough for tests.
#[derive(Parser)]
#[allow(clippy::struct_excessive_bools, reason = "a command line: one switch each")]
struct Arguments {
    /// Checks only this bound, however large it is.
    #[arg(long)]
    bound: Option<String>,
    /// Lists the bounds and the properties that a search checks.
    #[arg(long)]
    list: bool,
    /// Switches off each rule in turn, and checks that the search finds a violation where one is expected.
    #[arg(long)]
    mutations: bool,
    /// Switches this rule off.
    #[arg(long, value_name = "RULE")]
    mutate: Option<String>,
    /// Prints every transition between member phases that occurs within the bound. The output has the format
    /// of the state diagram in `docs/development/protocol.md`.
    #[arg(long)]
    transitions: bool,
    /// Stops after about this many steps. An incomplete search proves nothing.
    #[arg(long, value_name = "STEPS")]
    most: Option<usize>,
    /// Searches depth first, with a tenth of the memory. Paths to a violation get long, and the `depth`
    /// column of the output is meaningless.
    #[arg(long)]
    frugal: bool,
}

pub(crate) fn main() -> Result<ExitCode> {
    let arguments = Arguments::parse();
    if arguments.list {
        print_bounds();
        return Ok(ExitCode::SUCCESS);
    }
    if arguments.mutations {
        return check_mutations();
    }
    let mut bounds: Vec<Bound> = match &arguments.bound {
        Some(name) => vec![Bound::named(name).with_context(|| format!("no bound is called {name}"))?],
        None => Bound::all().into_iter().filter(|bound| bound.affordable).collect(),
    };
    if arguments.transitions {
        for (from, to) in bounds.into_iter().flat_map(transitions).collect::<Transitions>() {
            println!("{from:?} --> {to:?}");
        }
        return Ok(ExitCode::SUCCESS);
    }
    if let Some(name) = &arguments.mutate {
        let mutation = ModelMutation::named(name).with_context(|| format!("no rule is called {name}"))?;
        bounds = bounds.into_iter().map(|bound| mutation.apply(bound)).collect();
    }
    println!(
        "| bound | members | epochs | w | when short | crashes | commits | changes | unique states | steps | depth | calls of decide | seconds |"
    );
    println!("|---|---|---|---|---|---|---|---|---|---|---|---|---|");
    let (mut proved, mut states) = (true, 0);
    for (bound, result) in
        search_in_parallel(bounds, |bound| check(bound.clone(), arguments.most, arguments.frugal))
    {
        states += result.states;
        println!("{}", table_row(&bound, &result));
        print_failures(&result);
        proved &= result.broken.is_none() && result.unreached.is_empty() && !result.cut;
    }
    println!();
    let summary = if proved { "every invariant holds in each of them" } else { "NOT PROVED" };
    println!("{states} unique states, {summary}");
    Ok(if proved { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Runs the searches on all cores and returns the results in order. Starts at the end of `searches`, where
/// the largest searches are. Each search uses one thread, so that its counts are reproducible.
fn search_in_parallel<T: Send, R: Send>(searches: Vec<T>, search: impl Fn(&T) -> R + Sync) -> Vec<(T, R)> {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let threads = cores.min(searches.len());
    let (queue, done) = (Mutex::new(searches.into_iter().enumerate()), Mutex::new(BTreeMap::new()));
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next_back();
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some((index, input)) = next() {
                    let result = search(&input);
                    done.lock().unwrap_or_else(PoisonError::into_inner).insert(index, (input, result));
                }
            });
        }
    });
    done.into_inner().unwrap_or_else(PoisonError::into_inner).into_values().collect()
}

fn table_row(bound: &Bound, result: &SearchResult) -> String {
    format!(
        "| {} | {} | {} | {} | {:?} | {} | {} | {} | {} | {} | {} | {} | {:.1} |",
        bound.name,
        bound.members,
        bound.epochs,
        bound.acks,
        bound.when_short,
        bound.crashes,
        bound.writes,
        bound.changes,
        result.states,
        result.steps,
        result.depth,
        result.decisions,
        result.took.as_secs_f64()
    )
}

fn print_failures(result: &SearchResult) {
    if let Some((rule, steps)) = &result.broken {
        println!("\nBROKEN: {rule}, after {} steps:", steps.len());
        for (n, step) in steps.iter().enumerate() {
            println!("{:>3} {step}", n + 1);
        }
        return;
    }
    for goal in &result.unreached {
        println!("\nNEVER REACHED: {goal}");
    }
    if result.cut {
        println!("\nCUT SHORT: not every state was seen");
    }
}

fn print_bounds() {
    for bound in Bound::all() {
        println!(
            "{:14} {} members, {} epochs, w = {}, {:?}, {} crashes, {} commits, {} changes, {} attempts to upgrade{}",
            bound.name,
            bound.members,
            bound.epochs,
            bound.acks,
            bound.when_short,
            bound.crashes,
            bound.writes,
            bound.changes,
            bound.attempts,
            if bound.affordable { "" } else { " (only when asked for)" }
        );
    }
    println!();
    for property in model::check::properties() {
        println!("{:?}: {}", property.expectation, property.name);
    }
}

fn check_mutations() -> Result<ExitCode> {
    println!("| rule switched off | what | caught by | bound | unique states until then | steps to it |");
    println!("|---|---|---|---|---|---|");
    let (mut caught, mut wrong) = (0, Vec::new());
    let mut searches = Vec::new();
    for mutation in ModelMutation::ALL {
        for name in mutation.bound.map_or_else(|| vec!["two", "three"], |name| vec![name]) {
            let bound = Bound::named(name).with_context(|| format!("no bound is called {name}"))?;
            searches.push((mutation, mutation.apply(bound)));
        }
    }
    for ((mutation, bound), result) in
        search_in_parallel(searches, |(_, bound)| check(bound.clone(), None, false))
    {
        let by = result
            .broken
            .as_ref()
            .map(|(rule, steps)| (rule.split_once(' ').map_or(*rule, |(number, _)| number), steps.len()));
        caught += usize::from(by.is_some());
        if by.is_some() != mutation.bound.is_some() {
            wrong.push(mutation.name);
        }
        let (rule, steps) = by.map_or(("–", "–".to_owned()), |(rule, steps)| (rule, steps.to_string()));
        println!(
            "| {} | {} | {rule} | {} | {} | {steps} |",
            mutation.name, mutation.what, bound.name, result.states
        );
    }
    println!();
    if wrong.is_empty() {
        println!(
            "{caught} rules cause a violation when they are off; the others serve progress, or another rule backs them up"
        );
        Ok(ExitCode::SUCCESS)
    } else {
        println!("NOT AS STATED: {}", wrong.join(", "));
        Ok(ExitCode::FAILURE)
    }
}
