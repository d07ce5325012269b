//! Whether this standby lacks the stream from the leader that it should have (K7).
//!
//! A stream is expected only while a leader serves, so an election changes nobody's readiness. A stream that breaks
//! has some time to come back, but a standby that has not streamed since its start is not ready.

use std::time::Duration;

use ha::{Instant, Postgres, Record, View};

/// How long a standby stays ready after losing its stream while a leader serves.
const PATIENCE: Duration = Duration::from_secs(10);
/// A leader that was not heard for this long may be gone.
const HEARD: Duration = Duration::from_secs(3);

/// The stream of this standby, as observed at each turn of the driver.
#[derive(Debug, Default)]
pub(super) struct MissingStream {
    /// It has streamed since PostgreSQL was started.
    streamed: bool,
    /// Since when a leader serves and this standby does not stream from it.
    missing_since: Option<Instant>,
}

impl MissingStream {
    pub(super) fn observe(&mut self, view: &View, record: Option<&Record>, now: Instant) {
        let streams = match &view.postgres {
            // A standby that keeps requesting WAL of an older timeline briefly appears to stream.
            Postgres::Standby(standby) => {
                let same = record.is_none_or(|record| standby.timeline >= record.timeline);
                same && standby.streaming && standby.upstream.is_some()
            }
            Postgres::Unknown { .. } => return,
            _ => {
                *self = Self::default();
                return;
            }
        };
        self.streamed |= streams;
        if streams || !record.is_some_and(|record| serves(view, record, now)) {
            self.missing_since = None;
        } else {
            self.missing_since.get_or_insert(now);
        }
    }

    /// Whether the leader serves and this standby should stream from it, but does not.
    pub(super) fn is_missing(&self, now: Instant) -> bool {
        self.missing_since.is_some_and(|since| !self.streamed || now.since(since) >= PATIENCE)
    }
}

/// Whether the recorded leader says that it leads.
fn serves(view: &View, record: &Record, now: Instant) -> bool {
    let Some(leader) = &record.leader else { return false };
    view.peers.get(&leader.name).is_some_and(|peer| {
        let said = &peer.announcement;
        now.since(peer.heard_at) < HEARD && said.boot == leader.boot && said.leads == Some(record.epoch)
    })
}
