//! When a pod that is being terminated may end.
//!
//! The pod must not end while PostgreSQL runs or the write route points here. The peers must also have had time to hear
//! its WAL position: if it holds the only copy, they cannot elect without that. Once PostgreSQL is stopped, the pod
//! stays for at most [`LONGEST_STAY`].

use std::time::Duration;

use ha::{Instant, Postgres, RecordView, View};

/// How long a former leader stays after the write route has moved. A node's proxy follows up to a second late. Until
/// then clients retry at once if the port refuses them, but only after a second or more if the address is gone (K4).
const PROXY_DELAY: Duration = Duration::from_secs(2);
/// The longest time that a stopped member stays to report how far its log reaches.
const LONGEST_STAY: Duration = Duration::from_secs(15);

/// Since when PostgreSQL is stopped, and when the write route last pointed here.
#[derive(Debug, Default)]
pub(super) struct PodTermination {
    stopped_since: Option<Instant>,
    routed_at: Option<Instant>,
}

impl PodTermination {
    /// Notes whether the write route points here.
    pub(super) fn observe_route(&mut self, view: &View, now: Instant) {
        if matches!(view.route, ha::Route::Here { .. }) {
            self.routed_at = Some(now);
        }
    }

    /// Whether the pod may end. `busy`: an act, a swap or a call is under way.
    pub(super) fn may_end(&mut self, view: &View, busy: bool, now: Instant) -> bool {
        let down = matches!(view.postgres, Postgres::Absent | Postgres::Stopped(_));
        if !down || busy {
            self.stopped_since = None;
            return false;
        }
        let since = *self.stopped_since.get_or_insert(now);
        let lingered = now.since(since) >= LONGEST_STAY;
        let leader = match &view.record {
            RecordView::Known { record, .. } => record.leader.as_ref(),
            _ => None,
        };
        let leads = leader.is_some_and(|leader| {
            leader.member() == view.member && leader.boot == view.boot && !leader.stopped
        });
        let another = leader.is_some_and(|leader| leader.member() != view.member);
        let left = |at: Instant| another && now.since(at) < PROXY_DELAY;
        let routed = matches!(view.route, ha::Route::Here { .. }) || self.routed_at.is_some_and(left);
        lingered || !(routed || leads)
    }
}
