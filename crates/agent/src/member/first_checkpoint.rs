//! Writes the first checkpoint of a new timeline. No member can rewind to this primary before a checkpoint,
//! and the next regular checkpoint is minutes away (P22).
//!
//! The new primary has as many dirty pages as the old one had, so the checkpoint is paced. It runs at full speed
//! only if commits wait for a member that must rewind first.

use std::time::Duration;

use ha::{Instant, Names, Postgres, Record, View};
use parking_lot::Mutex;
use postgres::Layout;
use postgres::command::stall::Sample;
use postgres::server::checkpoint::{CheckpointError, checkpoint, has_much_to_write, pace_first_checkpoint};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::peers::peer_presence::is_present;

/// A standby that stays on an older timeline for this long without streaming is waiting for its repair.
const REPAIR_SUSPECTED_AFTER: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct FirstCheckpoint(Mutex<CheckpointState>);

#[derive(Debug, Default)]
struct CheckpointState {
    is_paced: bool,
    task: Option<JoinHandle<()>>,
    /// Ends the pacing of `task`.
    hurry: CancellationToken,
    peer_stranded_since: Option<Instant>,
}

impl FirstCheckpoint {
    pub(crate) fn observe(&self, record: &Record) {
        // Until the epoch is committed, clients may be waiting for a rewind.
        self.0.lock().is_paced = record.fence_xid.is_some();
    }

    pub(crate) fn hurry_for_repairs(&self, record: &Record, view: &View, now: Instant) {
        let is_stranded = view.peers.values().filter(|peer| is_present(peer, now)).any(|peer| {
            let said = &peer.announcement;
            // A shadow looks like this all the time, and no commit waits for a passive member's repair.
            !said.passive
                && said.streams_from.is_none()
                && said.timeline.is_some_and(|timeline| timeline < record.timeline)
        });
        let mut state = self.0.lock();
        state.peer_stranded_since =
            (is_stranded && commits_wait(view)).then(|| state.peer_stranded_since.unwrap_or(now));
        if state.peer_stranded_since.is_some_and(|since| now.since(since) >= REPAIR_SUSPECTED_AFTER) {
            state.hurry.cancel();
        }
    }

    /// Call this after the gate has opened, because the checkpoint's fsyncs would slow the WAL flushes that the
    /// gate waits for. Call it earlier only if a member must rewind before the epoch can be committed (I12).
    pub(crate) fn start(&self, layout: &Layout) {
        let mut state = self.0.lock();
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
}

fn commits_wait(view: &View) -> bool {
    let Postgres::Primary(primary) = &view.postgres else { return false };
    let Names::Quorum { members, acks } = &primary.names else { return false };
    let streams = |member: &&ha::Incarnation| primary.walsenders.get(member).is_some_and(|it| it.streaming);
    members.iter().filter(streams).count() < *acks as usize
}

/// No task waits for this checkpoint, so it has no timeout.
async fn write(layout: &Layout, is_paced: bool, hurry: &CancellationToken) -> Result<(), CheckpointError> {
    if is_paced && has_much_to_write(layout).await.unwrap_or(false) {
        match hurry.run_until_cancelled(Box::pin(pace_first_checkpoint(layout))).await {
            Some(Ok(())) => return Ok(()),
            Some(Err(error)) => {
                tracing::warn!(error = telemetry::report(&error), "the first checkpoint runs at full speed");
            }
            None => {
                tracing::info!(
                    "commits wait for the repair of a member, so the first checkpoint runs at full speed"
                );
            }
        }
    }
    checkpoint(layout, Sample::unknown).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;

    #[test]
    fn a_peer_on_an_older_timeline_ends_the_pacing_only_if_commits_wait_for_it() {
        let hurries = |names: &Names, streams: bool, seconds: u64| {
            let record = Record { timeline: ha::Timeline(2), ..fixtures::record(0, 2) };
            let mut view = fixtures::view(record.clone(), fixtures::primary(ha::Gate::Open));
            if let Postgres::Primary(primary) = &mut view.postgres {
                primary.names = names.clone();
                primary.walsenders.clear();
            }
            let first = FirstCheckpoint::default();
            for now in [0, seconds].map(fixtures::seconds) {
                let (name, mut peer) = fixtures::peer(1, |_| {});
                peer.announcement.timeline = Some(ha::Timeline(1));
                peer.announcement.streams_from = streams.then(|| fixtures::id(0));
                view.peers.insert(name, ha::Peer { heard_at: now, ..peer });
                first.hurry_for_repairs(&record, &view, now);
            }
            first.0.lock().hurry.is_cancelled()
        };
        let needed = Names::Quorum { members: [fixtures::id(1).incarnation].into(), acks: 1 };
        assert!(hurries(&needed, false, 5));
        assert!(!hurries(&needed, false, 4) && !hurries(&needed, true, 60));
        assert!(!hurries(&Names::Alone, false, 60));
    }
}
