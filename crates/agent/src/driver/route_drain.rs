//! Keeps the gate of a former leader closed until clients are no longer routed to it (§4 step 8, K3).
//!
//! A former primary that comes back as a standby would accept the connections of writers and answer each write with
//! error 25006. Behind a closed gate they get error 28000 instead and reconnect (P25). The gate stays closed until
//! the record names another leader and the slice has not pointed here for as long as a node's proxy may lag. If the
//! slice does not move, the gate opens after a bounded time. Must never keep readers away for good, nor close a
//! standby that was not the leader: reads go on without an API server. Proved by the tests below.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ha::Instant;

/// A node's proxy takes up to a second to follow a slice (K4).
const PROXY_DELAY: Duration = Duration::from_secs(1);
/// How long the gate stays closed once another member leads, if the slice still points here or cannot be read.
const LONGEST_BESIDE_LEADER: Duration = Duration::from_secs(5);
/// How long the gate stays closed while nobody else leads: this may be the only copy that can be read.
const LONGEST_WITHOUT_LEADER: Duration = Duration::from_secs(30);

/// What is known of the route to this member.
#[derive(Debug, Default)]
pub(crate) struct RouteDrain(Mutex<DrainState>);

#[derive(Debug, Default)]
struct DrainState {
    /// Whether the slice points at this pod; none before it was read.
    here: Option<bool>,
    /// When the slice was last seen to point here.
    last_here_at: Option<Instant>,
    /// The last known leader is this member.
    was_leader: bool,
    /// Since when the record names another leader.
    other_leader_since: Option<Instant>,
    /// While no other member leads: when the gate was first kept closed, and when that was last checked.
    closed_without_leader: Option<(Instant, Instant)>,
}

impl RouteDrain {
    /// To be called at every turn. `here`: whether the slice points here, if it was read. `leads`: whether the newest
    /// known record names this member, if there is one.
    pub(crate) fn observe(&self, here: Option<bool>, leads: Option<bool>, now: Instant) {
        let mut state = self.lock();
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

    /// Whether a standby here keeps its gate closed.
    pub(crate) fn keeps_gate_closed(&self, now: Instant) -> bool {
        let mut state = self.lock();
        let may_be_here = state.here.unwrap_or(state.was_leader);
        let Some(since) = state.other_leader_since else {
            let (since, _) = state
                .closed_without_leader
                .filter(|(_, asked)| now.since(*asked) < LONGEST_WITHOUT_LEADER)
                .unwrap_or((now, now));
            state.closed_without_leader = Some((since, now));
            return may_be_here && now.since(since) < LONGEST_WITHOUT_LEADER;
        };
        if may_be_here {
            return now.since(since) < LONGEST_BESIDE_LEADER;
        }
        state.last_here_at.is_some_and(|at| now.since(at) < PROXY_DELAY)
    }

    fn lock(&self) -> MutexGuard<'_, DrainState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant(millis * 1_000_000)
    }

    #[test]
    fn k3_a_former_primary_is_closed_until_the_route_has_moved_and_proxies_know() {
        let drain = RouteDrain::default();
        drain.observe(Some(true), Some(true), at(0));
        assert!(drain.keeps_gate_closed(at(59_000)), "nobody else leads yet");
        drain.observe(Some(true), Some(false), at(60_000));
        assert!(drain.keeps_gate_closed(at(60_500)), "the slice still points here");
        drain.observe(Some(false), Some(false), at(60_600));
        assert!(drain.keeps_gate_closed(at(60_900)), "proxies may not have followed yet");
        assert!(!drain.keeps_gate_closed(at(61_000)));
    }

    #[test]
    fn a_slice_that_does_not_move_keeps_readers_away_for_a_bounded_time_only() {
        let drain = RouteDrain::default();
        drain.observe(Some(true), Some(true), at(0));
        drain.observe(Some(true), Some(false), at(1000));
        drain.observe(Some(true), Some(false), at(5000));
        assert!(drain.keeps_gate_closed(at(5999)));
        assert!(!drain.keeps_gate_closed(at(6000)));
    }

    #[test]
    fn while_nobody_else_leads_readers_are_kept_away_for_a_bounded_time_only() {
        let drain = RouteDrain::default();
        drain.observe(Some(true), Some(true), at(0));
        assert!(drain.keeps_gate_closed(at(1000)));
        assert!(drain.keeps_gate_closed(at(16_000)));
        assert!(drain.keeps_gate_closed(at(30_999)));
        assert!(!drain.keeps_gate_closed(at(31_000)));
    }

    #[test]
    fn whoever_was_not_led_to_serves_readers_at_once_and_without_an_api_server() {
        let drain = RouteDrain::default();
        assert!(!drain.keeps_gate_closed(at(0)), "nothing is known: a standby since ever");
        drain.observe(None, Some(false), at(1));
        assert!(!drain.keeps_gate_closed(at(2)));
        drain.observe(Some(false), Some(false), at(3));
        assert!(!drain.keeps_gate_closed(at(3)));
        let restarted = RouteDrain::default();
        restarted.observe(None, Some(true), at(1));
        assert!(restarted.keeps_gate_closed(at(2)), "it led, and nobody knows where the slice points");
    }
}
