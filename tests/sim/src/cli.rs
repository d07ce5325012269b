//! The command line of `matriarch-sim`: runs the simulator of the protocol, or replays an agent's decision
//! log.
//!
//! A *seed* determines one simulated run with random faults. A *mutation* switches off one rule of the
//! protocol, to show that the simulator detects the resulting failure.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::Parser;
use ha::Rules;
use sim::faults::FAULTS;
use sim::mutation::{Serves, WorldRules};
use sim::run::run_without;
use sim::summary::Summary;
use sim::{Feature, Features, Mutation, SeedKind, mutation_table, parallel, replay, run, scenario};

const DEFAULT_SEEDS: u64 = 100;
/// How many seeds are tried before a mutation counts as undetected.
const MUTATION_SEEDS: u64 = 600;

/// Seeded simulator of the protocol.
#[derive(Debug, Parser)]
#[allow(clippy::struct_excessive_bools, reason = "switches of a command line")]
#[command(name = "matriarch-sim")]
struct Arguments {
    /// How many seeds to run.
    #[arg(long)]
    seeds: Option<u64>,
    /// Begin no more seeds after this time, such as 90s, 20m or 2h.
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration)]
    #[arg(conflicts_with_all = ["seed", "mutations", "digest"])]
    duration: Option<Duration>,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Replay one seed with a readable trace.
    #[arg(long)]
    seed: Option<u64>,
    /// With --seed: find a small set of faults with which the seed still fails, and print it.
    #[arg(long)]
    shrink: bool,
    /// Apply these mutations. Each switches off one rule of the protocol.
    #[arg(long, value_delimiter = ',')]
    mutation: Vec<String>,
    /// Run each mutation in turn and report which invariant fails. Use --mutation to run only some.
    #[arg(long)]
    mutations: bool,
    /// With --mutations: print the results as a Markdown table.
    #[arg(long)]
    markdown: bool,
    /// With --mutations: write the table of results into --document.
    #[arg(long)]
    write: bool,
    /// With --mutations: fail if the table in --document is out of date.
    #[arg(long)]
    check: bool,
    /// With --mutations: test only the safety rules, which need few seeds.
    #[arg(long)]
    safety: bool,
    /// The document that holds the table of mutations.
    #[arg(long, default_value = "docs/development/protocol-tests.md")]
    document: PathBuf,
    /// Replay an agent's decision log and check that this code makes the same decisions.
    #[arg(long, value_name = "FILE")]
    replay: Option<PathBuf>,
    /// Run one scenario and print its transcript.
    #[arg(long, value_name = "FILE")]
    scenario: Option<PathBuf>,
    /// Inject no faults. Checks that the leader never changes and an idle cluster writes nothing (L2, L3).
    #[arg(long)]
    calm: bool,
    /// Give every world these features.
    #[arg(long, value_name = "FEATURES", value_delimiter = ',')]
    with: Vec<Feature>,
    /// Let each seed draw its features.
    #[arg(long, conflicts_with_all = ["with", "mutation", "mutations"])]
    mixed: bool,
    /// With --mixed: fail unless each allowed pair of features has this many unexcused seeds.
    #[arg(long, value_name = "SEEDS", conflicts_with_all = ["seed", "mutations", "digest"])]
    per_pair: Option<u64>,
    /// Inject these kinds of faults much more often.
    #[arg(long, value_delimiter = ',', value_parser = FAULTS.map(|(name, ..)| name))]
    focus: Vec<String>,
    /// Print a digest of each seed's events, to compare two runs.
    #[arg(long, conflicts_with = "mutation")]
    digest: bool,
    /// Continue after the first failing seed.
    #[arg(long)]
    keep_going: bool,
    /// The number of threads. Defaults to the number of cores.
    #[arg(long)]
    jobs: Option<usize>,
}

fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    let in_unit = |(unit, seconds)| text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(seconds);
    let seconds = [('s', 1), ('m', 60), ('h', 3600)].into_iter().find_map(in_unit);
    seconds.map(Duration::from_secs).ok_or("write a whole number and a unit, such as 90s, 20m or 2h")
}

impl Arguments {
    fn kind_of(&self, seed: u64, common: SeedKind) -> SeedKind {
        if self.mixed { SeedKind { features: Features::draw(seed), ..common } } else { common }
    }

    /// The command that replays a seed. It names the features, so it stays valid when the draw changes.
    fn command_for(&self, seed: u64, features: Features) -> String {
        let mut command = format!("cargo xtask sim --seed {seed}");
        if self.calm {
            command.push_str(" --calm");
        }
        if features != Features::NONE {
            command.extend([" --with ", &features.to_string()]);
        }
        for (flag, names) in [("--mutation", &self.mutation), ("--focus", &self.focus)] {
            if !names.is_empty() {
                command.extend([" ", flag, " ", &names.join(",")]);
            }
        }
        command
    }
}

pub(crate) fn run_task() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    if let Some(file) = &arguments.replay {
        let text = std::fs::read_to_string(file).with_context(|| format!("reading {}", file.display()))?;
        println!("{}", replay::replay(&text)?);
        return Ok(());
    }
    if let Some(file) = &arguments.scenario {
        let text = std::fs::read_to_string(file).with_context(|| format!("reading {}", file.display()))?;
        print!("{}", scenario::transcript(&text)?);
        return Ok(());
    }
    if arguments.mutations {
        return mutations(&arguments);
    }
    let mut kind = SeedKind { faults: !arguments.calm, ..SeedKind::with(&arguments.with) };
    let mut rules = Rules::default();
    let mut world_rules = WorldRules::default();
    for name in arguments.mutation.iter().rev() {
        let mutation = Mutation::named(name).with_context(|| {
            let names: Vec<&str> = Mutation::all().map(|mutation| mutation.name).collect();
            format!("no mutation {name:?}; there are: {}", names.join(", "))
        })?;
        // The loop runs backwards, so that the first mutation on the command line decides `focus`.
        kind.focus = mutation.focus;
        kind.features = kind.features.union(mutation.needs);
        mutation.switch_off(&mut rules, &mut world_rules);
    }
    if let Some(why) = kind.features.conflict() {
        anyhow::bail!("no world has the features {}, because {why}", kind.features);
    }
    if !arguments.focus.is_empty() {
        let chosen =
            FAULTS.iter().map(|(name, ..)| *name).filter(|name| arguments.focus.iter().any(|f| f == name));
        // Leaked, because the list is needed until the program exits.
        kind.focus = Vec::leak(chosen.collect());
    }
    if arguments.digest {
        digests(&arguments, kind);
        return Ok(());
    }
    let Some(seed) = arguments.seed else { return seeds(&arguments, rules, world_rules, kind) };
    let kind = arguments.kind_of(seed, kind);
    if arguments.shrink {
        return shrink(seed, rules, world_rules, kind);
    }
    let outcome = run(seed, rules, world_rules, kind, true);
    println!("{outcome:#?}");
    anyhow::ensure!(outcome.violation.is_none(), "seed {seed} fails");
    Ok(())
}

fn seeds(arguments: &Arguments, rules: Rules, world_rules: WorldRules, kind: SeedKind) -> anyhow::Result<()> {
    let jobs = arguments.jobs.unwrap_or_else(parallel::cores);
    let default_count = if arguments.duration.is_some() { u32::MAX.into() } else { DEFAULT_SEEDS };
    let started = Instant::now();
    let is_over = || arguments.duration.is_some_and(|duration| started.elapsed() >= duration);
    let (outcomes, processor_seconds) = parallel::all(
        jobs,
        arguments.seeds.unwrap_or(default_count),
        |number| {
            let seed = arguments.from + number;
            let outcome = run(seed, rules, world_rules, arguments.kind_of(seed, kind), false);
            if let Some(violation) = &outcome.violation {
                println!(
                    "seed {seed}: {violation}; again: {}",
                    arguments.command_for(seed, outcome.features)
                );
            }
            // The test runner ends a test that prints nothing for long.
            if (number + 1).is_multiple_of(1000) {
                println!("{} seeds after {:.0?}", number + 1, started.elapsed());
            }
            outcome
        },
        |outcome| is_over() || (outcome.violation.is_some() && !arguments.keep_going),
    );
    let outcomes = outcomes.into_iter().map(|(_, outcome)| outcome).collect();
    let summary = Summary { outcomes, processor_seconds };
    println!("{}", summary.lines().join("\n"));
    if arguments.mixed {
        println!("{}", summary.pair_lines().join("\n"));
    }
    anyhow::ensure!(
        summary.failed() == 0,
        "the command beside a failing seed replays it, and finds the faults that matter with --shrink"
    );
    let least = arguments.per_pair.unwrap_or(0);
    let rare: Vec<_> = Features::allowed_pairs().filter(|pair| summary.unexcused(*pair) < least).collect();
    anyhow::ensure!(
        rare.is_empty(),
        "the pairs {rare:?} have fewer than {least} unexcused seeds: run more seeds, or narrow the excuses"
    );
    Ok(())
}

fn digests(arguments: &Arguments, kind: SeedKind) {
    let jobs = arguments.jobs.unwrap_or_else(parallel::cores);
    let count = arguments.seeds.unwrap_or(DEFAULT_SEEDS);
    let digest_of = |seed| sim::run::digest(seed, arguments.kind_of(seed, kind));
    let (digests, _) = parallel::all(jobs, count, |number| digest_of(arguments.from + number), |_| false);
    for (number, digest) in digests {
        println!("{} {digest:016x}", arguments.from + number);
    }
}

/// Finds a small set of faults with which the seed still fails. Skips faults in batches of decreasing size.
fn shrink(seed: u64, rules: Rules, world_rules: WorldRules, kind: SeedKind) -> anyhow::Result<()> {
    let whole = run_without(seed, rules, world_rules, kind, &BTreeSet::new(), false);
    let violation = whole.violation.with_context(|| format!("seed {seed} passes: nothing to shrink"))?;
    println!("seed {seed} with {} faults: {violation}", whole.fault_count);
    let mut skip = BTreeSet::new();
    let mut size = whole.fault_count.div_ceil(2).max(1);
    loop {
        let mut first = 1;
        let mut smaller = false;
        while first <= whole.fault_count {
            let mut tried = skip.clone();
            tried.extend(first..(first + size).min(whole.fault_count + 1));
            if tried.len() > skip.len()
                && run_without(seed, rules, world_rules, kind, &tried, false).violation.is_some()
            {
                skip = tried;
                smaller = true;
            }
            first += size;
        }
        if size == 1 && !smaller {
            break;
        }
        size = size.div_ceil(2);
    }
    skip.insert(u64::MAX);
    let least = run_without(seed, rules, world_rules, kind, &skip, false);
    println!("fails with {} of them: {}", least.faults.len(), least.violation.unwrap_or_default());
    for fault in &least.faults {
        println!("{fault}");
    }
    Ok(())
}

fn mutations(arguments: &Arguments) -> anyhow::Result<()> {
    let jobs = arguments.jobs.unwrap_or_else(parallel::cores);
    let chosen = |mutation: &&Mutation| {
        (arguments.mutation.is_empty() || arguments.mutation.iter().any(|name| name == mutation.name))
            && (!arguments.safety || mutation.serves == Serves::Safety)
    };
    let all: Vec<&'static Mutation> = Mutation::all().filter(chosen).collect();
    let whole = arguments.mutation.is_empty() && !arguments.safety;
    anyhow::ensure!(!(arguments.write || arguments.check) || whole, "the table is one of all rules");
    let (rows, _) = parallel::all(
        jobs,
        all.len() as u64,
        |number| {
            let mutation = usize::try_from(number).ok().and_then(|number| all.get(number).copied())?;
            let row =
                mutation_table::examine(mutation, arguments.from, arguments.seeds.unwrap_or(MUTATION_SEEDS));
            if !arguments.markdown {
                println!("{}", row.line());
            }
            Some(row)
        },
        |_| false,
    );
    let rows: Vec<_> = rows.into_iter().filter_map(|(_, row)| row).collect();
    let table = mutation_table::markdown(&rows);
    if arguments.markdown {
        print!("{table}");
    }
    if arguments.write {
        let document = std::fs::read_to_string(&arguments.document).unwrap_or_default();
        std::fs::write(&arguments.document, mutation_table::with_table(&document, &table))?;
    }
    let wrong: Vec<String> = rows
        .iter()
        .filter_map(|row| Some(format!("{}: {}", row.mutation.name, row.wrong.as_ref()?)))
        .collect();
    anyhow::ensure!(wrong.is_empty(), "not as they are said to be:\n{}", wrong.join("\n"));
    if arguments.check {
        let document = std::fs::read_to_string(&arguments.document)?;
        let same = mutation_table::with_table(&document, &table) == document;
        anyhow::ensure!(same, "the table in the document is another one: run again with --write");
    }
    let of_safety = rows.iter().filter(|row| row.mutation.serves == Serves::Safety).count();
    println!("{} rules, {of_safety} caught by an invariant", rows.len());
    Ok(())
}
