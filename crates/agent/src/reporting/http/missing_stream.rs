//! Detects a standby that should stream from the leader but does not, and therefore is not ready (K7).
//!
//! A missing stream counts only while a leader serves, so an election does not change any member's readiness.
//! A standby that loses its stream has a grace period to reconnect. A standby that has not streamed since its
//! start has no grace period.
//!
//! PostgreSQL renews a broken stream only after it has replayed all WAL that it has. On a reporting member
//! that can take as long as a query, so such a member misses no stream while it has WAL to replay.

use std::time::Duration;

use ha::{Instant, Lsn, Postgres, Record, Role, View};

/// How long a standby stays ready after losing its stream while a leader serves.
const RECONNECT_GRACE: Duration = Duration::from_secs(10);
/// A leader that has been silent for this long no longer counts as serving.
const LEADER_SILENCE_LIMIT: Duration = Duration::from_secs(3);

/// The state of this standby's stream, updated in each iteration of the agent's main loop.
#[derive(Debug, Default)]
pub(super) struct MissingStream {
    /// Whether the standby has streamed since PostgreSQL started.
    streamed: bool,
    /// When this standby was first seen without a stream while a leader was serving.
    missing_since: Option<Instant>,
    replayed: Option<Lsn>,
    /// Whether replay waits for a query.
    pub(super) is_replay_blocked: bool,
}

impl MissingStream {
    pub(super) fn observe(&mut self, view: &View, record: Option<&Record>, now: Instant) {
        let streams = match &view.postgres {
            // A standby stuck on an older timeline keeps reconnecting, and briefly appears to stream.
            Postgres::Standby(standby) => {
                let on_leaders_timeline = record.is_none_or(|record| standby.timeline >= record.timeline);
                let before = std::mem::replace(&mut self.replayed, standby.replayed);
                let has_advanced = before.is_some() && before < standby.replayed;
                let has_wal_left = view.role == Role::Reporting && (self.is_replay_blocked || has_advanced);
                (on_leaders_timeline && standby.streaming || has_wal_left) && standby.upstream.is_some()
            }
            Postgres::Unknown { .. } => return,
            _ => {
                *self = Self::default();
                return;
            }
        };
        self.streamed |= streams;
        if streams || !record.is_some_and(|record| leader_serves(view, record, now)) {
            self.missing_since = None;
        } else {
            self.missing_since.get_or_insert(now);
        }
    }

    /// Whether this standby does not stream from a serving leader, and has no grace period left.
    pub(super) fn is_missing(&self, now: Instant) -> bool {
        self.missing_since.is_some_and(|since| !self.streamed || now.since(since) >= RECONNECT_GRACE)
    }
}

/// Whether the leader in `record` has recently announced that it leads.
pub(super) fn leader_serves(view: &View, record: &Record, now: Instant) -> bool {
    let Some(leader) = &record.leader else { return false };
    view.peers.get(&leader.name).is_some_and(|peer| {
        let announced = &peer.announcement;
        now.since(peer.heard_at) < LEADER_SILENCE_LIMIT
            && announced.boot == leader.boot
            && announced.leads == Some(record.epoch)
    })
}
