//! The command line of `matriarch-sim`: runs the simulator of the protocol, or replays an agent's decision
//! log.
//!
//! A *seed* determines one simulated run with random faults. A *mutation* switches off one rule of the
//! protocol, to show that the simulator detects the resulting failure.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::Context;
use clap::Parser;
use ha::Rules;
use sim::faults::FAULTS;
use sim::mutation::{Serves, WorldRules};
use sim::run::run_without;
use sim::{Mutation, SeedKind, mutation_table, parallel, replay, run, scenario};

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
    /// Use asynchronous mode. Checks that there is one primary at a time, that data loss stays within
    /// `maxLag`, and that the cluster recovers (A1, A2, A3).
    #[arg(long)]
    asynchronous: bool,
    /// Let session proxies delay every clean stop of a primary.
    #[arg(long)]
    proxies: bool,
    /// Add spares, reporting members and shadows, which are removed and come back with other roles.
    #[arg(long)]
    pools: bool,
    /// Set `acrossZones`, and lose each zone once the cluster has settled.
    #[arg(long, conflicts_with_all = ["asynchronous", "pools"])]
    zones: bool,
    /// Add a consumer of a logical slot, and a subscription (S9, S10).
    #[arg(long, conflicts_with = "asynchronous")]
    logical: bool,
    /// Ask for major upgrades, with faults after their steps.
    #[arg(long, conflicts_with = "logical")]
    upgrades: bool,
    /// Hurt one volume at a time, and restore etcd.
    #[arg(long, conflicts_with_all = ["upgrades", "pools", "logical", "zones"])]
    volumes: bool,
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

impl Arguments {
    fn command_for(&self, seed: u64) -> String {
        let mut command = format!("cargo xtask sim --seed {seed}");
        for (flag, given) in [
            ("--calm", self.calm),
            ("--asynchronous", self.asynchronous),
            ("--proxies", self.proxies),
            ("--pools", self.pools),
            ("--zones", self.zones),
            ("--logical", self.logical),
            ("--upgrades", self.upgrades),
            ("--volumes", self.volumes),
        ] {
            if given {
                command.extend([" ", flag]);
            }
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
    let mut kind = SeedKind {
        faults: !arguments.calm,
        asynchronous: arguments.asynchronous,
        proxies: arguments.proxies,
        pools: arguments.pools,
        zones: arguments.zones,
        logical: arguments.logical,
        upgrades: arguments.upgrades,
        volumes: arguments.volumes,
        focus: &[],
    };
    let (mut rules, mut world_rules) = (Rules::default(), WorldRules::default());
    for name in arguments.mutation.iter().rev() {
        let mutation = Mutation::named(name).with_context(|| {
            let names: Vec<&str> = Mutation::all().map(|mutation| mutation.name).collect();
            format!("no mutation {name:?}; there are: {}", names.join(", "))
        })?;
        // The loop runs backwards, so that the first mutation on the command line decides `focus`.
        kind.focus = mutation.focus;
        kind.asynchronous |= mutation.asynchronous;
        kind.pools |= mutation.pools;
        kind.zones |= mutation.zones;
        kind.logical |= mutation.logical;
        kind.upgrades |= mutation.upgrades;
        kind.volumes |= mutation.volumes;
        mutation.switch_off(&mut rules, &mut world_rules);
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
    match arguments.seed {
        Some(seed) if arguments.shrink => shrink(seed, rules, world_rules, kind),
        Some(seed) => {
            let outcome = run(seed, rules, world_rules, kind, true);
            println!("{outcome:#?}");
            anyhow::ensure!(outcome.violation.is_none(), "seed {seed} fails");
            Ok(())
        }
        None => seeds(&arguments, rules, world_rules, kind),
    }
}

fn seeds(arguments: &Arguments, rules: Rules, world_rules: WorldRules, kind: SeedKind) -> anyhow::Result<()> {
    let jobs = arguments.jobs.unwrap_or_else(parallel::cores);
    let count = arguments.seeds.unwrap_or(100);
    let (outcomes, processor) = parallel::all(
        jobs,
        count,
        |number| {
            let outcome = run(arguments.from + number, rules, world_rules, kind, false);
            if let Some(violation) = &outcome.violation {
                let seed = arguments.from + number;
                println!("seed {seed}: {violation}; again: {}", arguments.command_for(seed));
            }
            outcome
        },
        |outcome| outcome.violation.is_some() && !arguments.keep_going,
    );
    let sum =
        |value: fn(&sim::SeedOutcome) -> u64| outcomes.iter().map(|(_, outcome)| value(outcome)).sum::<u64>();
    let failed = sum(|outcome| u64::from(outcome.violation.is_some()));
    let hours = sim::dice::seconds(sum(|outcome| outcome.simulated)) / 3600.0;
    println!(
        "{} seeds, {hours:.2} cluster-hours, {} events, {} commits, {} s without any, {} faults, {} elections, {} terms, {failed} failing seeds, {} left with one copy that waits for a human, {} forced promotions; {processor:.0} s of processor time, {:.1} cluster-hours per core-minute",
        outcomes.len(),
        sum(|outcome| outcome.events),
        sum(|outcome| outcome.acknowledged),
        sum(|outcome| outcome.gaps) / sim::dice::SECOND,
        sum(|outcome| outcome.fault_count),
        sum(|outcome| outcome.elections),
        sum(|outcome| outcome.epochs),
        sum(|outcome| u64::from(outcome.waits_for_human)),
        sum(|outcome| outcome.forced),
        hours / (processor / 60.0)
    );
    if kind.volumes {
        let mut excused = std::collections::BTreeMap::new();
        for limit in outcomes.iter().filter_map(|(_, outcome)| outcome.excused) {
            *excused.entry(limit).or_insert(0) += 1;
        }
        println!(
            "{} faults of volumes or etcd; excused seeds: {excused:?}",
            sum(|outcome| outcome.hurt_volumes)
        );
    }
    if kind.logical {
        println!(
            "{} slots failed over, {} blocked, {} rows confirmed",
            sum(|outcome| outcome.logical.slots_failed_over),
            sum(|outcome| outcome.logical.slots_blocked),
            sum(|outcome| outcome.logical.rows_confirmed),
        );
    }
    if kind.upgrades {
        println!(
            "{} upgrades committed, {} of them late, {} reverted, {} elections before a commit and {} just after one, {} conversions discarded, {} former copies replaced",
            sum(|outcome| outcome.upgrades.committed),
            sum(|outcome| outcome.upgrades.late_commits),
            sum(|outcome| outcome.upgrades.reverted),
            sum(|outcome| outcome.upgrades.elections_before_commit),
            sum(|outcome| outcome.upgrades.elections_after_commit),
            sum(|outcome| outcome.upgrades.conversions_discarded),
            sum(|outcome| outcome.upgrades.former_copies_replaced),
        );
    }
    if kind.pools {
        println!(
            "{} leading spares removed, {} passive members started while the record named them, {} spools trimmed, {} shadows cloned anew, {} advances",
            sum(|outcome| outcome.pools.leading_spares_removed),
            sum(|outcome| outcome.pools.passive_while_named),
            sum(|outcome| outcome.pools.spools_trimmed),
            sum(|outcome| outcome.pools.shadows_recloned),
            sum(|outcome| outcome.pools.advances),
        );
    }
    anyhow::ensure!(
        failed == 0,
        "the command beside a failing seed replays it, and finds the faults that matter with --shrink"
    );
    Ok(())
}

fn digests(arguments: &Arguments, kind: SeedKind) {
    let (jobs, count) = (arguments.jobs.unwrap_or_else(parallel::cores), arguments.seeds.unwrap_or(100));
    let (digests, _) =
        parallel::all(jobs, count, |number| sim::run::digest(arguments.from + number, kind), |_| false);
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
