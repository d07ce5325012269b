//! The clock for deadlines.

use ha::Instant;
use rustix::time::{ClockId, clock_gettime};

/// The current time of `CLOCK_BOOTTIME`, which keeps running while the machine is suspended. If a deadline
/// counts from a request, read the clock *before* sending: a slow answer must not extend the deadline.
pub fn boottime() -> Instant {
    let now = clock_gettime(ClockId::Boottime);
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    let nanos = u64::try_from(now.tv_nsec).unwrap_or(0);
    Instant(seconds.saturating_mul(1_000_000_000).saturating_add(nanos))
}

#[cfg(test)]
mod tests {
    #[test]
    fn time_does_not_run_backwards() {
        let first = super::boottime();
        assert!(super::boottime() >= first);
    }
}
