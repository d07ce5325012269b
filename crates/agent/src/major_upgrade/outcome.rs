//! Ends an attempt at a major upgrade: switches to the new data directory, or returns to the old one.
//!
//! `pg_upgrade --link` has built the *converted* directory, `pgdata.upgrade`, beside the old one. The *marker*,
//! `upgrade.json`, says that it is complete. The upgrade is *committed* once the record names its system
//! identifier. Each function here can be repeated after a crash.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use postgres::{Layout, upgrade};

use super::{UpgradeContext, continuity, pause_clock};
use crate::clock;
use crate::supervisor::next_container::ProgramsEnded;

/// The removal of the old directory would compete with the start of PostgreSQL, for which clients wait.
const REMOVAL_DELAY: Duration = Duration::from_secs(5);

/// Makes the converted directory the data directory, after the upgrade to `new_system_identifier` was committed.
pub(crate) async fn adopt(context: &UpgradeContext, new_system_identifier: u64) -> anyhow::Result<()> {
    let server = &context.server;
    let _directory_lock = context.upgrade.directory.lock().await;
    let _programs_ended = end_upgrade_programs(context).await?;
    // A lost record is restored from the members' volumes, and must not come back without the commit.
    let recorded = context.promise.get().last_record.and_then(|record| record.system_identifier);
    ensure!(recorded == Some(new_system_identifier), "the upgrade is not stored on the volume");
    // The switch renames the data directory.
    ensure!(server.postmaster.current_state().is_gone(), "PostgreSQL still runs");

    // The marker is removed last, so that all of these steps run again after a crash between them.
    if upgrade::switch_directories(&server.layout, new_system_identifier).await? {
        context.promise.update(move |promise| promise.adopt(new_system_identifier)).await?;
        continuity::after_switch(context).await?;
        upgrade::remove_marker(&server.layout).await?;
    }
    context.upgrade.read_marker(&server.layout).await?;
    context.upgrade.update(|state| {
        state.needs_revert = false;
        state.control_file_changed_at = clock::now();
        // The clients' pause began in the old version's container, and this agent reports its length.
        state.paused_at = pause_clock::load_start(&context.config.places, new_system_identifier);
    });
    tokio::spawn(remove_former_directory(server.layout.clone()));
    Ok(())
}

/// Removes the old version's data directory, which [`adopt`] has put aside.
pub(super) async fn remove_former_directory(layout: Layout) {
    tokio::time::sleep(REMOVAL_DELAY).await;
    if let Err(error) = upgrade::remove_former(&layout).await {
        tracing::warn!(
            error = telemetry::report(&error),
            "the old version's directory stays until the next start"
        );
    }
}

/// Makes the old directory usable again, whose control file `pg_upgrade` has renamed. The converted directory
/// stays, because the write that commits the upgrade may still reach the record.
pub(crate) async fn revert(context: &UpgradeContext) -> anyhow::Result<()> {
    let layout = &context.server.layout;
    // Standbys can no longer fetch the converted catalog.
    context.channel.offer_archive(None);
    let _programs_ended = end_upgrade_programs(context).await?;
    upgrade::revert(layout).await?;
    context.upgrade.read_marker(layout).await?;
    context.upgrade.update(|state| {
        state.needs_revert = false;
        state.control_file_changed_at = clock::now();
    });
    Ok(())
}

/// Removes the converted directory of an attempt that was given up.
pub(crate) async fn discard_conversion(context: &UpgradeContext) -> anyhow::Result<()> {
    let _directory_lock = context.upgrade.directory.lock().await;
    // The directory may hold the only usable data if its upgrade is committed, or still can be (S6).
    let record = context.promise.get().last_record.context("no record is stored")?;
    let needed = [record.system_identifier, record.upgrade.map(|attempt| attempt.system_identifier)];
    let converted = context.upgrade.get().converted;
    ensure!(
        converted.is_none_or(|copy| !needed.contains(&Some(copy.system_identifier))),
        "the converted directory is still needed"
    );
    discard_directory(context).await
}

/// Removes what a trial run or an unfinished conversion has left. A directory with a marker stays, because only
/// the protocol knows whether it is needed, and then orders [`discard_conversion`].
pub(super) async fn remove_leftovers(context: &UpgradeContext) -> anyhow::Result<()> {
    let _directory_lock = context.upgrade.directory.lock().await;
    let layout = &context.server.layout;
    let searched = layout.clone();
    if postgres::files::off_thread::run(move || upgrade::has_leftovers(&searched)).await
        && !context.upgrade.read_marker(layout).await?
    {
        discard_directory(context).await?;
    }
    Ok(())
}

/// The caller holds the directory's lock.
async fn discard_directory(context: &UpgradeContext) -> anyhow::Result<()> {
    let layout = &context.server.layout;
    // The catalog that standbys fetch and the trial run's result both refer to files that are removed here.
    context.channel.offer_archive(None);
    context.upgrade.results.lock().prepared = None;
    let _programs_ended = end_upgrade_programs(context).await?;
    upgrade::discard(layout).await?;
    context.upgrade.read_marker(layout).await.map(drop)
}

/// Waits until `pg_upgrade` and its servers are gone, because they could still write to both directories. They
/// run partly in the container `next`, and can outlive an agent. None starts until the result is dropped.
async fn end_upgrade_programs(context: &UpgradeContext) -> anyhow::Result<ProgramsEnded> {
    Ok(context.upgrade.next.end_programs(&context.server.postmaster).await?)
}
