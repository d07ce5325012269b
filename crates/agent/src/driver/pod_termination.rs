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

/// What the agent is still doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Work {
    None,
    /// Calls may be repeated forever, for example after the member's Role was deleted with its cluster.
    ApiCall,
    /// Work on PostgreSQL or its files.
    Act,
}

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

    pub(super) fn may_end(&mut self, view: &View, work: Work, now: Instant) -> bool {
        let down = matches!(view.postgres, Postgres::Absent | Postgres::Stopped(_));
        if !down || work == Work::Act {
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
        lingered || !(routed || leads || work == Work::ApiCall)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;

    #[test]
    fn api_calls_that_never_succeed_do_not_keep_the_pod() {
        let (view, start) = (fixtures::view(fixtures::record(1, 3), Postgres::Absent), Instant(1));
        for (work, ends) in [(Work::ApiCall, true), (Work::Act, false)] {
            let mut termination = PodTermination::default();
            assert!(!termination.may_end(&view, work, start));
            assert_eq!(termination.may_end(&view, work, start.after(MAX_LINGER)), ends, "{work:?}");
        }
    }
}
