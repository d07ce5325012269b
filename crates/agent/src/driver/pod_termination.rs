//! Decides when a terminating pod may end.
//!
//! The pod stays as long as any of these holds:
//! - PostgreSQL runs.
//! - The Service `pgwrite` points to the pod.
//! - The record names this life as leader and does not say that it has stopped cleanly. The pod stays so
//!   that the peers can receive this member's WAL position, which they may need to elect a leader.
//!
//! If the whole cluster ends, nobody is elected, and a leader stays only to record a clean stop.
//!
//! Once PostgreSQL is stopped, the pod stays for at most [`MAX_LINGER`]. A server without processes whose
//! files cannot be read, as with a damaged `pg_control`, counts as stopped.

use std::time::Duration;

use ha::{Instant, Postgres, RecordView, View};

/// How long a former leader's pod stays after `pgwrite` has moved to another pod. kube-proxy takes up to a
/// second to apply the move. Until then, the old pod refuses clients, and they retry at once. If the pod were
/// gone, their connection attempts would hang for a second or more (K4).
const PROXY_DELAY: Duration = Duration::from_secs(2);
const MAX_LINGER: Duration = Duration::from_secs(15);
/// After every stop, the server's state is unknown until its files have been read. They count as unreadable
/// only after this time.
const UNREADABLE_AFTER: Duration = Duration::from_secs(3);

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
    /// Since when PostgreSQL has no process, and the probe cannot tell its state.
    unknown_since: Option<Instant>,
    routed_at: Option<Instant>,
}

impl PodTermination {
    pub(super) fn observe_route(&mut self, view: &View, now: Instant) {
        if matches!(view.route, ha::Route::Here { .. }) {
            self.routed_at = Some(now);
        }
    }

    /// `is_gone` means that no process of PostgreSQL runs.
    pub(super) fn observe_probe(&mut self, probed: &Postgres, is_gone: bool, now: Instant) {
        let is_unknown = is_gone && matches!(probed, Postgres::Unknown { .. });
        self.unknown_since = is_unknown.then_some(self.unknown_since.unwrap_or(now));
    }

    /// Since when PostgreSQL counts as stopped. `None` while an act runs.
    fn down_since(&mut self, view: &View, work: Work, now: Instant) -> Option<Instant> {
        let is_idle = work != Work::Act;
        if is_idle && matches!(view.postgres, Postgres::Absent | Postgres::Stopped(_)) {
            return Some(*self.stopped_since.get_or_insert(now));
        }
        self.stopped_since = None;
        // Acts do not reset this time, because a former primary in an unknown state is stopped every second.
        self.unknown_since.filter(|since| is_idle && now.since(*since) >= UNREADABLE_AFTER)
    }

    pub(super) fn may_end(&mut self, view: &View, work: Work, now: Instant) -> bool {
        let Some(since) = self.down_since(view, work, now) else { return false };
        let lingered = now.since(since) >= MAX_LINGER;
        let leader = match &view.record {
            RecordView::Known { record, .. } => record.leader.as_ref(),
            _ => None,
        };
        let leads = leader.is_some_and(|leader| {
            leader.member() == view.member && leader.boot == view.boot && !leader.stopped
        });
        let may_elect = !view.is_cluster_ending();
        let is_clean_stop = matches!(&view.postgres, Postgres::Stopped(it) if it.clean && !it.was_standby);
        let is_needed = leads && (may_elect || is_clean_stop);
        let another = may_elect && leader.is_some_and(|leader| leader.member() != view.member);
        let left = |at: Instant| another && now.since(at) < PROXY_DELAY;
        let routed = matches!(view.route, ha::Route::Here { .. }) || self.routed_at.is_some_and(left);
        lingered || !(routed || is_needed || work == Work::ApiCall)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;

    #[test]
    fn a_server_in_an_unknown_state_keeps_the_pod_only_while_it_has_processes() {
        let view = fixtures::view(fixtures::record(1, 3), Postgres::Unknown { why: String::new() });
        for is_gone in [true, false] {
            let mut termination = PodTermination::default();
            let mut may_end = |work, after| {
                let now = Instant(1).after(after);
                termination.observe_probe(&view.postgres, is_gone, now);
                termination.may_end(&view, work, now)
            };
            assert!(!may_end(Work::None, Duration::ZERO), "the files may not have been read yet");
            assert!(!may_end(Work::Act, MAX_LINGER));
            assert_eq!(may_end(Work::ApiCall, MAX_LINGER), is_gone);
        }
    }

    #[test]
    fn api_calls_that_never_succeed_do_not_keep_the_pod() {
        let (view, start) = (fixtures::view(fixtures::record(1, 3), Postgres::Absent), Instant(1));
        for (work, ends) in [(Work::ApiCall, true), (Work::Act, false)] {
            let mut termination = PodTermination::default();
            assert!(!termination.may_end(&view, work, start));
            assert_eq!(termination.may_end(&view, work, start.after(MAX_LINGER)), ends, "{work:?}");
        }
    }

    /// The view of `pg-0` while its pod and that of `pg-2` terminate.
    fn terminating(leader: u64, postgres: Postgres, peer_terminates: bool) -> View {
        let mut view = fixtures::view(fixtures::record(leader, 3), postgres);
        view.terminating = true;
        view.peers.extend([
            fixtures::peer(1, |said| said.terminating = peer_terminates),
            fixtures::peer(2, |said| said.terminating = true),
        ]);
        view
    }

    fn stopped(was_standby: bool, clean: bool) -> Postgres {
        Postgres::Stopped(ha::Stopped { timeline: ha::Timeline(1), was_standby, clean, end: None })
    }

    #[test]
    fn k4_a_former_leader_waits_for_kube_proxy_only_if_a_peer_stays() {
        for all_terminate in [false, true] {
            let view = terminating(1, stopped(false, true), all_terminate);
            let mut termination = PodTermination { routed_at: Some(Instant(1)), ..PodTermination::default() };
            assert_eq!(termination.may_end(&view, Work::None, Instant(1)), all_terminate);
            assert!(termination.may_end(&view, Work::None, Instant(1).after(PROXY_DELAY)));
        }
    }

    #[test]
    fn a_leader_without_a_peer_that_stays_remains_only_to_record_a_clean_stop() {
        for (postgres, all_terminate, ends) in [
            (stopped(false, true), true, false),
            (stopped(false, false), true, true),
            (stopped(true, true), true, true),
            (stopped(false, false), false, false),
        ] {
            let view = terminating(0, postgres, all_terminate);
            assert_eq!(PodTermination::default().may_end(&view, Work::None, Instant(1)), ends, "{view:?}");
        }
    }
}
