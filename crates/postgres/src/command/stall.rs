//! Waits for work of any duration, until it finishes or stalls.
//!
//! A fixed timeout would abort healthy work on a large database or a slow disk. So this module samples a
//! progress counter, and gives up only when the counter has not changed for a time called the *patience*.
//! A pause between two samples counts as at most two seconds, because the machine may have been suspended.

use std::ops::RangeInclusive;
use std::time::Duration;

use tokio::time::Instant;

use crate::command::process_work::ProcessWork;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sample {
    /// Any number that changes while the work makes progress. `None` means that the progress is unknown, and
    /// never counts as a stall.
    pub position: Option<u64>,
    /// How long the position may stay the same. It can differ between phases of the work.
    pub patience: Duration,
}

impl Sample {
    /// A sample for a program. The program counts as making progress while it or its children use CPU time.
    pub fn of_program(pid: i32, patience: Duration) -> Self {
        Self { position: ProcessWork::of_program(pid).map(|work| work.run_time), patience }
    }

    /// For work without visible progress, which gets a fixed timeout.
    pub fn fixed(timeout: Duration) -> Self {
        Self { position: Some(0), patience: timeout }
    }

    /// For work without visible progress and without a timeout.
    pub fn unknown() -> Self {
        Self { position: None, patience: Duration::MAX }
    }
}

/// The error for stalled work, with the patience that ran out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("no progress for {0:?}")]
pub struct Stalled(pub Duration);

#[derive(Debug, Default)]
pub struct StallDetector {
    position: Option<u64>,
    unchanged_for: Duration,
}

impl StallDetector {
    /// Adds a sample; `after` is the time since the previous one. Returns the remaining patience; zero means
    /// that the work has stalled.
    pub fn remaining_patience(&mut self, sample: Sample, after: Duration) -> Duration {
        if sample.position.is_none() || sample.position != self.position {
            *self = Self { position: sample.position, unchanged_for: Duration::ZERO };
        } else {
            self.unchanged_for += after.min(2 * SAMPLE_INTERVAL);
        }
        sample.patience.saturating_sub(self.unchanged_for)
    }
}

/// Runs `work` to its end. If it stalls, drops it and fails.
pub async fn run_unless_stalled<T>(
    work: impl Future<Output = T>,
    mut sample: impl FnMut() -> Sample,
) -> Result<T, Stalled> {
    let mut work = std::pin::pin!(work);
    let mut detector = StallDetector::default();
    let mut sampled_at = Instant::now();
    loop {
        let sample = sample();
        let now = Instant::now();
        let left = detector.remaining_patience(sample, now - sampled_at);
        sampled_at = now;
        if left.is_zero() {
            return Err(Stalled(sample.patience));
        }
        if let Ok(done) = tokio::time::timeout(left.min(SAMPLE_INTERVAL), work.as_mut()).await {
            return Ok(done);
        }
    }
}

/// The pause after periodic work that `took` this long, so that the work takes a twentieth of the time. The upper
/// limit keeps one hang of the volume from suspending the work for hours.
pub fn pause_after(took: Duration, limits: RangeInclusive<Duration>) -> Duration {
    took.saturating_mul(19).clamp(*limits.start(), *limits.end())
}

/// How long a polling loop should sleep: 1% of the time `waited` so far, capped at a second, but at least
/// `shortest`. Long work is thus polled rarely, and its end is still noticed with little extra delay.
pub fn poll_interval(waited: Duration, shortest: Duration) -> Duration {
    (waited / 100).clamp(shortest, SAMPLE_INTERVAL.max(shortest))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn at(position: u64) -> Sample {
        Sample { position: Some(position), patience: 3 * SECOND }
    }

    #[test]
    fn only_a_position_that_stays_the_same_for_the_whole_patience_is_a_stall() {
        let mut detector = StallDetector::default();
        for position in 0..100 {
            assert_eq!(detector.remaining_patience(at(position), 2 * SECOND), 3 * SECOND, "it moves");
        }
        assert_eq!(detector.remaining_patience(at(99), 2 * SECOND), SECOND);
        assert_eq!(detector.remaining_patience(at(98), SECOND), 3 * SECOND, "back is movement, too");
        assert_eq!(detector.remaining_patience(at(98), 2 * SECOND), SECOND);
        assert_eq!(detector.remaining_patience(at(98), SECOND), Duration::ZERO);
    }

    #[test]
    fn neither_an_unknown_position_nor_a_suspended_machine_is_a_stall() {
        let mut detector = StallDetector::default();
        let unknown = Sample { position: None, ..at(0) };
        for _ in 0..100 {
            assert_eq!(detector.remaining_patience(unknown, 2 * SECOND), 3 * SECOND);
        }
        assert_eq!(detector.remaining_patience(at(1), SECOND), 3 * SECOND);
        assert_eq!(detector.remaining_patience(at(1), 3600 * SECOND), SECOND, "no sample for an hour");
    }

    #[tokio::test(start_paused = true)]
    async fn slow_work_finishes_and_stalled_work_is_dropped() {
        let position = AtomicU64::new(0);
        let work = async {
            for _ in 0..3600 {
                tokio::time::sleep(2 * SECOND).await;
                position.fetch_add(1, Ordering::Relaxed);
            }
        };
        let sample = || at(position.load(Ordering::Relaxed));
        assert_eq!(run_unless_stalled(work, sample).await, Ok(()));
        let began = Instant::now();
        let never = std::future::pending::<()>();
        assert_eq!(run_unless_stalled(never, sample).await, Err(Stalled(3 * SECOND)));
        assert_eq!(began.elapsed().as_secs(), 3);
    }
}
