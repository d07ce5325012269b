//! Rebuilds the indexes that the image sorts differently, and verifies restored data. That takes hours for a large
//! database, so edits of the spec apply while it runs.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use api::Restore;
use ha::StopMode;
use postgres::catalog::collations::CollationSurvey;
use postgres::catalog::collations::rebuild::rebuild_indexes;
use postgres::command::checksums;
use postgres::command::process_work::ProcessWork;
use postgres::files::binaries::Binaries;
use postgres::verification::amcheck::{Amcheck, list_databases};

use super::timed;
use crate::acts::stop;
use crate::backups::reading::backup_files::restore_processes;
use crate::configuration::cluster_config::ClusterConfig;
use crate::member::Member;

const STALL_TIMEOUT: Duration = Duration::from_secs(600);
const FAILED: &str = "the restored data does not pass its verification (use the image of the original, choose another backup, or set bootstrap.restore.skipVerification)";
const NOT_REBUILT: &str = "the image sorts text differently than the original's did, and the indexes cannot be rebuilt (use the image of the original, or set spec.update.acceptCollationChangeOf to this image and follow docs/reference/collations.md)";

/// Rebuilds nothing if the user accepts the change. Describes the changed collations that remain.
pub(super) async fn rebuild_for_collations(member: &Member) -> anyhow::Result<Option<String>> {
    let layout = &member.server.layout;
    let watch = |process| {
        let work = move |postmaster| ProcessWork::of_session(postmaster, process);
        member.sample_work("rebuilding indexes for changed collations", STALL_TIMEOUT, work)
    };
    // Until there is data, the operator passes this on only if it names the cluster's image.
    let is_accepted = |known: &ClusterConfig| {
        known.settings.as_ref().is_some_and(|settings| settings.accept_collation_change_of.is_some())
    };
    let mut config = member.cluster_config.subscribe();
    tokio::select! {
        biased;
        true = async { config.wait_for(is_accepted).await.is_ok() } => {
            tracing::info!("a change of collations is accepted, so no index is rebuilt");
        }
        rebuilt = Box::pin(rebuild_indexes(layout, watch)) => rebuilt.context(NOT_REBUILT)?,
    }
    Ok(CollationSurvey::read(layout).await?.change_from_catalog().map(|change| change.to_string()))
}

/// Checks the tables and indexes, stops the server, and checks the checksums in the files that it has not read.
/// Returns false if the user has skipped any of it, or if neither check is possible.
pub(super) async fn verify_and_stop(member: &Member, binaries: &Binaries) -> anyhow::Result<bool> {
    let structure = timed("tables and indexes", Box::pin(check_structure(member)));
    let (structure, verified) =
        unless_skipped(member, structure).await?.unwrap_or((CheckOutcome::Skipped, BTreeSet::new()));
    timed("stop", Box::pin(stop::stop_postgres(member, StopMode::Fast))).await?;
    let checksums = if member.server.read_control_file(binaries).await?.checksums {
        let rest = timed("checksums", Box::pin(check_checksums(member, binaries, verified)));
        unless_skipped(member, rest).await?.map_or(CheckOutcome::Skipped, |()| CheckOutcome::Passed)
    } else {
        CheckOutcome::Unavailable
    };
    Ok(is_verified([structure, checksums]))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CheckOutcome {
    Passed,
    Skipped,
    /// The image lacks `amcheck`, or the data has no checksums.
    Unavailable,
}

fn is_verified(checks: [CheckOutcome; 2]) -> bool {
    checks.contains(&CheckOutcome::Passed) && !checks.contains(&CheckOutcome::Skipped)
}

/// Resolves when the restore's settings satisfy `condition`.
pub(super) async fn wait_for_spec(member: &Member, condition: impl Fn(&Restore) -> bool) {
    let holds = |known: &ClusterConfig| {
        known.settings.as_ref().and_then(|settings| settings.restore.as_ref()).is_some_and(&condition)
    };
    if member.cluster_config.subscribe().wait_for(holds).await.is_err() {
        std::future::pending::<()>().await;
    }
}

pub(super) fn chosen_processes(member: &Member) -> Option<u16> {
    member.settings().ok()?.restore.as_ref()?.processes
}

/// Returns `None` if the check is skipped.
async fn unless_skipped<T>(
    member: &Member,
    check: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<Option<T>> {
    tokio::select! {
        biased;
        () = wait_for_spec(member, |restore| restore.skip_verification) => {
            tracing::info!("the verification is skipped");
            Ok(None)
        }
        checked = check => checked.map(Some).context(FAILED),
    }
}

/// Checks the tables and indexes of all databases (B8). Skips the indexes whose collation still differs: the
/// user has accepted that, and can rebuild them only if the cluster opens. Also returns the files whose checksums
/// this has verified.
async fn check_structure(member: &Member) -> anyhow::Result<(CheckOutcome, BTreeSet<PathBuf>)> {
    const WHAT: &str = "checking tables and indexes";
    let layout = &member.server.layout;
    let collations = CollationSurvey::read(layout).await?;
    let databases = list_databases(&*member.server.session().await?).await?;
    let mut amcheck = Amcheck::new(layout).await?;
    for database in &databases {
        let skipped = collations.suspect_indexes(&database.to_string());
        amcheck.add_database(database.as_ref(), &skipped).await?;
    }
    let sessions = || restore_processes(chosen_processes(member));
    let watch = |process| {
        let work = move |postmaster| ProcessWork::of_session(postmaster, process);
        member.sample_work(WHAT, STALL_TIMEOUT, work)
    };
    let verified = amcheck.run(sessions, watch, |done| member.act_progress.note(WHAT, done, None)).await?;
    tracing::info!(databases = databases.len(), "checked tables and indexes");
    Ok((if databases.is_empty() { CheckOutcome::Unavailable } else { CheckOutcome::Passed }, verified))
}

async fn check_checksums(
    member: &Member,
    binaries: &Binaries,
    verified: BTreeSet<PathBuf>,
) -> anyhow::Result<()> {
    let noted = |done, total| member.act_progress.note("checking the restored data", done, Some(total));
    let (data, processes) = (member.server.layout.data(), restore_processes(chosen_processes(member)));
    Ok(checksums::check(binaries, &data, verified, processes, STALL_TIMEOUT, noted).await?)
}

#[cfg(test)]
mod tests {
    use super::CheckOutcome::{Passed, Skipped, Unavailable};
    use super::is_verified;

    #[test]
    fn data_is_verified_only_if_a_check_has_run_and_none_was_skipped() {
        assert!(is_verified([Passed, Unavailable]) && is_verified([Unavailable, Passed]));
        assert!(!is_verified([Unavailable, Unavailable]) && !is_verified([Passed, Skipped]));
    }
}
