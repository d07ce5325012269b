//! Plays one round: an operation, and perhaps a second entry while the first is under way.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use api::backups::BackupPhase;
use api::health::{Kind, Reason};
use api::{PostgresBackup, PostgresCluster};
use kube::api::ListParams;

use super::dice::Dice;
use super::entry::{Effect, Entry, EntryKind, Sign};
use super::expected::{CLUSTER, RoundFacts};
use super::steps::{Round, Step, Trigger};
use super::{Life, table};
use crate::snapshot::ClusterSnapshot;

const POLL_INTERVAL: Duration = Duration::from_millis(150);
/// The second entry fires after this time even if its sign has not come.
const LONGEST_WAIT_FOR_SIGN: Duration = Duration::from_secs(180);

/// Returns the entries that took effect.
pub(super) async fn play(life: &Life<'_>, number: usize, round: &Round) -> Result<Vec<&'static Entry>> {
    let entries = round.entries().iter().map(|entry| entry.name).collect();
    life.expect(|expected| expected.round = RoundFacts { number, entries, ..RoundFacts::default() });
    life.say(format!("ROUND {round}"));
    let before = life.snapshot().await?;
    let has_first_returned = Cell::new(false);
    let first = async {
        let effect = run_step(life, round.first).await?;
        has_first_returned.set(true);
        let is_refused = matches!(effect, Effect::Refused(_));
        ensure!(!is_refused || round.second.is_some(), "a healthy cluster has answered {effect:?}");
        anyhow::Ok((effect == Effect::Taken).then_some(round.first.entry))
    };
    let second = async {
        let Some(overlap) = round.second else { return Ok(None) };
        let triggered = Box::pin(wait_for_trigger(life, overlap.trigger, &before, &has_first_returned));
        if tokio::time::timeout(LONGEST_WAIT_FOR_SIGN, triggered).await != Ok(true) {
            life.say("the trigger has not come during the operation");
        }
        let effect = run_step(life, overlap.step).await?;
        anyhow::Ok((effect == Effect::Taken).then_some(overlap.step.entry))
    };
    let (first, second) = tokio::try_join!(first, second)?;
    Ok(first.into_iter().chain(second).collect())
}

async fn run_step(life: &Life<'_>, Step { entry, choice }: Step) -> Result<Effect> {
    if !(entry.may_be_drawn)(&life.expected()) {
        life.say(format!("{} is no longer possible", entry.name));
        return Ok(Effect::Missed("the other entry has changed the manifest".to_owned()));
    }
    life.say(format!("{} begins", entry.name));
    life.expect(|expected| {
        expected.round.has_fault |= entry.kind == EntryKind::Fault;
        expected.round.allowed.extend(entry.allows);
    });
    let effect = (entry.run)(life, Dice::new(choice)).await.context(entry.name)?;
    if entry.kind == EntryKind::Fault {
        Box::pin(table::end_faults(life)).await.context("end the fault")?;
    }
    life.say(format!("{}: {effect:?}", entry.name));
    Ok(effect)
}

/// Returns false if the operation is over first. The second entry then meets its aftermath.
async fn wait_for_trigger(
    life: &Life<'_>,
    trigger: Trigger,
    before: &ClusterSnapshot,
    has_first_returned: &Cell<bool>,
) -> bool {
    let start = Instant::now();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let is_due = match trigger {
            Trigger::After(delay) => start.elapsed() >= delay,
            Trigger::On(sign) => is_shown(life, sign, before).await.unwrap_or(false),
        };
        // An entry that edits the manifest returns while the operator still carries the edit out.
        if is_due || has_first_returned.get() && is_settled(life).await.unwrap_or(false) {
            return is_due;
        }
    }
}

async fn is_shown(life: &Life<'_>, sign: Sign, before: &ClusterSnapshot) -> Result<bool> {
    Ok(match sign {
        Sign::Promotion => {
            let seen = life.snapshot().await?;
            seen.leader().is_some() && seen.epoch() != before.epoch()
        }
        Sign::PodTerminates => {
            let seen = life.snapshot().await?;
            before.pods().any(|old| !seen.pods().any(|pod| pod.uid == old.uid && !pod.terminating))
        }
        Sign::PodStarts => {
            let seen = life.snapshot().await?;
            seen.pods().any(|pod| pod.container.is_some() && before.pods().all(|old| old.uid != pod.uid))
        }
        Sign::BackupRuns => {
            let backups = life.world.api::<PostgresBackup>(&life.cluster().namespace);
            let listed = backups.list(&ListParams::default()).await?;
            listed.into_iter().filter_map(|it| it.status?.phase).any(|phase| phase == BackupPhase::Running)
        }
        Sign::Milestone => life.expected().round.has_reached_milestone,
    })
}

async fn is_settled(life: &Life<'_>) -> Result<bool> {
    let cluster = life.world.api::<PostgresCluster>(&life.cluster().namespace).get(CLUSTER).await?;
    let generation = cluster.metadata.generation;
    let status = cluster.status.unwrap_or_default();
    Ok(status.operator.phase == Some(api::Phase::Healthy)
        && status.operator.conditions.iter().any(|it| {
            it.type_ == Kind::Progressing
                && it.reason == Reason::Settled
                && it.observed_generation == generation
        }))
}
