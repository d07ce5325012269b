//! The simulator's only source of randomness, and its units of time.

use rand::{Rng, RngExt, SeedableRng};
use rand_pcg::Pcg64Mcg;

/// The simulator counts time in nanoseconds.
pub const MS: u64 = 1_000_000;
pub const SECOND: u64 = 1_000 * MS;

#[derive(Debug)]
pub struct Dice(Pcg64Mcg);

impl Dice {
    pub fn new(seed: u64) -> Self {
        Self(Pcg64Mcg::seed_from_u64(seed))
    }

    pub fn number(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// A number from `low` to `high`, inclusive.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        self.0.random_range(low..=high.max(low))
    }

    /// Returns true with a probability of `times / 1000`.
    pub fn permille(&mut self, times: u64) -> bool {
        self.between(0, 999) < times
    }

    /// A duration of `low` to `high` milliseconds, in nanoseconds.
    pub fn millis(&mut self, low: u64, high: u64) -> u64 {
        self.between(low * MS, high * MS)
    }

    /// An index below `len`, or 0 if `len` is 0.
    pub fn index(&mut self, len: usize) -> usize {
        usize::try_from(self.between(0, (len as u64).saturating_sub(1))).unwrap_or(0)
    }
}

#[allow(clippy::cast_precision_loss, reason = "only shown")]
pub fn seconds(nanos: u64) -> f64 {
    nanos as f64 / 1e9
}
