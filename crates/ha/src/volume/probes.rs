//! Judges a volume by its *probes*: small writes that the driver flushes at regular intervals (§12).
//!
//! `volumeTimeout` is at least 10 s, because standbys that share a stall need up to 7 s to stop counting as
//! steady. A shorter timeout would fail over before that.

use std::time::Duration;

use super::{Fault, VolumeView};
use crate::types::Instant;

pub const PROBE_INTERVAL: Duration = Duration::from_secs(2);
const LATE_AFTER: Duration = Duration::from_secs(3);
const SLOW_PROBE: Duration = Duration::from_secs(5);
const STEADY_AFTER: Duration = Duration::from_secs(20);
const ERRORS_FOR_FAULT: u32 = 3;
/// A longer gap between two judgements means that the agent itself stood still.
const MAX_GAP: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeOutcome {
    /// The volume has answered, if only that it is full.
    Answered,
    IoError,
}

#[derive(Debug, Clone)]
pub struct ProbeHistory {
    running_since: Option<Instant>,
    /// When a probe or a flush of WAL last ended.
    moved_at: Instant,
    succeeded_at: Instant,
    troubled_at: Option<Instant>,
    judged_at: Instant,
    errors: u32,
    fault: Option<Fault>,
}

impl ProbeHistory {
    pub fn new(now: Instant) -> Self {
        Self {
            running_since: None,
            moved_at: now,
            succeeded_at: now,
            troubled_at: None,
            judged_at: now,
            errors: 0,
            fault: None,
        }
    }

    pub fn begin_probe(&mut self, now: Instant) {
        self.running_since.get_or_insert(now);
    }

    pub fn end_probe(&mut self, outcome: ProbeOutcome, now: Instant) {
        (self.running_since, self.moved_at) = (None, now);
        match outcome {
            ProbeOutcome::Answered => (self.succeeded_at, self.errors, self.fault) = (now, 0, None),
            ProbeOutcome::IoError => {
                (self.troubled_at, self.errors) = (Some(now), self.errors.saturating_add(1));
                if self.errors >= ERRORS_FOR_FAULT {
                    self.fault = Some(Fault::IoError);
                }
            }
        }
    }

    /// A probe can queue behind a bulk load for long, while commits go on.
    pub fn note_wal_flush(&mut self, now: Instant) {
        self.moved_at = now;
    }

    /// For how long no write has ended.
    pub fn silence(&self, now: Instant) -> Duration {
        now.since(self.moved_at)
    }

    pub fn is_late(&self, now: Instant) -> bool {
        now.since(self.succeeded_at) >= LATE_AFTER
    }

    /// Call this before every decision. With a `timeout` of zero, the volume is never stalled.
    pub fn judge(&mut self, timeout: Duration, now: Instant) -> VolumeView {
        if now.since(std::mem::replace(&mut self.judged_at, now)) > MAX_GAP {
            self.moved_at = now;
        }
        if self.running_since.is_some_and(|since| now.since(since) >= SLOW_PROBE) {
            self.troubled_at = Some(now);
        }
        if !timeout.is_zero() && self.silence(now) >= timeout {
            self.fault.get_or_insert(Fault::Stalled);
        }
        VolumeView {
            fault: self.fault,
            is_late: self.is_late(now),
            is_steady: self.troubled_at.is_none_or(|at| now.since(at) >= STEADY_AFTER),
            ..VolumeView::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    fn at(second: u64) -> Instant {
        Instant(0).after(Duration::from_secs(second))
    }

    /// The second at which a probe that never ends makes the volume stalled.
    fn stalls_at(
        timeout: Duration,
        mut seconds: impl Iterator<Item = u64>,
        flushes_until: u64,
    ) -> Option<u64> {
        let mut history = ProbeHistory::new(at(0));
        history.begin_probe(at(0));
        seconds.find(|second| {
            if *second <= flushes_until {
                history.note_wal_flush(at(*second));
            }
            history.judge(timeout, at(*second)).fault == Some(Fault::Stalled)
        })
    }

    #[test]
    fn only_a_watched_time_without_any_write_is_a_stall() {
        assert_eq!(stalls_at(TIMEOUT, 0..100, 0), Some(20));
        assert_eq!(stalls_at(TIMEOUT, 0..100, 50), Some(70));
        assert_eq!(stalls_at(TIMEOUT, (0..10).chain(40..100), 0), Some(60));
        assert_eq!(stalls_at(Duration::ZERO, 0..100, 0), None);
    }

    #[test]
    fn three_errors_are_a_fault_that_ends_before_the_volume_is_steady() {
        let mut history = ProbeHistory::new(at(0));
        let mut probe = |outcome, second| {
            history.end_probe(outcome, at(second));
            let volume = history.judge(TIMEOUT, at(second));
            (volume.fault, volume.is_steady)
        };
        assert_eq!(probe(ProbeOutcome::IoError, 0), (None, false));
        assert_eq!(probe(ProbeOutcome::IoError, 2), (None, false));
        assert_eq!(probe(ProbeOutcome::IoError, 4), (Some(Fault::IoError), false));
        assert_eq!(probe(ProbeOutcome::Answered, 6), (None, false));
        assert_eq!(probe(ProbeOutcome::Answered, 24), (None, true));
    }
}
