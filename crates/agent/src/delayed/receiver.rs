//! Keeps track of a shadow's `pg_receivewal`, and ends it when the volume is nearly full.
//!
//! The program is a child of the agent. If the agent is killed, the supervisor kills the program before it
//! starts another agent.

use std::sync::Arc;
use std::time::Duration;

use ha::Upstream;
use postgres::files::volume::VolumeSpace;
use postgres::replication::spool::Spool;
use postgres::replication::spool::receiver::Receiver;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::{Shadow, ShadowContext};
use crate::clock;

const VOLUME_INTERVAL: Duration = Duration::from_millis(500);
/// `pg_receivewal` ends if it cannot connect within 5 s. So one that has run for this long streams.
pub(super) const STREAMS_AFTER: Duration = Duration::from_secs(6);

pub(super) struct RunningReceiver {
    /// Dropping this ends the program.
    stop: Option<oneshot::Sender<()>>,
    task: JoinHandle<()>,
}

pub(super) async fn start(context: &ShadowContext, spool: &mut Spool, from: &Upstream) -> anyhow::Result<()> {
    let mut running = context.shadow.receiver.lock().await;
    let (binaries, upstream) = (context.server.binaries()?, context.upstream(from)?);
    let mut receiver =
        Receiver::start(&binaries, spool, &upstream, context.promise.get().incarnation).await?;
    let (shadow, since) = (Arc::clone(&context.shadow), clock::now());
    shadow.state().receiving = Some((from.clone(), since));
    let (stop, stopped) = oneshot::channel();
    let task = tokio::spawn(async move {
        let error = tokio::select! {
            error = receiver.wait() => Some(error),
            _ = stopped => receiver.stop().await.err(),
        };
        let error = error.map(|error| telemetry::report(&error));
        let mut state = shadow.state();
        if error.is_some() && error != state.receive_error {
            tracing::warn!(error, "the shadow's stream has ended");
        }
        (state.receiving, state.receive_error) = (None, error);
        shadow.feed_now.notify_one();
    });
    *running = Some(RunningReceiver { stop: Some(stop), task });
    Ok(())
}

/// Returns when no `pg_receivewal` runs. Cancel safe.
pub(super) async fn stop(shadow: &Shadow) {
    let mut running = shadow.receiver.lock().await;
    if let Some(receiver) = running.as_mut() {
        receiver.stop = None;
        // A panic is already printed, and it has dropped and so killed the program.
        let _ = (&mut receiver.task).await;
    }
    *running = None;
}

pub(super) async fn watch_volume(context: Arc<ShadowContext>) {
    loop {
        // The volume monitor reports a measurement that fails.
        if let Ok(space) = VolumeSpace::measure(&context.server.layout).await {
            let asked_for = context.settings().ok().and_then(|settings| settings.storage_bytes);
            let full = is_full(space, asked_for, context.shadow.state().full);
            context.shadow.state().full = full;
            if full {
                stop(&context.shadow).await;
            }
        }
        tokio::time::sleep(VOLUME_INTERVAL).await;
    }
}

/// Whether at most a tenth of the volume is left. A full volume needs an eighth, so that the state does not
/// flap. A file system that other volumes share counts only with the size that was asked for.
fn is_full(space: VolumeSpace, asked_for: Option<u64>, was_full: bool) -> bool {
    let size = asked_for.map_or(space.size, |asked_for| asked_for.min(space.size));
    space.free <= size / if was_full { 8 } else { 10 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receiving_stops_at_a_tenth_and_goes_on_above_an_eighth() {
        let full = |free, asked_for, was_full| is_full(VolumeSpace { size: 1000, free }, asked_for, was_full);
        assert!(!full(101, None, false) && full(100, None, false));
        assert!(full(125, None, true) && !full(126, None, true));
        assert!(!full(50, Some(100), false), "a shared file system");
    }
}
