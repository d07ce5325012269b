//! Writes ("plants") timeline history files, so that a promotion can choose only the timeline in the record.
//!
//! A promotion takes the first higher timeline without a history file, so it skips planted ones (I11, P11).

use ha::{Position, Timeline};
use postgres::files::off_thread;
use postgres::wal::timeline_history::planted_files;

use crate::server::local_server::LocalServer;

/// Plants the files. Their timelines go into the promise first, to allow a cleanup after a crash.
pub(crate) async fn plant_history(
    server: &LocalServer,
    end: Position,
    timeline: Timeline,
) -> anyhow::Result<()> {
    remove_planted_history(server).await?;
    let wal = server.layout.wal();
    let planned = off_thread::run(move || planted_files::plan(&wal, end.timeline, timeline)).await?;
    let wal = server.layout.wal();
    let listed = planned.clone();
    server.promise.update(move |promise| promise.planted = listed).await?;
    Ok(postgres::files::durable::run_in_order(move || planted_files::write(&wal, end, &planned)).await??)
}

/// Keeps the planted history files for good after a promotion to the timeline `chosen`, because standbys need
/// them. To do so, it removes them from the promise, which lists the files for `remove_planted_history`.
///
/// This function does nothing unless `chosen` is above all planted timelines. Otherwise the promotion has not
/// used the files, and they must be deleted before PostgreSQL next starts (P11).
pub(crate) async fn forget_planted_history(server: &LocalServer, chosen: Timeline) -> anyhow::Result<()> {
    let planted = server.promise.get().planted;
    if !planted.is_empty() && planted.iter().all(|it| *it < chosen) {
        server.promise.update(|promise| promise.planted = Vec::new()).await?;
    }
    Ok(())
}

/// Removes the planted history files, unless the promotion was completed (P11).
pub(crate) async fn remove_planted_history(server: &LocalServer) -> anyhow::Result<()> {
    let planted = server.promise.get().planted;
    let Some(highest) = planted.iter().max() else { return Ok(()) };
    let control = server.read_control_file(&server.binaries()?).await?;
    if control.reached() <= *highest {
        let wal = server.layout.wal();
        postgres::files::durable::run_in_order(move || planted_files::remove(&wal, &planted)).await??;
    }
    server.promise.update(|promise| promise.planted = Vec::new()).await?;
    Ok(())
}
