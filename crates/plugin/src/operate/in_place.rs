//! `restore --in-place`: replaces a cluster's data by that of an earlier moment (decision 130).
//!
//! Each step reads the journal and the objects anew, and then makes one write. So the same command goes on after an
//! interruption at any point.

mod checks;
mod deletion;
mod journal;
mod kept;
mod manifest;
mod original;
mod pods;
mod present;
mod putting_back;
mod rehearsal;
mod restoration;
pub(super) mod source;
mod stopping;
mod volumes;
mod warning;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use api::{PostgresCluster, volume_deletion};
use kube::ResourceExt as _;

use self::journal::{Journal, Kinship, Place, Request, Stage};
use super::directories;
use super::follow::{Progress, StallWatch, follow_or_advise};
use crate::connection::Connection;
use crate::outcome::Outcome;
use crate::rights::CallError;
use crate::{cli, terminal};

/// The new cluster fails for a while if its backup volume's pod starts late, or until it has seen another target.
const TOLERATED_FAILURE: Duration = Duration::from_secs(120);

pub(super) async fn restore(connection: &Connection, arguments: &cli::Restore) -> Result<Outcome> {
    let found = Journal::find(connection, &arguments.operation.cluster).await?;
    if arguments.cancel {
        return cancel(found.context("no restore in place is under way")?, arguments).await;
    }
    let request = Request::of(arguments);
    if let Some(mut journal) = found {
        let name = journal.place.name.clone();
        let target = journal.target();
        if matches!(journal.state.stage, Stage::PutBack { .. }) {
            terminal::note(&format!("first taking back the restore of {name} to {target}"));
            return advance_to_end(&journal.place, arguments).await;
        }
        let has_data = journal.state.stage == Stage::Tidy || restoration::has_data(&journal).await?;
        let kinship = journal.compare(&request, arguments);
        // While the cluster is down, nobody can mean another restore by the same words.
        let is_down = !has_data && journal.is_past_return().await?;
        if kinship == Kinship::Same || (kinship == Kinship::SameWords && is_down) {
            terminal::note(&format!("going on with the restore of {name} to {target}"));
            return Box::pin(carry_out(journal, arguments)).await;
        }
        if !has_data {
            change_target(&mut journal, request, arguments).await?;
            return Box::pin(carry_out(journal, arguments)).await;
        }
        // The next restore needs the first backup, for which the earlier one waits.
        terminal::note(&format!("first finishing the restore to {target}"));
        let outcome = advance_to_end(&journal.place, arguments).await?;
        if !matches!(outcome, Outcome::Success | Outcome::NeedsAttention) {
            return Ok(outcome);
        }
        if kinship == Kinship::SameWords {
            terminal::warn(&format!(
                "this has only finished the earlier restore to {target}; repeat the command if you want another one"
            ));
            return Ok(Outcome::NeedsAttention);
        }
    }
    let cluster = connection.cluster(&arguments.operation.cluster).await?;
    checks::ensure_replaceable(&cluster.object)?;
    if !arguments.allow_data_loss {
        present::ensure_savable(&cluster.object)?;
    }
    checks::ensure_unmanaged(&cluster.object, arguments.gitops_suspended)?;
    let backups = directories::list_backups(&cluster.api(), &cluster.name()).await?;
    let restore = source::choose(&cluster.object, &backups, arguments)?;
    ensure!(
        arguments.yes || terminal::can_ask(),
        "there is no terminal to confirm the restore on; pass --yes to go on"
    );
    Box::pin(carry_out(Journal::create(&cluster, request, restore).await?, arguments)).await
}

async fn carry_out(mut journal: Journal, arguments: &cli::Restore) -> Result<Outcome> {
    let place = journal.place.clone();
    if matches!(journal.state.stage, Stage::Rehearse | Stage::Confirm) {
        // Until the user has confirmed, only the flags of this command count.
        if journal.state.allows_data_loss && !arguments.allow_data_loss {
            present::ensure_savable(&journal.old_cluster().await?.object)?;
        }
        journal.state.allows_data_loss = arguments.allow_data_loss;
        if journal.state.accepts_collation_change != arguments.accept_collation_change {
            journal.state.accepts_collation_change = arguments.accept_collation_change;
            (journal.state.is_rehearsed, journal.state.rehearsed_at) = (false, None);
            journal.state.restore.rehearsal = None;
        }
        let is_proved = arguments.no_rehearsal || journal.state.is_rehearsed;
        journal.enter(if is_proved { Stage::Confirm } else { Stage::Rehearse }).await?;
        let outcome = advance_to_end(&place, arguments).await?;
        if outcome != Outcome::Success {
            return Ok(outcome);
        }
        confirm(place.journal().await?, arguments).await?;
    } else if arguments.accept_collation_change && !journal.state.accepts_collation_change {
        terminal::warn(
            "--accept-collation-change comes too late for this restore; set spec.update.acceptCollationChangeOf in the new cluster",
        );
    }
    advance_to_end(&place, arguments).await
}

async fn confirm(mut journal: Journal, arguments: &cli::Restore) -> Result<()> {
    if journal.state.stage != Stage::Confirm {
        return Ok(());
    }
    let cluster = journal.old_cluster().await?;
    let mut warning = warning::compose(&cluster, &journal.target()).await;
    if journal.state.allows_data_loss {
        let mut claims = original::list_claims(&journal.place, &journal.place.name).await?;
        claims.retain(|claim| {
            volume_deletion::keeps_diverged_wal(claim, &cluster.object, false)
                || volumes::may_hide_wal(claim, &cluster.object)
        });
        journal.state.given_up_wal = claims.iter().filter_map(kube::ResourceExt::uid).collect();
        warning = format!("{warning} {}", warning::describe_loss(&claims));
    }
    if journal.state.accepts_collation_change {
        warning.push_str(
            " Indexes of changed collations can miss rows and admit duplicates until you rebuild them.",
        );
    }
    let consent = match checks::ensure_unmanaged(&cluster.object, arguments.gitops_suspended) {
        Ok(()) if arguments.yes => {
            terminal::note(&warning);
            Ok(())
        }
        Ok(()) => match terminal::confirm_unless_interrupted(warning, cluster.name()).await {
            Ok(false) => Err(anyhow::anyhow!("interrupted")),
            answer => answer.map(drop),
        },
        refusal => refusal,
    };
    let next = consent.map_or_else(|error| Stage::Undo { why: Some(error.to_string()) }, |()| Stage::Prepare);
    Ok(journal.enter(next).await?)
}

/// Only a cluster whose data is already deleted takes another target, because nothing more can be lost then.
async fn change_target(journal: &mut Journal, request: Request, arguments: &cli::Restore) -> Result<()> {
    let name = journal.place.name.clone();
    ensure!(
        journal.is_past_return().await?,
        "the restore of {name} to {} is under way; repeat its command with that target, or end it with --in-place --cancel",
        journal.target()
    );
    let backups = directories::list_backups(&journal.place.api(), &name).await?;
    journal.state.restore = source::retarget(&journal.state, &backups, arguments)?;
    journal.state.request = request;
    journal.state.is_target_changed = true;
    if !arguments.yes {
        terminal::confirm(
            &format!("{name} is restored to {} instead, without a rehearsal.", journal.target()),
            &name,
        )?;
    }
    Ok(journal.save().await?)
}

async fn cancel(mut journal: Journal, arguments: &cli::Restore) -> Result<Outcome> {
    if !journal.is_past_return().await? {
        journal.enter(Stage::Undo { why: None }).await?;
        return advance_to_end(&journal.place, arguments).await;
    }
    let name = journal.place.name.clone();
    let there = journal.place.cluster().await?;
    if there.is_none_or(|it| is_deleted(&it)) {
        bail!("{name} is already deleted, so repeat the command that began this; {}", journal.way_back());
    }
    journal.delete().await?;
    if matches!(journal.state.stage, Stage::PutBack { .. }) {
        terminal::print(&format!(
            "{name} stays as it is, on its former volumes, with its version and image in its spec"
        ))?;
        return Ok(Outcome::Success);
    }
    terminal::print(&format!(
        "{name} stays as it is, and its former volumes are not brought back; remove its spec.bootstrap.restore once it has a backup; {}",
        journal.way_back()
    ))?;
    Ok(Outcome::Success)
}

/// Takes steps until the restore has ended, or needs the user's consent.
async fn advance_to_end(place: &Place, arguments: &cli::Restore) -> Result<Outcome> {
    let what = format!("the restore of {}", place.name);
    let if_left = format!("{what} goes on only when you repeat this command");
    let mut failing_since = None;
    let mut stop_watch = StallWatch::default();
    let is_down = AtomicBool::new(false);
    let is_urgent = || is_down.load(Ordering::Relaxed);
    follow_or_advise(&what, &if_left, arguments.operation.waiting, is_urgent, async || {
        let mut journal = place.journal().await?;
        is_down.store(matches!(journal.state.stage, Stage::JudgeStop | Stage::Delete), Ordering::Relaxed);
        let mut before = journal.clone();
        let mut result = Box::pin(take_step(&mut journal)).await;
        if before.state.stage == Stage::JudgeStop {
            result = result.and_then(|it| stopping::fail_if_stalled(&mut stop_watch, &place.name, it));
        }
        // A cluster must not stay stopped because of a refusal that no repetition ends. Writing the journal as it was
        // read fails if another command has gone on meanwhile.
        if let Err(error) = &result
            && before.state.stage.precedes_deletion()
            && error.downcast_ref::<CallError>().is_none_or(|call| call.is_definite() && !call.is_conflict())
        {
            result = before.give_up(format!("{error:#}")).await;
        }
        let failure = result.as_ref().ok().filter(|it| matches!(it, Progress::Failed(_)));
        failing_since = failure.and(failing_since.or_else(|| Some(Instant::now())));
        let may_pass = failing_since.is_some_and(|since| since.elapsed() < TOLERATED_FAILURE);
        match result {
            Ok(Progress::Failed(why)) if before.state.stage == Stage::Restore && may_pass => {
                Ok(Progress::Running(why))
            }
            Err(error) if error.downcast_ref().is_some_and(CallError::is_conflict) => {
                Ok(Progress::Running("an object has changed, and is read again".to_owned()))
            }
            result => result,
        }
    })
    .await
}

async fn take_step(journal: &mut Journal) -> Result<Progress> {
    match journal.state.stage.clone() {
        Stage::Rehearse => Box::pin(rehearsal::advance(journal)).await,
        Stage::Confirm => rehearsal::conclude(journal).await,
        Stage::Prepare => Box::pin(stopping::prepare(journal)).await,
        Stage::Stop => Box::pin(stopping::stop(journal)).await,
        Stage::JudgeStop => Box::pin(stopping::judge(journal)).await,
        Stage::Delete => Box::pin(deletion::advance(journal)).await,
        Stage::Create => Box::pin(restoration::create(journal)).await,
        Stage::Restore => restoration::follow(journal).await,
        Stage::Tidy => restoration::tidy(journal).await,
        Stage::PutBack { why } => Box::pin(putting_back::advance(journal, &why)).await,
        Stage::Undo { why } => Box::pin(stopping::undo(journal, why)).await,
    }
}

fn is_deleted(cluster: &PostgresCluster) -> bool {
    cluster.metadata.deletion_timestamp.is_some()
}

/// Whether this journal has created the cluster.
fn is_made_for(cluster: &PostgresCluster, journal: &Journal) -> bool {
    cluster.annotations().get(api::names::labels::IN_PLACE_RESTORE) == Some(&journal.uid())
}
