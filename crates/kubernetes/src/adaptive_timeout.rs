//! A timeout that adapts to the API server: twice the duration of the last call, within limits.
//!
//! A call without an answer must time out eventually, because its connection may be dead. But if the API
//! server took slightly longer than a fixed timeout, every call would fail, including the swap that ends an
//! election. So each call that times out doubles the next timeout.
//!
//! `bench failover --faults api-slow --then postmaster` tests this: it kills a postmaster while the API
//! server answers two seconds late.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The current timeout. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct AdaptiveTimeout {
    min: Duration,
    max: Duration,
    millis: Arc<AtomicU64>,
}

impl AdaptiveTimeout {
    pub(crate) fn between(min: Duration, max: Duration) -> Self {
        let timeout = Self { min, max: max.max(min), millis: Arc::default() };
        timeout.set(min);
        timeout
    }

    pub(crate) fn get(&self) -> Duration {
        Duration::from_millis(self.millis.load(Ordering::Relaxed))
    }

    /// Adapts the timeout after a call that lasted `time`. Calls that timed out count too.
    pub(crate) fn adapt(&self, time: Duration) {
        self.set(time.saturating_mul(2));
    }

    fn set(&self, timeout: Duration) {
        let millis = timeout.clamp(self.min, self.max).as_millis();
        self.millis.store(u64::try_from(millis).unwrap_or(u64::MAX), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timeout_follows_the_time_that_answers_take() {
        let second = Duration::from_secs;
        let timeout = AdaptiveTimeout::between(second(2), second(10));
        assert_eq!(timeout.get(), second(2));
        for (took, next) in [(second(2), 4), (second(3), 6), (second(6), 10), (Duration::from_millis(5), 2)] {
            timeout.adapt(took);
            assert_eq!(timeout.get(), second(next), "after a call of {took:?}");
        }
    }
}
