//! Keeps the gate of a former leader closed until clients are no longer routed to it (§4 step 8, K3).
//!
//! A former primary that comes back as a standby may still receive clients that want to write. With an open
//! gate, each of their writes would fail with error 25006 (read-only transaction). With a closed gate, their
//! login fails with error 28000 (invalid authorization), and they reconnect (P25).
//!
//! The gate stays closed while the EndpointSlice of the Service `pgwrite` ("the slice") points to this pod.
//! Once another member leads and the slice no longer points here, the gate stays closed for one more second,
//! because kube-proxy needs time to apply the change.
//!
//! If the slice does not change, the gate opens after a timeout, so that readers are not locked out forever.
//! A standby that was not the leader keeps its gate open, so that reads do not depend on the API server.

use std::time::Duration;

use ha::Instant;
use parking_lot::Mutex;

/// kube-proxy takes up to a second to apply a change of an EndpointSlice (K4).
const PROXY_DELAY: Duration = Duration::from_secs(1);
/// How long the gate stays closed once another member leads, if the slice still points to this pod or cannot
/// be read.
const MAX_CLOSED_WITH_LEADER: Duration = Duration::from_secs(5);
/// How long the gate stays closed while no other member leads and the slice may still point to this pod. The
/// gate must open eventually, because this member may have the only readable copy of the data.
const MAX_CLOSED_WITHOUT_LEADER: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct RouteDrain(Mutex<DrainState>);

#[derive(Debug, Default)]
struct DrainState {
    /// Whether the slice points at this pod. `None` until it has been read.
    here: Option<bool>,
    /// When the slice was last seen to point here.
    last_here_at: Option<Instant>,
    was_leader: bool,
    /// Since when the record names another leader.
    other_leader_since: Option<Instant>,
    /// The times of the first and the latest call of `keeps_gate_closed` while no other member leads.
    closed_without_leader: Option<(Instant, Instant)>,
}

impl RouteDrain {
    /// Call this in every iteration of the main loop. `here` is whether the slice points to this pod, and
    /// `leads` is whether the newest known record names this member. Each is `None` if unknown.
    pub(crate) fn observe(&self, here: Option<bool>, leads: Option<bool>, now: Instant) {
        let mut state = self.0.lock();
        if let Some(here) = here {
            state.here = Some(here);
            if here {
                state.last_here_at = Some(now);
            }
        }
        match leads {
            Some(true) => (state.was_leader, state.other_leader_since) = (true, None),
            Some(false) => {
                state.other_leader_since.get_or_insert(now);
            }
            None => {}
        }
    }

    /// Call this while PostgreSQL is a primary. It resets the timer for `MAX_CLOSED_WITHOUT_LEADER`.
    pub(crate) fn observe_primary(&self) {
        self.0.lock().closed_without_leader = None;
    }

    /// Whether this member must keep its gate closed as a standby.
    pub(crate) fn keeps_gate_closed(&self, now: Instant) -> bool {
        let mut state = self.0.lock();
        let may_be_here = state.here.unwrap_or(state.was_leader);
        let Some(since) = state.other_leader_since else {
            // Nobody calls this function during crash recovery, so restart the timeout after a long pause.
            let (since, _) = state
                .closed_without_leader
                .filter(|(_, asked)| now.since(*asked) < MAX_CLOSED_WITHOUT_LEADER)
                .unwrap_or((now, now));
            state.closed_without_leader = Some((since, now));
            return may_be_here && now.since(since) < MAX_CLOSED_WITHOUT_LEADER;
        };
        if may_be_here {
            return now.since(since) < MAX_CLOSED_WITH_LEADER;
        }
        state.last_here_at.is_some_and(|at| now.since(at) < PROXY_DELAY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::millis;

    #[test]
    fn k3_a_former_primary_is_closed_until_the_route_has_moved_and_proxies_know() {
        let drain = RouteDrain::default();
        drain.observe(Some(true), Some(true), millis(0));
        assert!(drain.keeps_gate_closed(millis(59_000)), "nobody else leads yet");
        drain.observe(Some(true), Some(false), millis(60_000));
        assert!(drain.keeps_gate_closed(millis(60_500)), "the slice still points here");
        drain.observe(Some(false), Some(false), millis(60_600));
        assert!(drain.keeps_gate_closed(millis(60_900)), "proxies may not have followed yet");
        assert!(!drain.keeps_gate_closed(millis(61_000)));
    }

    #[test]
    fn a_slice_that_does_not_move_keeps_readers_away_for_a_bounded_time_only() {
        let drain = RouteDrain::default();
        drain.observe(Some(true), Some(true), millis(0));
        drain.observe(Some(true), Some(false), millis(1000));
        drain.observe(Some(true), Some(false), millis(5000));
        assert!(drain.keeps_gate_closed(millis(5999)));
        assert!(!drain.keeps_gate_closed(millis(6000)));
    }

    #[test]
    fn while_nobody_else_leads_readers_are_kept_away_for_a_bounded_time_only() {
        let drain = RouteDrain::default();
        drain.observe(Some(true), Some(true), millis(0));
        assert!(drain.keeps_gate_closed(millis(1000)));
        assert!(drain.keeps_gate_closed(millis(16_000)));
        assert!(drain.keeps_gate_closed(millis(30_999)));
        assert!(!drain.keeps_gate_closed(millis(31_000)));
        drain.observe_primary();
        assert!(drain.keeps_gate_closed(millis(40_000)), "a second failure starts a new timeout");
        assert!(drain.keeps_gate_closed(millis(100_000)), "a long crash recovery does not use it up");
    }

    #[test]
    fn a_member_that_never_led_serves_readers_at_once_without_an_api_server() {
        let drain = RouteDrain::default();
        assert!(!drain.keeps_gate_closed(millis(0)), "nothing is known, so it never led");
        drain.observe(None, Some(false), millis(1));
        assert!(!drain.keeps_gate_closed(millis(2)));
        drain.observe(Some(false), Some(false), millis(3));
        assert!(!drain.keeps_gate_closed(millis(3)));
        let restarted = RouteDrain::default();
        restarted.observe(None, Some(true), millis(1));
        assert!(restarted.keeps_gate_closed(millis(2)), "it led, and the slice is unknown");
    }
}
