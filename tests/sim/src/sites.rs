//! Two sites whose members run the real protocol, with stores that fail apart (§13).
//!
//! This world is coarser than the one of a single cluster: time advances in ticks, and of all actions only a
//! restore takes time. Like PostgreSQL, its servers compare logs only by timeline and position.

mod actions;
mod agent;
mod drills;
mod faults;
mod judge;
mod log;
mod member;
mod stores;
mod users;
mod volume;
mod world;

use anyhow::{Result, bail, ensure};
use clap::Parser;
use ha::{Rule, Rules};

use crate::parallel;
use judge::Counts;
use world::Pair;

const RULES: &[Rule] = &[
    Rule::ConfirmOrigin,
    Rule::PromoteOutranks,
    Rule::ReplacedSiteStops,
    Rule::ListBeforeLeading,
    Rule::StrandedGetsNoWal,
    Rule::TakeOverAtEnd,
    Rule::WinnerHasFork,
    Rule::RescueBeforeRestore,
    Rule::RestoreBeforePromotion,
    Rule::DrainEachStore,
    Rule::UnreadStoreRefuses,
    Rule::ListBeforeLeaving,
];

/// A run of many seeds fails without these events, because its checks would then show little.
const EXPECTED: [&str; 4] = ["switchovers", "promotions", "rescues", "staged restores"];

#[derive(Parser)]
struct Arguments {
    /// How many seeds to run. A single one prints all that happens.
    #[arg(long, default_value_t = 2000)]
    seeds: u64,
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Switch off each rule for sites in turn, and fail unless a seed notices that.
    #[arg(long)]
    mutations: bool,
    /// Print every seed that fails, not only the first.
    #[arg(long, conflicts_with = "mutations")]
    keep_going: bool,
}

pub fn main(arguments: impl Iterator<Item = String>) -> Result<()> {
    let Arguments { seeds, from, mutations, keep_going } = Arguments::parse_from(arguments);
    let run_all = |rules| {
        let run = |number| {
            Pair::new(from + number, rules, seeds == 1)
                .run()
                .map_err(|why| format!("seed {}: {why}", from + number))
        };
        let (outcomes, _) = parallel::all(parallel::cores(), seeds, run, |it| it.is_err() && !keep_going);
        outcomes.into_iter().map(|(_, outcome)| outcome)
    };
    if mutations {
        for rule in RULES {
            let Some(why) = run_all(Rules::default().without(*rule)).find_map(Result::err) else {
                bail!("no seed needs {rule:?}")
            };
            println!("without {rule:?}, {why}");
        }
        return Ok(());
    }
    let mut total = Counts::new();
    let mut failures = Vec::new();
    for outcome in run_all(Rules::default()) {
        match outcome {
            Ok(counts) => {
                for (what, count) in counts {
                    *total.entry(what).or_default() += count;
                }
            }
            Err(why) => failures.push(why),
        }
    }
    ensure!(failures.is_empty(), "{}\nreplay a seed with --sites --seeds 1 --from SEED", failures.join("\n"));
    let summary: Vec<_> = total.iter().map(|(what, count)| format!("{count} {what}")).collect();
    println!("{seeds} seeds pass, with {}", summary.join(", "));
    ensure!(seeds < 30 || EXPECTED.iter().all(|it| total.contains_key(it)), "the seeds exercise too little");
    Ok(())
}
