//! `bench operations` times what users wait for, beside an earlier commit and beside the same work by hand.
//!
//! In each *round*, one commit goes through all operations once. The operations of a *group* share a cluster. Each
//! result is appended to a file as one line of JSON, and what the file already has is not measured again.

mod backups;
mod catalog;
mod data;
mod lifecycle;
mod observer;
mod plugin;
mod report;
mod resources;
mod round;
mod timeline;
mod upgrade;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use serde_json::json;

use self::catalog::{Group, Operation};
use self::data::Size;
pub(crate) use self::report::print_report;
use self::report::{Conditions, OperationLine};
use self::round::Round;
use super::machine::Machine;
use super::peer::Peer;
use super::{ensure_no_other_cluster, line};
use crate::cluster::{Cluster, FORM_TIMEOUT};
use crate::diagnose;
use crate::world::E2eWorld;

const DEPLOY_TIMEOUT: Duration = Duration::from_mins(10);

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The input: 150 MB, or 1.5 GB in ten times as many tables.
    #[arg(long, value_enum, default_value = "small")]
    size: Size,
    /// Draws the rows and the sizes of the tables.
    #[arg(long, default_value_t = 1)]
    seed: u32,
    /// Only these operations, by their names in the table. `role`, `database` and `plugin` stand for all that
    /// begin with that word.
    #[arg(long, value_delimiter = ',', value_parser = catalog::parse_name)]
    only: Vec<String>,
    /// The number of repetitions, including those in the file. Defaults to 3 for the small input and 1 for the large.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=100))]
    reps: Option<u16>,
    /// Earlier commits whose chart, programs and plugin alternate with this checkout.
    #[arg(long, value_delimiter = ',')]
    peer: Vec<String>,
    /// The Cargo profile of this checkout's programs and of a peer's. `rig` builds much faster, and runs slower.
    #[arg(long, default_value = "release", value_parser = ["release", "rig"])]
    profile: String,
    /// Delays the store of the backups by this round trip, in milliseconds.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1000))]
    round_trip: Option<u64>,
    /// Prints all steps of each operation, instead of those around a gap. With `--table`, prints those of the
    /// median repetition.
    #[arg(long)]
    steps: bool,
    /// The result file, to which JSON lines are appended.
    #[arg(long, default_value = "target/bench/operations.jsonl")]
    out: PathBuf,
    /// Only prints the tables for the last build in the file, without measuring.
    #[arg(long)]
    pub(crate) table: bool,
}

pub(crate) async fn run(world: &E2eWorld, arguments: &Arguments) -> Result<()> {
    let machine = Machine::read(world).await;
    let conditions = Conditions {
        commit: machine.commit.clone().unwrap_or_else(|| "unknown".to_owned()),
        profile: arguments.profile.clone(),
        size: arguments.size,
        seed: arguments.seed,
        round_trip_ms: arguments.round_trip,
    };
    let mut installed = Peer::Checkout;
    let measured = Box::pin(alternate(world, arguments, &conditions, &machine, &mut installed)).await;
    report::print_build(arguments, Some(&conditions))?;
    measured.and(install(world, arguments, &Peer::Checkout, &mut installed).await)
}

async fn alternate(
    world: &E2eWorld,
    arguments: &Arguments,
    conditions: &Conditions,
    machine: &Machine,
    installed: &mut Peer,
) -> Result<()> {
    let mut peers = Peer::list(&arguments.peer);
    let reps = arguments.reps.unwrap_or(if arguments.size == Size::Small { 3 } else { 1 });
    for repetition in 1..=usize::from(reps) {
        for peer in &peers {
            let known: Vec<OperationLine> = line::read_and_warn(&arguments.out)?;
            let mut pending = catalog::select(&arguments.only, peer);
            pending.retain(|operation| count_results(&known, conditions, peer, *operation) < repetition);
            println!("{}: {} operations to do in round {repetition} of {reps}", peer.name(), pending.len());
            if pending.is_empty() {
                continue;
            }
            ensure_no_other_cluster(world).await?;
            install(world, arguments, peer, installed).await?;
            Box::pin(wait_for_operator(world)).await?;
            let round = Round::new(world, arguments, conditions, machine, peer, repetition, pending);
            for group in [Group::Lifecycle, Group::Backups, Group::Upgrade] {
                Box::pin(measure_group(&round, group)).await?;
            }
        }
        // The sides take turns at going first, which also saves every second installation.
        peers.reverse();
    }
    Ok(())
}

/// Failures do not count, so the next run repeats them.
fn count_results(
    known: &[OperationLine],
    conditions: &Conditions,
    peer: &Peer,
    operation: Operation,
) -> usize {
    let comparable = known.iter().filter(|line| line.conditions == *conditions);
    comparable.filter(|line| line.is_of(operation, peer.name()) && line.ms.is_some()).count()
}

async fn install(world: &E2eWorld, arguments: &Arguments, peer: &Peer, installed: &mut Peer) -> Result<()> {
    let options = match peer {
        _ if *peer == *installed => return Ok(()),
        Peer::Checkout => Vec::new(),
        Peer::Revision(revision) => {
            vec!["--revision", revision.as_str(), "--profile", arguments.profile.as_str()]
        }
        other => bail!("--peer {} is no commit", other.name()),
    };
    installed.clone_from(peer);
    world.xtask_within(DEPLOY_TIMEOUT, "deploy", &options).await.map(drop)
}

/// A new operator is ready before it holds its Lease. That wait must not count as part of a creation.
async fn wait_for_operator(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("probe").await?;
    let cluster = Cluster::minimal(world, &namespace, &json!({"spec": {"instances": 1}})).await?;
    cluster.wait_until_whole(world, 1, FORM_TIMEOUT).await?;
    world.remove_namespace(&namespace).await
}

/// After a failure, the remaining operations of the group get a new cluster.
async fn measure_group(round: &Round<'_>, group: Group) -> Result<()> {
    let world = round.world;
    loop {
        let before = round.pending_of(group);
        if before.is_empty() {
            return Ok(());
        }
        ensure_no_other_cluster(world).await?;
        let outcome = match group {
            Group::Lifecycle => Box::pin(lifecycle::measure(round)).await,
            Group::Backups => Box::pin(backups::measure(round)).await,
            Group::Upgrade => Box::pin(upgrade::measure(round)).await,
        };
        if let Err(error) = &outcome {
            eprintln!("warning: {error:#}");
            Box::pin(diagnose::dump(world)).await;
        }
        if round.pending_of(group) == before {
            round.give_up(&before, &outcome.err().unwrap_or_else(|| anyhow!("no step measures it")))?;
        }
        for namespace in world.namespaces() {
            world.remove_namespace(&namespace).await?;
        }
    }
}
