//! How soon an agent that ended is started again.
//!
//! A killed agent must restart well before the supervisor kills PostgreSQL for its silence (§5). An agent in a crash
//! loop sends a heartbeat at each start but cannot fence, so it must not keep PostgreSQL alive (I15). The pause
//! therefore grows only after runs that were too short to fence, and it grows beyond the silence limit, up to
//! [`LONGEST`].

use std::time::Duration;

use ha::Instant;

/// The first restart is immediate. This is the pause before the second.
const FIRST: Duration = Duration::from_millis(200);
/// The longest pause.
pub(super) const LONGEST: Duration = Duration::from_secs(5);
/// An agent that ran for this long has not failed at its start, and had time to fence within the default `fence`.
const SETTLED: Duration = Duration::from_secs(3);

/// When the agent may be started again.
#[derive(Debug, Default)]
pub(super) struct RestartBackoff {
    /// Runs in a row that were too short, or could not start.
    failures: u32,
    due: Instant,
}

impl RestartBackoff {
    /// Notes that a run of this length has ended; zero if the agent could not be started.
    pub(super) fn record_end(&mut self, lasted: Duration, now: Instant) {
        if lasted >= SETTLED {
            self.failures = 0;
        }
        let pause = match self.failures {
            0 => Duration::ZERO,
            n => FIRST.saturating_mul(1 << (n - 1).min(10)).min(LONGEST),
        };
        self.failures = self.failures.saturating_add(1);
        self.due = now.after(pause);
    }

    /// When the agent may be started.
    pub(super) fn due(&self) -> Instant {
        self.due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::SILENCE;

    /// The pauses after `lives` runs, each of length `lasted`.
    fn pauses(lasted: Duration, lives: usize) -> Vec<Duration> {
        let mut backoff = RestartBackoff::default();
        let now = Instant(7);
        (0..lives)
            .map(|_| {
                backoff.record_end(lasted, now);
                backoff.due().since(now)
            })
            .collect()
    }

    #[test]
    fn who_is_killed_every_few_seconds_is_back_at_once_and_postgres_lives() {
        assert!(pauses(SETTLED, 20).iter().all(Duration::is_zero));
    }

    #[test]
    fn who_fails_again_and_again_does_not_keep_postgres_alive() {
        let pauses = pauses(Duration::from_millis(2999), 12);
        assert_eq!(pauses[0], Duration::ZERO, "once is no habit");
        assert!(pauses[..4].iter().all(|pause| *pause < SILENCE), "{pauses:?}");
        assert!(pauses[5] > SILENCE, "{pauses:?}");
        assert_eq!(pauses[11], LONGEST);
    }
}
