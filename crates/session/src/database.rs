//! What the sessions of one database share, above all the scans of its functions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::functions::{Findings, Reach, Scan, Use};
use crate::habits::Habits;
use crate::io::RunId;
use crate::sql::Key;
use crate::texts::Texts;

const SCAN_INTERVAL: Duration = Duration::from_secs(60);
/// While sessions wait for a scan that has not succeeded yet.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const MAX_RUNS: usize = 32;
const MAX_LOOKED_FOR: usize = 64 << 10;

/// Scans are numbered from 1, in the order in which they begin.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ScanNumber(u64);

/// What a scan has found out about a name that sessions may have used already.
#[derive(Debug, Clone)]
pub(crate) struct Surprise {
    /// The last scan that had finished before. A statement that ended before that one began is not concerned.
    pub unaware: ScanNumber,
    pub used: Use,
    pub reach: Reach,
}

#[derive(Debug, Clone, Default)]
pub struct Database {
    pub(crate) findings: Findings,
    pub(crate) habits: Habits,
    pub(crate) texts: Texts,
    /// The last scan that has ended had an error.
    pub(crate) has_failed_scan: bool,
    begun: ScanNumber,
    begun_at: Option<Duration>,
    finished: ScanNumber,
    /// The runs of the last scans, without repetitions. Sessions that read use several runs at once.
    finished_on: VecDeque<RunId>,
    /// This scan and the earlier ones may lack a definition.
    outdated: ScanNumber,
    /// The oldest comes first. A name keeps only the last one for each deed.
    surprises: Vec<Surprise>,
    /// The names that looked like functions in a statement, but that the following scan did not find.
    looked_for: BTreeSet<Key>,
}

impl Database {
    /// The loss of these unlogged tables, each a schema and a name, ends no session.
    pub fn with_disposable_tables<'a>(tables: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        Self { findings: Findings::with_disposable_tables(tables), ..Self::default() }
    }

    /// Something was defined. The next free session scans, and pooled ones keep their connections until that ends.
    pub fn outdate(&mut self) {
        (self.outdated, self.begun_at) = (self.begun, None);
    }

    pub(crate) fn last_outdated_scan(&self) -> ScanNumber {
        self.outdated
    }

    pub(crate) fn last_finished_scan(&self) -> ScanNumber {
        self.finished
    }

    pub(crate) fn is_current(&self) -> bool {
        self.finished > self.outdated
    }

    pub(crate) fn next_scan_at(&self) -> Duration {
        let interval = if self.is_current() { SCAN_INTERVAL } else { RETRY_INTERVAL };
        self.begun_at.map_or(Duration::ZERO, |begun| begun.saturating_add(interval))
    }

    /// Whether the last scan was abandoned, or is outdated.
    pub(crate) fn lacks_scan(&self) -> bool {
        self.begun_at.is_none()
    }

    pub(crate) fn has_looked_for(&self, key: Key) -> bool {
        self.findings.has_object(key) || self.looked_for.contains(&key)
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

    /// Returns whether the scan found more. Statements had called `names` before it began.
    pub(crate) fn finish_scan(
        &mut self,
        number: ScanNumber,
        run: RunId,
        scan: Scan,
        names: Vec<Key>,
    ) -> bool {
        self.has_failed_scan = false;
        if !self.was_scanned_on(run) {
            self.finished_on.truncate(MAX_RUNS - 1);
            self.finished_on.push_front(run);
        }
        // A scan that was overtaken would bring back an older catalog.
        let news = if number > self.finished { self.findings.finish_scan(scan).0 } else { BTreeMap::new() };
        self.surprises.retain(|old| {
            let is_repeated = |new: &Reach| new.deeds & old.reach.deeds == old.reach.deeds;
            self.findings.has_reach(old.used) && !news.get(&old.used).is_some_and(is_repeated)
        });
        let (has_news, unaware) = (!news.is_empty(), self.finished);
        self.surprises.extend(news.into_iter().map(|(used, reach)| Surprise { unaware, used, reach }));
        self.finished = self.finished.max(number);
        if self.looked_for.len() > MAX_LOOKED_FOR {
            self.looked_for.clear();
        }
        self.looked_for.extend(names);
        self.looked_for.retain(|key| !self.findings.has_object(*key));
        has_news
    }

    /// Those of the scans that have finished after `seen`.
    pub(crate) fn surprises_since(&self, seen: ScanNumber) -> &[Surprise] {
        &self.surprises[self.surprises.partition_point(|surprise| surprise.unaware < seen)..]
    }
}
