//! Runs the mutations and builds the table of results. A mutation switches off one rule of the protocol, to
//! show that the rule is needed.
//!
//! Each seed gives one simulated run. Each rule has one of three purposes:
//! - Safety: with the rule off, some seed must violate an invariant.
//! - Redundancy: the rule backs up another rule, its *main rule*. Some seed must fail with both rules off,
//!   but pass with only the main rule off.
//! - Progress: with the rule off, the same seeds must have more downtime or use more epochs (`Cost`).
//!
//! Switching off a single redundancy or progress rule must never lose data.

use std::fmt::Write;

use ha::{Rules, WhenShort};

use crate::mutation::{Cost, Mutation, Serves, WorldRules};
use crate::run::{SeedKind, SeedOutcome, prepared, run};

const BEGIN: &str = "<!-- mutations:begin -->";
const END: &str = "<!-- mutations:end -->";
/// How many seeds must run without a safety violation when a redundancy or progress rule is switched off.
const COMPARED_SEEDS: u64 = 150;
/// How many more seeds the function `safety` tries after a seed has stalled the cluster without loss (L1).
const EXTRA_SEEDS: u64 = 150;

/// The number of seeds tried, and the text of the violation.
type Caught = (u64, String);

#[derive(Debug)]
pub struct Row {
    pub mutation: &'static Mutation,
    /// The violation that was found. For a redundancy rule, it was found with the main rule off as well.
    pub caught: Option<Caught>,
    /// The text for the table's column "caught by", for a redundancy or progress rule.
    shown: String,
    /// Set if the result contradicts the mutation's declared purpose.
    pub wrong: Option<String>,
}

impl Row {
    fn markdown(&self) -> String {
        let (by, seeds) = match &self.caught {
            Some((seeds, violation)) => (invariant(violation).to_owned(), seeds.to_string()),
            None => (String::from("none"), String::from("–")),
        };
        let by = if self.shown.is_empty() { by } else { self.shown.clone() };
        format!("| `{}` | {} | {by} | {seeds} |", self.mutation.name, self.mutation.what)
    }

    pub fn line(&self) -> String {
        let mut line = format!("{:<26}", self.mutation.name);
        if let Some((seeds, violation)) = &self.caught {
            let violation: String = violation.chars().take(90).collect();
            let _ = write!(line, " seeds {seeds:>5}  {violation}");
        }
        if !self.shown.is_empty() {
            let _ = write!(line, " {}", self.shown);
        }
        if let Some(wrong) = &self.wrong {
            let _ = write!(line, " WRONG: {wrong}");
        }
        line
    }
}

/// The name of the violated invariant, such as `L1`.
fn invariant(violation: &str) -> &str {
    violation.split(':').next().unwrap_or_default()
}

/// Whether a safety invariant was violated. The names of liveness invariants start with `L` (L1 to L4).
fn is_loss(violation: &str) -> bool {
    !violation.starts_with('L')
}

fn run_with_all_rules(seed: u64, kind: SeedKind) -> SeedOutcome {
    run(seed, Rules::default(), WorldRules::default(), kind, false)
}

/// Tests the mutation against its declared purpose, with seeds starting at `from`.
pub fn examine(mutation: &'static Mutation, from: u64, seeds: u64) -> Row {
    match mutation.serves {
        Serves::Safety => safety(mutation, from, seeds),
        Serves::Redundancy(behind) => redundancy(mutation, behind, from, seeds),
        Serves::Progress(cost) => progress(mutation, cost, from),
    }
}

/// Finds a seed that fails without the rule and passes with it.
fn safety(mutation: &'static Mutation, from: u64, seeds: u64) -> Row {
    let (rules, world_rules) = mutation.rules();
    let kind = mutation.kind();
    let row = |caught: Option<Caught>| {
        let wrong = caught.is_none().then(|| String::from("nothing misses it"));
        Row { mutation, caught, shown: String::new(), wrong }
    };
    // If a seed only stalls (L1), keep searching for a while, because another seed may lose data.
    let mut stands_still: Option<Caught> = None;
    for seed in from..from.saturating_add(seeds) {
        if stands_still.as_ref().is_some_and(|(after, _)| seed - from >= after + EXTRA_SEEDS) {
            break;
        }
        // A seed that fails with every rule on says nothing about this rule.
        if let Some(violation) = run(seed, rules, world_rules, kind, false).violation
            && run_with_all_rules(seed, kind).violation.is_none()
        {
            let loses = is_loss(&violation);
            let caught = (seed - from + 1, violation);
            if loses || mutation.stands_still {
                return row(Some(caught));
            }
            stands_still.get_or_insert(caught);
        }
    }
    row(stands_still)
}

/// `behind` names the main rule. Finds the first seed that fails when both the main rule and the mutation's
/// rule are off, but passes when only the main rule is off.
fn redundancy(mutation: &'static Mutation, behind: &'static str, from: u64, seeds: u64) -> Row {
    let kind = mutation.kind();
    let (rules, world_rules) = mutation.rules();
    let Some(other) = Mutation::named(behind) else {
        let wrong = Some(format!("there is no rule {behind}"));
        return Row { mutation, caught: None, shown: String::new(), wrong };
    };
    let (mut neither, mut neither_world) = (rules, world_rules);
    other.switch_off(&mut neither, &mut neither_world);
    let (other_rules, other_world) = other.rules();
    let (mut caught, mut wrong, mut still) = (None, None, None);
    for seed in from..from.saturating_add(seeds) {
        if seed - from >= COMPARED_SEEDS && caught.is_some() {
            break;
        }
        let alone = run(seed, rules, world_rules, kind, false).violation;
        if let Some(violation) = alone.filter(|_| run_with_all_rules(seed, kind).violation.is_none()) {
            if is_loss(&violation) {
                wrong = Some(format!("seed {seed} misses it alone: {violation}"));
                break;
            }
            still.get_or_insert((seed - from + 1, violation));
            continue;
        }
        if caught.is_none()
            && let Some(violation) = run(seed, neither, neither_world, kind, false).violation
            && is_loss(&violation)
            && run(seed, other_rules, other_world, kind, false).violation.is_none()
        {
            caught = Some((seed - from + 1, violation));
        }
    }
    let alone = still.map_or_else(
        || String::from("none"),
        |(seeds, violation)| format!("{} alone after {seeds}", invariant(&violation)),
    );
    let mut shown = format!("{alone}: redundancy");
    match &caught {
        Some((_, violation)) => {
            let _ = write!(shown, ". Without `{behind}` as well: {}", invariant(violation));
        }
        None => wrong = wrong.or_else(|| Some(format!("nothing misses it and {behind}"))),
    }
    Row { mutation, caught, shown, wrong }
}

/// Runs the same seeds with and without the rule. Without the rule, `cost` must rise, but safety must hold.
fn progress(mutation: &'static Mutation, cost: Cost, from: u64) -> Row {
    let kind = mutation.kind();
    let (rules, world_rules) = mutation.rules();
    let (mut with, mut without) = (Sum::default(), Sum::default());
    let mut wrong = None;
    // `focus` lists the faults that matter to this mutation. If there are any, use only even seeds, because
    // those seeds inject no other faults.
    let step = if kind.focus.is_empty() { 1 } else { 2 };
    let seeds = (0..).map(|number| from.next_multiple_of(step) + number * step);
    // Under `block`, most gaps are waits for a missing standby, which no rule can shorten.
    let shows_cost = |seed: &u64| {
        cost != Cost::Gaps
            || prepared(*seed, rules, world_rules, kind, false).settings.when_short == WhenShort::Continue
    };
    for (seed, _) in seeds.filter(shows_cost).zip(0..COMPARED_SEEDS) {
        let (kept, missing) = (run_with_all_rules(seed, kind), run(seed, rules, world_rules, kind, false));
        if let Some(violation) = missing.violation.as_ref().filter(|_| kept.violation.is_none())
            && is_loss(violation)
        {
            wrong = Some(format!("seed {seed} misses it: {violation}"));
            break;
        }
        with.add(&kept);
        without.add(&missing);
    }
    let (kept, missing) = (with.of(cost), without.of(cost));
    // Require an increase of more than 10 %. Over this many seeds, chance alone causes less than that.
    if wrong.is_none() && missing * 10 <= kept * 11 {
        wrong = Some(format!("it saves nothing: {with:?} with it, {without:?} without"));
    }
    let what = match cost {
        Cost::Gaps => "s without acknowledgements",
        Cost::Epochs => "terms",
    };
    let still = without.still.as_deref().map_or("none", invariant);
    let shown = format!("{still}: progress. {kept} {what} in {COMPARED_SEEDS} worlds, {missing} without it");
    Row { mutation, caught: None, shown, wrong }
}

#[derive(Debug, Default)]
struct Sum {
    gaps: u64,
    epochs: u64,
    elections: u64,
    human: u64,
    still: Option<String>,
}

impl Sum {
    fn add(&mut self, outcome: &SeedOutcome) {
        self.gaps += outcome.gaps / crate::dice::SECOND;
        self.epochs += outcome.epochs;
        self.elections += outcome.elections;
        self.human += u64::from(outcome.waits_for_human);
        if self.still.is_none() {
            self.still.clone_from(&outcome.violation);
        }
    }

    fn of(&self, cost: Cost) -> u64 {
        match cost {
            Cost::Gaps => self.gaps,
            Cost::Epochs => self.epochs,
        }
    }
}

pub fn markdown(rows: &[Row]) -> String {
    let mut table = String::from(
        "| rule switched off | what that means | caught by | seeds needed |\n|---|---|---|---|\n",
    );
    for row in rows {
        let _ = writeln!(table, "{}", row.markdown());
    }
    table
}

/// Returns `document` with `table` between `BEGIN` and `END`. Appends the table if those markers are missing.
pub fn with_table(document: &str, table: &str) -> String {
    let block = format!("{BEGIN}\n\n{table}\n{END}");
    match (document.find(BEGIN), document.find(END)) {
        (Some(begin), Some(end)) if begin < end => {
            let (before, after) = (&document[..begin], &document[end + END.len()..]);
            format!("{before}{block}{after}")
        }
        _ => format!("{}\n\n## Every rule is needed\n\n{block}\n", document.trim_end()),
    }
}
