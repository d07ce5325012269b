//! Lets a member start on a full volume, if a running PostgreSQL would free the space.

use std::time::Duration;

use ha::ServerAction;
use postgres::files::{disposable, durable, off_thread, reserve};
use postgres::server::checkpoint::checkpoint;

use crate::member::Member;

/// How long the checkpoint may make no progress.
const CHECKPOINT_PATIENCE: Duration = Duration::from_secs(60);

/// Frees space if `action` leads to a start and needs it. This comes first, because even the promise needs space.
/// After a failure the action is tried all the same, and reports its own error.
pub(crate) async fn make_room_for(member: &Member, action: &ServerAction) {
    let server = &member.server;
    if !is_stopped(member) {
        return;
    }
    let made = match action {
        ServerAction::StartStandby
        | ServerAction::StartPrimary { .. }
        | ServerAction::Seal { .. }
        | ServerAction::Rewind { .. } => free_if_short(member).await,
        ServerAction::Reclone { .. } | ServerAction::ReplaceDamaged { .. } => {
            let layout = server.layout.clone();
            off_thread::run(move || reserve::release(&layout)).await.map(drop).map_err(Into::into)
        }
        _ => Ok(()),
    };
    if let Err(error) = made {
        tracing::warn!(error = format!("{error:#}"), "no space could be freed on the volume");
    }
}

/// Without the volume's lock, another pod may run a server on it.
fn is_stopped(member: &Member) -> bool {
    member.server.postmaster.holds_lock() && member.server.postmaster.current_state().is_gone()
}

async fn free_if_short(member: &Member) -> anyhow::Result<()> {
    let (server, layout) = (&member.server, member.server.layout.clone());
    let segment = server.segment_size().await?;
    if !off_thread::run(move || reserve::is_needed(&layout, segment)).await? {
        return Ok(());
    }
    let (layout, state) = (server.layout.clone(), server.read_control_file(&server.binaries()?).await?.state);
    if !is_stopped(member) {
        return Ok(());
    }
    // Every launch waits for its turn in this order, so none can overtake the removal if this act is cancelled.
    let (files, reserve) = durable::run_in_order(move || {
        let files = disposable::remove(&layout, &state)?;
        anyhow::Ok((files, reserve::is_needed(&layout, segment)? && reserve::release(&layout)?))
    })
    .await??;
    if files > 0 || reserve {
        tracing::warn!(
            files,
            reserve,
            "the volume is full; removed the reserve or what a start would remove"
        );
    }
    Ok(())
}

/// Removes old WAL before clients can use up the room that the checkpoint needs.
pub(crate) async fn checkpoint_if_short(member: &Member) {
    let Some(&segment) = member.server.known_segment_size.get() else { return };
    let layout = member.server.layout.clone();
    if off_thread::run(move || reserve::keep(&layout, segment)).await.unwrap_or(true) {
        return;
    }
    tracing::info!("the volume is nearly full, so a checkpoint removes old WAL before clients get in");
    let sample = member.sample_server_work("writing a checkpoint", CHECKPOINT_PATIENCE);
    if let Err(error) = Box::pin(checkpoint(&member.server.layout, sample)).await {
        tracing::warn!(
            error = telemetry::report(&error),
            "the checkpoint on a nearly full volume has failed"
        );
    }
}
