//! Chooses the backup to restore. One that has failed makes way for the others, in any store.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use ha::site::{StartNotice, Tenure};
use ha::{Instant, Position};
use postgres::wal::SegmentSize;
use postgres::wal::timeline_history::History;

use crate::sites::archive::answers::Surveys;
use crate::sites::archive::contents::ListedBackup;

/// After this many failures without progress, a backup holds up no promotion and costs no member its copy.
const MAX_ATTEMPTS: u32 = 2;
/// Outside a promotion, such a backup is tried again after this time.
const FAILURE_LIFETIME: Duration = Duration::from_mins(15);

/// Where the WAL of a whole copy ends.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct CopyEnd {
    pub(crate) tenure: Tenure,
    pub(crate) end: Position,
    pub(crate) size: SegmentSize,
}

impl CopyEnd {
    /// Whether WAL up to `end`, which `owner` has archived and `source` continues, is further than this copy.
    /// The positions of two tenures cannot be compared, so the later tenure counts as further.
    pub(crate) fn is_passed_by(&self, source: &StartNotice, owner: &Tenure, end: Position) -> bool {
        if self.belongs_to(source) { end > self.end } else { *owner > self.tenure }
    }

    pub(crate) fn belongs_to(&self, source: &StartNotice) -> bool {
        self.tenure == source.tenure || source.continues(&self.tenure, self.end)
    }

    /// Whether the surveyed history continues this copy.
    pub(crate) fn is_continued(&self, surveys: &Surveys) -> bool {
        self.belongs_to(&surveys.question.source) && surveys.history().is_some_and(|it| it.contains(self.end))
    }
}

/// All that a restore needs to know.
#[derive(Debug, Clone)]
pub(crate) struct ChosenBackup {
    pub(crate) source: StartNotice,
    pub(crate) history: History,
    pub(crate) store: String,
    pub(crate) backup: ListedBackup,
}

/// The failed restores, by store and label. A failure without a label counts for the whole store.
#[derive(Debug, Default)]
pub(crate) struct FailedBackups(BTreeMap<(String, Option<String>), Failures>);

#[derive(Debug, Clone, Copy, Default)]
struct Failures {
    count: u32,
    last_at: Instant,
    /// The most bytes that an attempt has left on the volume.
    copied: u64,
}

impl FailedBackups {
    pub(crate) fn forget(&mut self) {
        self.0.clear();
    }

    /// An attempt that got further than all before it counts as the first, so a long restore outlasts
    /// hiccups.
    pub(crate) fn note(&mut self, store: &str, label: Option<&str>, copied: u64, now: Instant) {
        let failures = self.0.entry((store.to_owned(), label.map(str::to_owned))).or_default();
        let count = if copied > failures.copied { 1 } else { failures.count.saturating_add(1) };
        *failures = Failures { count, last_at: now, copied: copied.max(failures.copied) };
    }

    fn of(&self, store: &str, backup: &ListedBackup) -> Failures {
        let find = |label| self.0.get(&(store.to_owned(), label)).copied().unwrap_or_default();
        let own = find(Some(backup.info.label.clone()));
        let shared = find(None);
        Failures { count: own.count.max(shared.count), last_at: own.last_at.max(shared.last_at), ..own }
    }
}

pub(crate) struct BackupChoice<'a> {
    pub(crate) surveys: &'a Surveys,
    pub(crate) failed: &'a FailedBackups,
    /// The copy that cannot get its next segment. A backup from before that gap would only lead there again.
    pub(crate) stuck: Option<&'a CopyEnd>,
}

impl BackupChoice<'_> {
    /// The newest of the backups that have failed least often.
    pub(crate) fn best(&self) -> Option<ChosenBackup> {
        let history = self.surveys.history()?;
        let behind_gap = self.stuck.filter(|copy| copy.is_continued(self.surveys));
        let listed = self.surveys.stores.iter().flat_map(|(store, survey)| {
            survey.contents.iter().flat_map(|it| &it.backups).map(move |backup| (store, backup))
        });
        let (store, backup) = listed
            .filter(|(_, backup)| history.contains(backup.end))
            .filter(|(_, backup)| behind_gap.is_none_or(|copy| copy.size.start(backup.begin) > copy.end.lsn))
            .min_by_key(|(store, backup)| (self.failed.of(store, backup).count, Reverse(backup.end)))?;
        Some(ChosenBackup {
            source: self.surveys.question.source.clone(),
            history: history.clone(),
            store: store.clone(),
            backup: backup.clone(),
        })
    }

    /// Like [`Self::best`], but `None` if that backup keeps failing.
    pub(crate) fn promising(&self, now: Instant) -> Option<ChosenBackup> {
        let may_expire = self.surveys.question.requested_at.is_none();
        self.best().filter(|chosen| {
            let failures = self.failed.of(&chosen.store, &chosen.backup);
            failures.count < MAX_ATTEMPTS || (may_expire && now.since(failures.last_at) >= FAILURE_LIFETIME)
        })
    }
}
