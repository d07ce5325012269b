//! Two sites whose members run the real protocol, with late and withheld files (§13).
//!
//! This world is coarser than the one of a single cluster: time advances in ticks, an action takes no time, and an
//! archive holds whole logs. Like PostgreSQL, its servers compare logs only by timeline and position.

mod actions;
mod faults;
mod judge;
mod log;
mod member;
mod stores;
mod world;

use anyhow::{Result, bail, ensure};
use clap::Parser;
use ha::{Rule, Rules};

use crate::parallel;
use world::Pair;

const RULES: [Rule; 8] = [
    Rule::ConfirmOrigin,
    Rule::PromoteOutranks,
    Rule::ReplacedSiteStops,
    Rule::ListBeforeLeading,
    Rule::StrandedGetsNoWal,
    Rule::TakeOverAtEnd,
    Rule::WinnerHasFork,
    Rule::RescueBeforeRestore,
];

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
}

pub fn main(arguments: impl Iterator<Item = String>) -> Result<()> {
    let Arguments { seeds, from, mutations } = Arguments::parse_from(arguments);
    let run_all = |rules| {
        let run = |number| {
            Pair::new(from + number, rules, seeds == 1)
                .run()
                .map_err(|why| format!("seed {}: {why}", from + number))
        };
        parallel::all(parallel::cores(), seeds, run, Result::is_err)
            .0
            .into_iter()
            .map(|(_, outcome)| outcome)
            .collect::<Result<Vec<_>, _>>()
    };
    if mutations {
        for rule in RULES {
            let Err(why) = run_all(Rules::default().without(rule)) else { bail!("no seed needs {rule:?}") };
            println!("without {rule:?}, {why}");
        }
        return Ok(());
    }
    let counts = run_all(Rules::default())
        .map_err(|why| anyhow::anyhow!("{why}; replay it with --sites --seeds 1 --from SEED"))?;
    let [switchovers, promotions, rescues] =
        [0, 1, 2].map(|kind| counts.iter().map(|it| it[kind]).sum::<usize>());
    println!(
        "{seeds} seeds pass, with {switchovers} switchovers, {promotions} promotions and {rescues} rescues"
    );
    ensure!(seeds < 50 || switchovers.min(promotions).min(rescues) > 0, "the seeds exercise too little");
    Ok(())
}
