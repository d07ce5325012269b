//! Exponential backoff with jitter after failed reconciliations, tracked for each cluster.

use std::{collections::HashMap, time::Duration};

use backon::{BackoffBuilder as _, ExponentialBackoff, ExponentialBuilder};
use parking_lot::Mutex;
use rand::RngExt as _;

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Backoff {
    /// The coming pauses of each failing cluster, by its UID.
    pauses: Mutex<HashMap<String, ExponentialBackoff>>,
}

impl Backoff {
    /// Counts a failure and returns the pause after it.
    pub(super) fn next_pause(&self, uid: &str) -> Duration {
        let series = ExponentialBuilder::new().with_min_delay(FIRST_PAUSE).with_max_delay(MAX_PAUSE);
        let pause =
            self.pauses.lock().entry(uid.to_owned()).or_insert(series.without_max_times().build()).next();
        pause.unwrap_or(MAX_PAUSE).mul_f64(rand::rng().random_range(0.8..1.0))
    }

    pub(super) fn reset(&self, uid: &str) {
        self.pauses.lock().remove(uid);
    }
}

/// The failure of one watch pauses all watches of its controller, and a restarted API server fails each of them
/// once. Growing pauses would then add up to minutes without any event.
pub(super) struct WatchBackoff;

impl Iterator for WatchBackoff {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        Some(Duration::from_secs(1))
    }
}

impl kube::runtime::utils::Backoff for WatchBackoff {
    fn reset(&mut self) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_a_cap_and_start_anew() {
        let backoff = Backoff::default();
        let pauses: Vec<Duration> = (0..20).map(|_| backoff.next_pause("u")).collect();
        assert!(pauses[0] <= FIRST_PAUSE && pauses[19] <= MAX_PAUSE && pauses[19] > Duration::from_secs(40));
        backoff.reset("u");
        assert!(backoff.next_pause("u") <= FIRST_PAUSE);
    }
}
