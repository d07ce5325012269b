//! The command line of the simulator.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};
use clap::Parser;
use proxy_sim::explore::{Coverage, Plan};
use proxy_sim::mutations;
use session::{Occurrence, Rules};

/// Runs sessions of the proxy against models of clients, PostgreSQL and the agents.
#[derive(Parser)]
#[command(bin_name = "cargo xtask sim --proxy")]
struct Arguments {
    /// How many workloads to run.
    #[arg(long, default_value_t = 200)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Put a fault at every byte, instead of at the end of each message and at one byte inside it.
    #[arg(long)]
    every_byte: bool,
    /// Print the transcript of one case of this seed.
    #[arg(long)]
    seed: Option<u64>,
    #[arg(long, default_value_t = 0, requires = "seed")]
    case: usize,
    /// Switch off each rule in turn. The simulator must then find a violation within `--seeds`.
    #[arg(long)]
    mutations: bool,
    /// Switch off this rule.
    #[arg(long)]
    without: Option<String>,
}

pub(crate) fn run_task() -> Result<()> {
    let arguments = Arguments::parse();
    let coverage = if arguments.every_byte { Coverage::EveryByte } else { Coverage::EveryMessage };
    let rules = arguments.without.as_deref().map_or(Ok(Rules::default()), mutations::without)?;
    let seeds = arguments.from..arguments.from + arguments.seeds;
    if let Some(seed) = arguments.seed {
        println!("{}", Plan::new(seed, coverage, rules).case(arguments.case).transcript());
        Ok(())
    } else if arguments.mutations {
        check_mutations(&seeds)
    } else {
        explore(seeds, coverage, rules)
    }
}

fn explore(seeds: std::ops::Range<u64>, coverage: Coverage, rules: Rules) -> Result<()> {
    let (mut cases, mut carried, mut failed) = (0, 0, 0);
    let mut errors = BTreeMap::<String, u64>::new();
    for seed in seeds.clone() {
        let plan = Plan::new(seed, coverage, rules);
        let result = plan.run(|outcome| {
            cases += 1;
            carried += u64::from(outcome.occurrences.contains(&Occurrence::Carried));
            outcome.errors.iter().for_each(|error| *errors.entry(error.clone()).or_default() += 1);
        });
        if let Err(violation) = result {
            println!("FAIL {}\n  {}", violation.reason, violation.replay);
            if failed == 0 {
                println!("{}", plan.case(violation.case).transcript());
            }
            failed += 1;
        }
    }
    println!(
        "{} workloads, {cases} cases, {carried} carried, errors of the proxy: {errors:?}",
        seeds.count()
    );
    if failed > 0 {
        bail!("{failed} workloads have a violation");
    }
    Ok(())
}

fn check_mutations(seeds: &std::ops::Range<u64>) -> Result<()> {
    let mut unnoticed = Vec::new();
    for &rule in mutations::RULES {
        match mutations::find_violation(rule, seeds.clone()) {
            Some(violation) => {
                let reason = violation.reason.lines().next().unwrap_or_default();
                println!("{rule:?}: {reason:.110}\n  {} --without {rule:?}", violation.replay);
            }
            None => unnoticed.push(rule),
        }
    }
    ensure!(unnoticed.is_empty(), "nothing goes wrong without {unnoticed:?}");
    Ok(())
}
