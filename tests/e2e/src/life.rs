//! Keeps one cluster for many rounds, in which a seed draws operations and faults, often two at once.
//!
//! Scenarios do one thing to a new cluster, so they miss the faults that need a history or a coincidence.
//! docs/development/life.md explains how to run this test, and how to add to it.

mod clients;
mod counts;
mod dice;
mod draw;
mod entry;
mod expected;
mod handle;
mod judges;
mod rights;
mod round;
mod setup;
mod steps;
mod table;

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use jiff::{SignedDuration, Timestamp};

use crate::world::E2eWorld;
use counts::Counts;
use dice::Dice;
use draw::Draw;
use expected::Expected;
use handle::Life;
use judges::Judges;
use steps::{Round, StepsFile};

const USUAL_ROUNDS: usize = 20;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Decides the first manifest and the rounds. Defaults to a fresh one.
    #[arg(long)]
    seed: Option<u64>,
    /// How many rounds to run. Defaults to 20, or to as many as `--for` allows.
    #[arg(long)]
    rounds: Option<usize>,
    /// Ends with the round that runs after this time, such as 45m.
    #[arg(long = "for", value_name = "DURATION")]
    duration: Option<SignedDuration>,
    /// Replays the rounds in this file, which an earlier run has written.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seed", "rounds", "sites", "only", "tried"])]
    steps: Option<PathBuf>,
    /// Keeps a pair of sites.
    #[arg(long)]
    sites: bool,
    /// Draws only these entries, separated by commas.
    #[arg(long, value_name = "ENTRIES", value_delimiter = ',')]
    only: Vec<String>,
    /// The counts.json of earlier runs. The draw prefers what they have not tried.
    #[arg(long, value_name = "FILE", num_args = 1..)]
    tried: Vec<PathBuf>,
    /// Where to keep the steps, counts and logs. Defaults to a new directory in target/life.
    #[arg(long, value_name = "DIRECTORY")]
    output: Option<PathBuf>,
}

/// Where the rounds come from.
enum RoundSource {
    Drawn(Draw),
    Replayed(std::vec::IntoIter<Round>),
}

/// The rounds of one run: those to come, and those that it has played.
struct Course {
    source: RoundSource,
    length: usize,
    deadline: Option<Instant>,
    played: StepsFile,
    counts: Counts,
}

/// Runs until the last round, a failure, or `interruption`. The faults are ended in each case.
pub(crate) async fn run(
    world: &E2eWorld,
    arguments: &Arguments,
    interruption: impl Future<Output = ()>,
) -> Result<()> {
    let mut course = Course::new(arguments)?;
    let seed = course.played.seed;
    let usual = format!("target/life/{}-{seed}", Timestamp::now().strftime("%Y%m%d-%H%M%S"));
    let directory = arguments.output.clone().unwrap_or_else(|| world.tree.join(usual));
    std::fs::create_dir_all(&directory).with_context(|| format!("create {}", directory.display()))?;
    let life = Life {
        world,
        seed,
        outside: world.namespace("life-clients").await?,
        spared_node: world.node_besides(&[]).await?,
        directory,
        clients: clients::Clients::default(),
        state: setup::draw_first_state(&mut Dice::new(seed), course.played.has_partner).into(),
    };
    life.say(format!("seed {seed}; steps, counts and logs are in {}", life.directory.display()));
    let judges = Judges::default();
    let outcome = tokio::select! {
        outcome = Box::pin(course.live(&life, &judges)) => outcome,
        Err(error) = Box::pin(judges.watch(&life)) => Err(error),
        () = interruption => Err(anyhow::anyhow!("the run was interrupted")),
    };
    life.say(if outcome.is_ok() { "the run has passed" } else { "the run has failed" });
    let outcome = outcome.and(table::end_faults(&life).await.context("end the faults"));
    let outcome = outcome.and(setup::set_zones(world, false).await);
    println!("\n{}", course.counts);
    if outcome.is_err() {
        let file = life.directory.join("steps.txt");
        println!("`cargo xtask life --steps {}` replays:\n\n{}", file.display(), course.played);
    }
    outcome.with_context(|| format!("seed {seed}, round {}", life.expected().round.number))
}

impl Course {
    fn new(arguments: &Arguments) -> Result<Self> {
        let mut played = match &arguments.steps {
            Some(file) => read(file)?.parse()?,
            None => StepsFile {
                seed: arguments.seed.unwrap_or_else(|| rand::random::<u32>().into()),
                has_partner: arguments.sites,
                rounds: Vec::new(),
            },
        };
        let listed = std::mem::take(&mut played.rounds);
        let length = match arguments.rounds {
            Some(rounds) => rounds,
            None if arguments.steps.is_some() => listed.len(),
            None if arguments.duration.is_some() => usize::MAX,
            None => USUAL_ROUNDS,
        };
        let source = if arguments.steps.is_some() {
            RoundSource::Replayed(listed.into_iter())
        } else {
            let mut draw = Draw::new(played.seed, &arguments.only)?;
            for file in &arguments.tried {
                draw.note_tried(serde_json::from_str(&read(file)?).context("parse the counts")?);
            }
            RoundSource::Drawn(draw)
        };
        let deadline = arguments.duration.map(|duration| Instant::now() + duration.unsigned_abs());
        Ok(Self { source, length, deadline, played, counts: Counts::default() })
    }

    async fn live(&mut self, life: &Life<'_>, judges: &Judges) -> Result<()> {
        self.save(&life.directory)?;
        Box::pin(setup::create(life)).await?;
        Box::pin(judges.start(life)).await?;
        Box::pin(judges.judge_round(life, false)).await?;
        for number in 1..=self.length {
            let began = Instant::now();
            let round = self.next_round(&life.expected())?;
            self.played.rounds.push(round);
            self.save(&life.directory)?;
            let effective = Box::pin(round::play(life, number, &round)).await?;
            self.counts.note(&effective);
            let is_last = number == self.length || self.deadline.is_some_and(|end| Instant::now() >= end);
            Box::pin(judges.judge_round(life, is_last)).await?;
            self.counts.rounds_passed = number;
            self.save(&life.directory)?;
            life.say(format!("passed in {} s", began.elapsed().as_secs()));
            if is_last {
                break;
            }
        }
        Ok(())
    }

    fn next_round(&mut self, expected: &Expected) -> Result<Round> {
        let round = match &mut self.source {
            RoundSource::Drawn(draw) => draw.next_round(expected),
            RoundSource::Replayed(rounds) => rounds.next(),
        };
        let round = round.context("none of the chosen operations is possible with this manifest")?;
        ensure!((round.first.entry.may_be_drawn)(expected), "`{round}` needs a round that the file lacks");
        Ok(round)
    }

    /// Saves before and after each round, so that the files also exist if the run is killed.
    fn save(&self, directory: &Path) -> Result<()> {
        std::fs::write(directory.join("steps.txt"), self.played.to_string()).context("write the steps")?;
        let counts = serde_json::to_string_pretty(&self.counts)?;
        std::fs::write(directory.join("counts.json"), counts).context("write the counts")
    }
}

fn read(file: &Path) -> Result<String> {
    std::fs::read_to_string(file).with_context(|| format!("read {}", file.display()))
}
