//! Plants timeline history files, so that a promotion can choose only the recorded timeline (I11, P11).

use std::time::Duration;

use ha::{Position, Timeline};
use postgres::command::controldata;
use postgres::timeline_history::planted_files;

use crate::driver::context::Context;

/// Timeout for reading the control file.
const CONTROL: Duration = Duration::from_secs(10);

/// Plants timeline history files, so that PostgreSQL can choose no other timeline (I11, P11). The promise lists them
/// before the first one is written.
pub(super) async fn plant_history(
    context: &Context,
    end: Position,
    timeline: Timeline,
) -> anyhow::Result<()> {
    remove_planted_history(context).await?;
    let wal = context.layout.wal();
    let planned = planted_files::plan(&wal, end.timeline, timeline)?;
    let listed = planned.clone();
    context.promise.update(move |promise| promise.planted = listed).await?;
    Ok(postgres::durable::run_in_order(move || planted_files::write(&wal, end, &planned)).await??)
}

/// After a promotion, removes the planted timelines from the promise if all are below the chosen one. Otherwise the
/// next start handles them. A restarted agent also calls this when it finds an already promoted primary (P11).
pub(in crate::driver) async fn forget_planted_history(
    context: &Context,
    chosen: Timeline,
) -> anyhow::Result<()> {
    let planted = context.promise.get().planted;
    if !planted.is_empty() && planted.iter().all(|it| *it < chosen) {
        context.promise.update(|promise| promise.planted = Vec::new()).await?;
    }
    Ok(())
}

/// Removes history files that were planted for a promotion, unless that was completed (P11).
pub(super) async fn remove_planted_history(context: &Context) -> anyhow::Result<()> {
    let planted = context.promise.get().planted;
    let Some(highest) = planted.iter().max() else { return Ok(()) };
    let binaries = context.binaries()?;
    let control = controldata::read(&binaries, &context.layout.data(), CONTROL).await?;
    if control.reached() <= *highest {
        let wal = context.layout.wal();
        postgres::durable::run_in_order(move || planted_files::remove(&wal, &planted)).await??;
    }
    context.promise.update(|promise| promise.planted = Vec::new()).await?;
    Ok(())
}
