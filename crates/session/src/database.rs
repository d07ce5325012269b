//! What the sessions of one database share: the scans of its functions.

use std::collections::VecDeque;
use std::time::Duration;

use crate::functions::{Findings, Scan};
use crate::io::RunId;

const SCAN_INTERVAL: Duration = Duration::from_secs(60);
const FIRST_SCAN_INTERVAL: Duration = Duration::from_secs(5);
const MAX_RUNS: usize = 32;

/// Scans are numbered from 1, in the order in which they begin.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ScanNumber(u64);

#[derive(Debug, Clone, Default)]
pub struct Database {
    pub(crate) findings: Findings,
    begun: ScanNumber,
    begun_at: Option<Duration>,
    finished: ScanNumber,
    /// The runs of the last scans, without repetitions. Sessions that read use several runs at once.
    finished_on: VecDeque<RunId>,
    /// For each scan that found more, the last scan that had finished before it.
    surprises: Vec<ScanNumber>,
}

impl Database {
    pub(crate) fn next_scan_at(&self) -> Duration {
        let interval = if self.was_scanned() { SCAN_INTERVAL } else { FIRST_SCAN_INTERVAL };
        self.begun_at.map_or(Duration::ZERO, |begun| begun.saturating_add(interval))
    }

    /// Whether the last scan was abandoned.
    pub(crate) fn lacks_scan(&self) -> bool {
        self.begun_at.is_none()
    }

    pub fn was_scanned(&self) -> bool {
        !self.finished_on.is_empty()
    }

    pub(crate) fn was_scanned_on(&self, run: RunId) -> bool {
        self.finished_on.contains(&run)
    }

    pub(crate) fn last_scan(&self) -> ScanNumber {
        self.begun
    }

    pub(crate) fn begin_scan(&mut self, now: Duration) -> ScanNumber {
        self.begun_at = Some(now);
        self.begun.0 += 1;
        self.begun
    }

    /// The next session that is free scans instead.
    pub(crate) fn abandon_scan(&mut self) {
        self.begun_at = None;
    }

    /// Returns whether the scan found more.
    pub(crate) fn finish_scan(&mut self, number: ScanNumber, run: RunId, scan: Scan) -> bool {
        let found_more = self.findings.add(scan);
        if found_more {
            self.surprises.push(self.finished);
        }
        self.finished = self.finished.max(number);
        if !self.was_scanned_on(run) {
            self.finished_on.truncate(MAX_RUNS - 1);
            self.finished_on.push_front(run);
        }
        found_more
    }

    /// Looks at the scans that found more since `seen` of them. A write may have called what they found,
    /// unless it ended before the returned scan began.
    pub(crate) fn take_surprise(&self, seen: &mut usize) -> Option<ScanNumber> {
        let first = self.surprises.get(*seen).copied();
        *seen = self.surprises.len();
        first
    }
}
