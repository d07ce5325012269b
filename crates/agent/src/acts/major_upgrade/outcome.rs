//! The acts after an attempt: on to the new directory, or back to the old one. Each can be repeated.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use postgres::{Layout, upgrade};

use super::{continuity, pause_clock};
use crate::acts::context::Context;
use crate::clock;

/// The removal of the old directory would compete with the start of PostgreSQL, for which clients wait.
const REMOVAL_DELAY: Duration = Duration::from_secs(5);

/// Makes the converted directory the data directory.
pub(crate) async fn adopt(context: &Context, system: u64) -> anyhow::Result<()> {
    let Context { server, upgrade: shared, .. } = context;
    let _directory = shared.directory.lock().await;
    let _ended = shared.next.end_programs(&server.postmaster).await?;
    let promise = context.promise.get();
    let recorded = promise.last_record.and_then(|record| record.system_identifier);
    ensure!(recorded == Some(system), "the upgrade is not stored on the volume");
    ensure!(server.postmaster.current_state().is_gone(), "PostgreSQL still runs");

    if upgrade::switch_directories(&server.layout, system).await? {
        context.promise.update(move |promise| promise.adopt(system)).await?;
        continuity::after_switch(context).await?;
        upgrade::remove_marker(&server.layout).await?;
    }
    shared.read_marker(&server.layout).await?;
    shared.update(|state| {
        (state.needs_revert, state.control_file_changed_at) = (false, clock::now());
        state.paused_at = pause_clock::load_start(&context.config.places, system);
    });
    tokio::spawn(remove_former_directory(server.layout.clone()));
    Ok(())
}

pub(super) async fn remove_former_directory(layout: Layout) {
    tokio::time::sleep(REMOVAL_DELAY).await;
    if let Err(error) = upgrade::remove_former(&layout).await {
        tracing::warn!(
            error = telemetry::report(&error),
            "the old version's directory stays until the next start"
        );
    }
}

/// Makes the old directory usable again. The converted one stays, because a commit may still be under way.
pub(crate) async fn revert(context: &Context) -> anyhow::Result<()> {
    let Context { server, upgrade: shared, .. } = context;
    context.channel.offer_archive(None);
    let _ended = shared.next.end_programs(&server.postmaster).await?;
    upgrade::revert(&server.layout).await?;
    shared.read_marker(&server.layout).await?;
    shared.update(|state| (state.needs_revert, state.control_file_changed_at) = (false, clock::now()));
    Ok(())
}

pub(crate) async fn discard_conversion(context: &Context) -> anyhow::Result<()> {
    let _directory = context.upgrade.directory.lock().await;
    let record = context.promise.get().last_record.context("no record is stored")?;
    let needed = [record.system_identifier, record.upgrade.map(|attempt| attempt.system_identifier)];
    let converted = context.upgrade.get().converted;
    ensure!(
        converted.is_none_or(|copy| !needed.contains(&Some(copy.system_identifier))),
        "the converted directory is still needed"
    );
    discard_directory(context).await
}

/// Removes what a trial or an unfinished conversion has left. Only the protocol discards a finished one.
pub(super) async fn remove_leftovers(context: &Context) -> anyhow::Result<()> {
    let _directory = context.upgrade.directory.lock().await;
    let layout = &context.server.layout;
    let searched = layout.clone();
    if postgres::files::off_thread::run(move || upgrade::has_leftovers(&searched)).await
        && !context.upgrade.read_marker(layout).await?
    {
        discard_directory(context).await?;
    }
    Ok(())
}

async fn discard_directory(context: &Context) -> anyhow::Result<()> {
    let Context { server, upgrade: shared, .. } = context;
    context.channel.offer_archive(None);
    shared.results.lock().prepared = None;
    let _ended = shared.next.end_programs(&server.postmaster).await?;
    upgrade::discard(&server.layout).await?;
    shared.read_marker(&server.layout).await.map(drop)
}
