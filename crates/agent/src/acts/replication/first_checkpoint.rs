//! Writes the first checkpoint of a new timeline. No member can rewind to this primary before a checkpoint,
//! and the next regular checkpoint is minutes away (P22).
//!
//! After a failover, members may be waiting to rewind, so the checkpoint runs at full speed. A switchover makes
//! no member diverge, and the successor has as many dirty pages as the old leader had. So it is paced then,
//! unless a member waits all the same, because the old leader crashed during its stop.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ha::{Epoch, Instant, Record, View};
use postgres::Layout;
use postgres::command::stall::Sample;
use postgres::server::checkpoint::{CheckpointError, checkpoint, has_much_to_write, paced_checkpoint};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::peers::peer_presence::is_present;

/// A standby that stays on an older timeline for this long without streaming is waiting for its repair.
const REPAIR_SUSPECTED_AFTER: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct FirstCheckpoint(Mutex<CheckpointState>);

#[derive(Debug, Default)]
struct CheckpointState {
    /// The last epoch whose record announced a switchover.
    switchover_from: Option<Epoch>,
    is_paced: bool,
    task: Option<JoinHandle<()>>,
    /// Ends the pacing of `task`.
    hurry: CancellationToken,
    peer_stranded_since: Option<Instant>,
}

impl FirstCheckpoint {
    pub(crate) fn observe(&self, record: &Record) {
        let mut state = self.lock();
        if record.handover.is_some() {
            state.switchover_from = Some(record.epoch);
        } else if state.switchover_from == Some(record.epoch) {
            // The switchover was called off.
            state.switchover_from = None;
        }
        // Until the epoch is committed, clients may be waiting for a rewind.
        state.is_paced = record.fence_xid.is_some()
            && state.switchover_from.is_some_and(|from| from.next() == record.epoch);
    }

    pub(crate) fn hurry_for_repairs(&self, record: &Record, view: &View, now: Instant) {
        let is_stranded = view.peers.values().filter(|peer| is_present(peer, now)).any(|peer| {
            let said = &peer.announcement;
            // A shadow looks like this all the time, and no commit waits for a passive member's repair.
            !said.passive
                && said.streams_from.is_none()
                && said.timeline.is_some_and(|timeline| timeline < record.timeline)
        });
        let mut state = self.lock();
        state.peer_stranded_since = is_stranded.then(|| state.peer_stranded_since.unwrap_or(now));
        if state.peer_stranded_since.is_some_and(|since| now.since(since) >= REPAIR_SUSPECTED_AFTER) {
            state.hurry.cancel();
        }
    }

    /// Call this after the gate has opened, because the checkpoint's fsyncs would slow the WAL flushes that the
    /// gate waits for. Call it earlier only if a member must rewind before the epoch can be committed (I12).
    pub(crate) fn start(&self, layout: &Layout) {
        let mut state = self.lock();
        if state.task.as_ref().is_some_and(|checkpoint| !checkpoint.is_finished()) {
            return;
        }
        state.hurry = CancellationToken::new();
        let (layout, is_paced, hurry) = (layout.clone(), state.is_paced, state.hurry.clone());
        state.task = Some(tokio::spawn(async move {
            match write(&layout, is_paced, &hurry).await {
                Ok(()) => tracing::info!(data = %layout.data().display(), "the first checkpoint is done"),
                Err(error) => tracing::warn!(%error, "the first checkpoint after the promotion has failed"),
            }
        }));
    }

    fn lock(&self) -> MutexGuard<'_, CheckpointState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// No task waits for this checkpoint, so it has no timeout.
async fn write(layout: &Layout, is_paced: bool, hurry: &CancellationToken) -> Result<(), CheckpointError> {
    if is_paced && has_much_to_write(layout).await.unwrap_or(false) {
        match hurry.run_until_cancelled(Box::pin(paced_checkpoint(layout, Sample::unknown))).await {
            Some(Ok(())) => return Ok(()),
            Some(Err(error)) => {
                tracing::warn!(error = telemetry::report(&error), "the first checkpoint runs at full speed");
            }
            None => {
                tracing::info!("a member waits for its repair, so the first checkpoint runs at full speed");
            }
        }
    }
    checkpoint(layout, Sample::unknown).await
}

#[cfg(test)]
mod tests {
    use ha::Handover;

    use super::*;
    use crate::fixtures;

    #[test]
    fn only_the_committed_epoch_after_a_switchover_is_paced() {
        let committed = |epoch| Record { fence_xid: Some(1), ..fixtures::record(0, epoch) };
        let announced =
            || Record { handover: Some(Handover { to: None, request: None, to_site: None }), ..committed(1) };
        let is_paced_after = |records: &[Record]| {
            let first = FirstCheckpoint::default();
            for record in records {
                first.observe(record);
            }
            first.lock().is_paced
        };
        assert!(is_paced_after(&[announced(), fixtures::record(0, 2), committed(2)]));
        assert!(!is_paced_after(&[announced(), fixtures::record(0, 2)]), "not committed");
        assert!(!is_paced_after(&[committed(1), committed(2)]), "a failover");
        assert!(!is_paced_after(&[announced(), committed(1), committed(2)]), "called off, then a failover");
        assert!(!is_paced_after(&[announced(), committed(2), committed(3)]), "a later failover");
    }

    #[test]
    fn a_peer_that_stays_on_an_older_timeline_ends_the_pacing() {
        let hurries = |streams: bool, seconds: u64| {
            let record = Record { timeline: ha::Timeline(2), ..fixtures::record(0, 2) };
            let mut view = fixtures::view(record.clone(), fixtures::primary(ha::Gate::Open));
            let first = FirstCheckpoint::default();
            for now in [0, seconds].map(fixtures::seconds) {
                let (name, mut peer) = fixtures::peer(1, |_| {});
                peer.announcement.timeline = Some(ha::Timeline(1));
                peer.announcement.streams_from = streams.then(|| fixtures::id(0));
                view.peers.insert(name, ha::Peer { heard_at: now, ..peer });
                first.hurry_for_repairs(&record, &view, now);
            }
            first.lock().hurry.is_cancelled()
        };
        assert_eq!([hurries(false, 4), hurries(false, 5), hurries(true, 60)], [false, true, false]);
    }
}
