//! The agent's only clock: `CLOCK_BOOTTIME`, which keeps running while the machine is suspended (§5).
//!
//! The agent never compares this clock with another machine's. Suppose that it asks the API server to renew
//! its lease, and the answer arrives a second later. The renewal took effect at some point in that second,
//! but the agent cannot tell when. So it counts the lease from just *before* it sent the request. Do the same
//! for any request that extends a deadline.

use std::time::Duration;

use ha::Instant;
pub use kubernetes::clock::boottime as now;

/// The time left until `then`, or zero if `then` has passed.
pub fn until(then: Instant) -> Duration {
    then.since(now())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_moves_forward() {
        let before = now();
        assert!(before.0 > 0 && now() >= before);
        assert_eq!(until(before), Duration::ZERO);
        assert!(until(before.after(Duration::from_secs(60))) > Duration::from_secs(50));
    }
}
