//! Runs the *series* of the failover benchmark. Each has all selected faults on one system. A
//! series runs in rounds. Each round has one repetition (one measurement) of every fault.
//!
//! Repetitions that are already in the result file are skipped. After a failed repetition the system is
//! recreated, and the series goes on. If two attempts in a row fail to cause a fault, the series ends.

use std::path::Path;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::line::{self, ResultLine};
use super::machine::Machine;
use super::patroni::{Fastest, Patroni, Recommended};
use super::peer::Peer;
use super::plain::Plain;
use super::repetition::{self, Conditions};
use super::slices;
use super::system::{Matriarch, System, form_whole};
use super::{Arguments, ensure_no_other_cluster};
use crate::cluster::FORM_TIMEOUT;
use crate::diagnose;
use crate::faults::{self, Fault, FaultSequence};
use crate::world::E2eWorld;

/// The peers take turns after this many rounds, because a machine's speed drifts.
const BLOCK: u32 = 5;

/// Measures all peers, one cluster at a time. Returns the name of the build.
pub(crate) async fn alternate(
    world: &E2eWorld,
    faults: &[Fault],
    settings: &Value,
    arguments: &Arguments,
) -> Result<String> {
    let machine = Machine::read(world).await;
    let build = format!("{} {}", machine.commit.as_deref().unwrap_or("unknown"), arguments.profile);
    let conditions = |peer: &Peer| Conditions {
        peer: peer.name().to_owned(),
        build: build.clone(),
        logs: arguments.out.with_extension("logs"),
        // `--settings` patches our manifest.
        settings: if matches!(peer, Peer::Checkout | Peer::Revision(_)) {
            settings.clone()
        } else {
            json!({})
        },
        slice_changes: arguments.slice_changes,
        away: arguments.away,
        lasts: arguments.lasts,
        then: arguments.then,
        more_clients: arguments.more_clients,
        under: arguments.under,
        machine: machine.clone(),
    };
    for block in 1..=arguments.reps.div_ceil(BLOCK) {
        for peer in Peer::list(&arguments.peer) {
            ensure_no_other_cluster(world).await?;
            let rounds = arguments.reps.min(block * BLOCK);
            let block = Block { faults, rounds, conditions: conditions(&peer), arguments };
            match peer {
                Peer::Checkout => block.measure::<Matriarch>(world).await?,
                Peer::Revision(_) if block.missing::<Matriarch>()?.is_empty() => {}
                Peer::Revision(revision) => {
                    world
                        .xtask("deploy", &["--revision", &revision, "--profile", &arguments.profile])
                        .await?;
                    let measured = block.measure::<Matriarch>(world).await;
                    world.xtask("deploy", &[]).await?;
                    measured?;
                }
                Peer::Plain => block.measure::<Plain>(world).await?,
                Peer::PatroniRecommended => block.measure::<Patroni<Recommended>>(world).await?,
                Peer::PatroniFastest => block.measure::<Patroni<Fastest>>(world).await?,
            }
        }
    }
    Ok(build)
}

struct Block<'a> {
    faults: &'a [Fault],
    /// Includes the rounds of earlier blocks.
    rounds: u32,
    conditions: Conditions,
    arguments: &'a Arguments,
}

impl Block<'_> {
    fn missing<S: System>(&self) -> Result<Vec<Fault>> {
        let Self { faults, conditions, arguments, .. } = self;
        let wanted = conditions.line().series();
        let mut known: Vec<ResultLine> = line::read_and_warn(&arguments.out)?;
        known.retain(|line| line.build == conditions.build && line.series() == wanted);
        let known: Vec<String> = known.into_iter().map(|line| line.fault).collect();
        let lacks =
            |first: &Fault| [Some(*first), arguments.then].into_iter().flatten().any(|it| !S::supports(it));
        let (left_out, faults): (Vec<Fault>, Vec<Fault>) = faults.iter().partition(|fault| lacks(fault));
        for fault in left_out {
            let name = FaultSequence { first: fault, then: arguments.then }.name();
            println!("{name}: skipped, it does not apply to {}", conditions.peer);
        }
        Ok(missing_repetitions(&faults, arguments.then, self.rounds, &known))
    }

    async fn measure<S: System>(&self, world: &E2eWorld) -> Result<()> {
        let Self { conditions, arguments, rounds, .. } = self;
        let todo = self.missing::<S>()?;
        println!("{}: {} repetitions to do until round {rounds}", conditions.peer, todo.len());
        if todo.is_empty() {
            return Ok(());
        }
        if !arguments.slice_changes {
            return Box::pin(measure_all::<S>(world, &todo, conditions, &arguments.out)).await;
        }
        let namespace = slices::create(world).await?;
        let outcome = tokio::select! {
            outcome = Box::pin(measure_all::<S>(world, &todo, conditions, &arguments.out)) => outcome,
            never = slices::keep_changing(world, &namespace) => match never {},
        };
        world.remove_namespace(&namespace).await?;
        outcome
    }
}

/// Returns the missing repetitions, ordered round by round, so that even an interrupted series has results
/// for every fault. `known` has the fault name of each repetition that is already in the result file.
fn missing_repetitions(faults: &[Fault], then: Option<Fault>, reps: u32, known: &[String]) -> Vec<Fault> {
    let there = |first: Fault| {
        let name = FaultSequence { first, then }.name();
        known.iter().filter(|known| **known == name).count()
    };
    (0..reps as usize)
        .flat_map(|round| faults.iter().copied().filter(move |fault| there(*fault) <= round))
        .collect()
}

async fn measure_all<S: System>(
    world: &E2eWorld,
    todo: &[Fault],
    conditions: &Conditions,
    file: &Path,
) -> Result<()> {
    let mut out = line::append_to(file)?;
    let mut system: Option<S> = None;
    let mut failed_attempts = 0;
    let mut settings = Value::Null;
    for (done, fault) in todo.iter().enumerate() {
        let before = std::mem::replace(&mut settings, conditions.settings_for(*fault));
        if let Some(unfit) = system.take_if(|_| before != settings) {
            unfit.remove(world).await?;
        }
        loop {
            let outcome = attempt(world, &mut system, *fault, conditions).await;
            let failed = outcome.as_ref().map_or(true, |line| line.failure.is_some());
            if failed {
                start_over(world, &mut system).await;
            }
            match outcome {
                Ok(line) => {
                    line::append(&mut out, &line)?;
                    println!("{:>4} of {}  {}", done + 1, todo.len(), summarize(&line));
                    failed_attempts = 0;
                    break;
                }
                Err(error) if failed_attempts == 0 => {
                    failed_attempts += 1;
                    eprintln!(
                        "warning: {}: the fault could not be caused: {error:#}; trying again",
                        fault.name()
                    );
                }
                Err(error) => {
                    return Err(error).with_context(|| {
                        format!("{}: the fault could not be caused twice in a row", fault.name())
                    });
                }
            }
        }
    }
    match system.take() {
        Some(system) => system.remove(world).await,
        None => Ok(()),
    }
}

async fn attempt<S: System>(
    world: &E2eWorld,
    system: &mut Option<S>,
    fault: Fault,
    conditions: &Conditions,
) -> Result<ResultLine> {
    let known = match system.take() {
        Some(known) => known,
        None => form_whole(world, &conditions.settings_for(fault), conditions.under, FORM_TIMEOUT).await?,
    };
    let known = system.insert(known);
    repetition::measure_once(world, known, fault, conditions).await
}

/// Ends all faults, prints diagnostics, and removes the system. Errors are only warnings, since the next
/// repetition gets a new system.
async fn start_over<S: System>(world: &E2eWorld, system: &mut Option<S>) {
    // End the faults first, because the diagnostics need the API server.
    if let Err(error) = faults::end_all(world).await {
        eprintln!("warning: ending the faults: {error:#}");
    }
    if let Some(system) = system.take() {
        Box::pin(diagnose::dump(world)).await;
        if let Err(error) = system.remove(world).await {
            eprintln!("warning: removing: {error:#}");
        }
    }
}

fn summarize(line: &ResultLine) -> String {
    let gaps: Vec<String> = line.gap_ms.iter().map(|(kind, ms)| format!("{kind} {ms} ms")).collect();
    let epoch =
        line.epoch_ms.map_or_else(|| "no later epoch".to_owned(), |ms| format!("epoch after {ms} ms"));
    let healed = line.healed_ms.map_or_else(|| "not healed".to_owned(), |ms| format!("healed after {ms} ms"));
    let failure = line.failure.as_ref().map_or_default(|text| format!("  FAILED: {text}"));
    format!("{:<22} {}, {epoch}, {healed}, lost {}{failure}", line.fault, gaps.join(", "), line.lost)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_series_goes_on_where_it_was_left_round_by_round() {
        let faults = [Fault::Delete, Fault::Postmaster];
        let known = vec!["delete".to_owned(), "delete".to_owned(), "container".to_owned()];
        let todo = missing_repetitions(&faults, None, 3, &known);
        assert_eq!(todo, [Fault::Postmaster, Fault::Postmaster, Fault::Delete, Fault::Postmaster]);
        assert_eq!(missing_repetitions(&faults, None, 1, &[]), faults);
        assert!(missing_repetitions(&[Fault::Delete], None, 2, &known).is_empty());
        let of_pairs = missing_repetitions(&[Fault::Delete], Some(Fault::Postmaster), 1, &known);
        assert_eq!(of_pairs, [Fault::Delete], "one fault is no pair");
    }
}
