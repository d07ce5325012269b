//! Proof that the driver's main loop still runs.
//!
//! If the driver hangs while the rest of the agent works, PostgreSQL must not be kept alive. So the heartbeat is sent
//! only while the last touch is younger than the bound.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ha::Instant;

use crate::clock;

/// The longest time allowed between two touches. With the supervisor's 2 s added, it stays within the protocol's limit
/// for the default `fence` of 3 s (I15).
pub const STALL: Duration = Duration::from_secs(3);

/// Touched by the driver at every turn of its loop; cheap to clone.
#[derive(Debug, Clone)]
pub struct LoopProgress {
    last: Arc<AtomicU64>,
    bound: Arc<AtomicU64>,
}

impl Default for LoopProgress {
    fn default() -> Self {
        Self::new(STALL)
    }
}

impl LoopProgress {
    /// Creation counts as the first touch.
    pub fn new(bound: Duration) -> Self {
        let this = Self { last: Arc::default(), bound: Arc::default() };
        this.set_bound(bound);
        this.touch();
        this
    }

    /// To be called at every turn of the driver's loop.
    pub fn touch(&self) {
        self.last.store(clock::now().0, Ordering::Relaxed);
    }

    /// Changes the time limit, for example to the user's `fence`.
    pub fn set_bound(&self, bound: Duration) {
        self.bound.store(u64::try_from(bound.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Whether the driver hangs.
    pub fn stalled(&self) -> bool {
        let since = clock::now().since(Instant(self.last.load(Ordering::Relaxed)));
        since > Duration::from_nanos(self.bound.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_driver_that_is_not_touched_stalls_and_recovers() {
        let progress = LoopProgress::new(Duration::from_millis(20));
        assert!(!progress.stalled());
        std::thread::sleep(Duration::from_millis(40));
        assert!(progress.stalled());
        progress.touch();
        assert!(!progress.stalled());
    }
}
