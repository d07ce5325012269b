//! The timeouts and intervals of a Lease election, all derived from one TTL.
//!
//! `election::tests::times_that_do_not_fit_are_refused` tests the limits. The elector's simulator tests the
//! times with the fastest and slowest clocks allowed.

use std::time::Duration;

/// How far the rate of a candidate's clock may safely deviate from the true rate: 10 %, fast or slow.
pub const CLOCK_RATE_PERMILLE: u32 = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Times {
    pub(super) ttl: Duration,
    pub(super) deadline: Duration,
    pub(super) renew: Duration,
    pub(super) retry: Duration,
    pub(super) call: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTimes {
    /// The API server would not have enough time to answer.
    #[error("a TTL of {0:?} is too short: one second is the least, since the Lease counts in seconds")]
    TooShort(Duration),
    /// Replacing a crashed leader would take too long.
    #[error("a TTL of {0:?} is too long: one hour is the most")]
    TooLong(Duration),
    /// A holder that cannot renew the Lease could still act as leader when another candidate takes over.
    #[error("the deadline leaves no room for clocks that run at different rates")]
    DeadlineTooLate,
    /// A single lost response would end a term.
    #[error("the deadline must leave time for a renewal, a second one and a call of each")]
    DeadlineTooEarly,
}

impl Times {
    pub const SHORTEST: Duration = Duration::from_secs(1);
    pub const LONGEST: Duration = Duration::from_secs(3600);

    /// Derives the times from a TTL. The holder renews every 1/3 TTL, and an API call times out after 1/6
    /// TTL. A holder that cannot renew stops acting as leader at its deadline, after 4/5 TTL.
    ///
    /// The deadline is safe with clocks that run 10 % fast or slow. A slow holder stops after 0.8/0.9 = 0.89
    /// TTL of real time, and a fast candidate takes over only after 1/1.1 = 0.91 TTL.
    ///
    /// # Errors
    ///
    /// If the TTL is out of range.
    pub fn of_ttl(ttl: Duration) -> Result<Self, InvalidTimes> {
        if ttl < Self::SHORTEST {
            return Err(InvalidTimes::TooShort(ttl));
        }
        if ttl > Self::LONGEST {
            return Err(InvalidTimes::TooLong(ttl));
        }
        let times =
            Self { ttl, deadline: ttl * 4 / 5, renew: ttl / 3, retry: (ttl / 20).min(SECOND), call: ttl / 6 };
        times.checked()
    }

    /// Overrides the deadline without checks, so that a simulator can show what goes wrong.
    #[cfg(any(test, feature = "switchable-rules"))]
    #[must_use]
    pub fn with_unsafe_deadline(self, deadline: Duration) -> Self {
        Self { deadline, ..self }
    }

    pub(super) fn checked(self) -> Result<Self, InvalidTimes> {
        if self.deadline * (1000 + CLOCK_RATE_PERMILLE) > self.ttl * (1000 - CLOCK_RATE_PERMILLE) {
            return Err(InvalidTimes::DeadlineTooLate);
        }
        if self.deadline <= self.renew + self.call + self.retry + self.call {
            return Err(InvalidTimes::DeadlineTooEarly);
        }
        Ok(self)
    }

    /// How long a holder may go without a renewal before it counts as gone. The Lease stores this value.
    pub fn ttl(&self) -> Duration {
        self.ttl
    }

    /// How long the holder may act as leader, counted from when it sent its last successful write.
    pub fn deadline(&self) -> Duration {
        self.deadline
    }

    /// The interval between the starts of two renewals.
    pub fn renew(&self) -> Duration {
        self.renew
    }

    /// The pause after a failed request.
    pub fn retry(&self) -> Duration {
        self.retry
    }

    /// The timeout of one API call, which the caller must enforce.
    pub fn call(&self) -> Duration {
        self.call
    }

    /// Before it tries to take the Lease, a candidate waits this long per candidate of higher priority.
    pub(super) fn stagger(&self) -> Duration {
        (self.ttl / 50).min(Duration::from_millis(100))
    }

    /// How long a released Lease is reserved for the successor that its last holder named.
    pub(super) fn reservation(&self) -> Duration {
        (self.ttl / 5).min(SECOND)
    }
}

const SECOND: Duration = Duration::from_secs(1);
