//! Simulates a machine's boot-time clock and wall clock. Both may run fast or slow, and the wall clock may
//! also jump. "True time" is the simulation's own time, which has no error.

use ha::Instant;

/// The time on a candidate's machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalTime {
    /// `CLOCK_BOOTTIME`.
    pub boot: Instant,
    /// Wall time, in nanoseconds.
    pub wall: u64,
}

/// Both clocks of one machine. All times are in nanoseconds.
#[derive(Debug, Clone, Copy)]
pub struct Clock {
    /// The true time at which the rate was last changed.
    real: u64,
    /// The reading of the boot-time clock at the true time `real`.
    boot: u64,
    /// The rate of both clocks, in thousandths of the true rate.
    permille: u64,
    wall_offset: u64,
}

impl Clock {
    /// A clock that shows `boot` at the true time 0.
    pub fn new(boot: u64, permille: u64, wall_offset: u64) -> Self {
        Self { real: 0, boot, permille, wall_offset }
    }

    /// The local time at the true time `real`.
    pub fn at(&self, real: u64) -> LocalTime {
        let boot = self.boot + (real - self.real) * self.permille / 1000;
        // The wall clock drifts as much as the boot-time clock has drifted since the last change of rate.
        let drift = boot.wrapping_sub(self.boot).wrapping_sub(real - self.real);
        let wall = real.wrapping_add(self.wall_offset).wrapping_add(drift);
        LocalTime { boot: Instant(boot), wall }
    }

    /// The true time at which the boot-time clock shows `boot`, rounded up. `real` is the current true time,
    /// and the result is never earlier than that.
    pub fn when(&self, boot: Instant, real: u64) -> u64 {
        let left = boot.0.saturating_sub(self.boot);
        (self.real + (left * 1000).div_ceil(self.permille)).max(real)
    }

    /// Changes the rate of both clocks, starting at the true time `real`.
    pub fn set_rate(&mut self, permille: u64, real: u64) {
        let now = self.at(real);
        (self.real, self.boot, self.permille) = (real, now.boot.0, permille);
        self.wall_offset = now.wall.wrapping_sub(real);
    }

    /// Makes the wall clock jump by replacing its offset from the true time.
    pub fn step_wall(&mut self, offset: u64) {
        self.wall_offset = offset;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fast_clock_reaches_an_instant_earlier() {
        let mut clock = Clock::new(100, 1100, 0);
        assert_eq!(clock.at(1000).boot, Instant(1200));
        assert_eq!(clock.when(Instant(1200), 0), 1000);
        clock.set_rate(900, 1000);
        assert_eq!((clock.at(1000).boot, clock.at(2000).boot), (Instant(1200), Instant(2100)));
        assert_eq!(clock.when(Instant(2100), 1000), 2000);
    }
}
