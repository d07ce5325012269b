//! Decides when a terminating pod may end.
//!
//! The pod stays as long as any of these holds:
//! - PostgreSQL runs.
//! - The Service `pgwrite` points to the pod.
//! - The record names this life as leader and does not say that it has stopped cleanly. The pod stays so
//!   that the peers can receive this member's WAL position, which they may need to elect a leader.
//!
//! Once PostgreSQL is stopped, the pod stays for at most [`MAX_LINGER`].

use std::time::Duration;

use ha::{Instant, Postgres, RecordView, View};

/// How long a former leader's pod stays after `pgwrite` has moved to another pod. kube-proxy takes up to a
/// second to apply the move. Until then, the old pod refuses clients, and they retry at once. If the pod were
/// gone, their connection attempts would hang for a second or more (K4).
const PROXY_DELAY: Duration = Duration::from_secs(2);
const MAX_LINGER: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(super) struct PodTermination {
    stopped_since: Option<Instant>,
    routed_at: Option<Instant>,
}

impl PodTermination {
    pub(super) fn observe_route(&mut self, view: &View, now: Instant) {
        if matches!(view.route, ha::Route::Here { .. }) {
            self.routed_at = Some(now);
        }
    }

    /// Whether the pod may end. `busy` means that work on PostgreSQL or an API call is still running.
    pub(super) fn may_end(&mut self, view: &View, busy: bool, now: Instant) -> bool {
        let down = matches!(view.postgres, Postgres::Absent | Postgres::Stopped(_));
        if !down || busy {
            self.stopped_since = None;
            return false;
        }
        let since = *self.stopped_since.get_or_insert(now);
        let lingered = now.since(since) >= MAX_LINGER;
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
