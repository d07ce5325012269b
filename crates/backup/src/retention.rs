//! Finds expired backups. There are two retention rules, by count and by age, and a backup stays while either
//! rule keeps it. pgBackRest's own retention is not used, because it supports only one rule at a time.

use crate::info::{BackupInfo, Info};
use crate::repository::BackupKind;

/// In seconds.
const DAY: i64 = 24 * 3600;

/// How long backups are kept. The last undamaged full backup is always kept.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RetentionPolicy {
    /// Keep this many full backups, and the backups that depend on them.
    pub full: u32,
    /// Keep enough backups to restore to any moment within this many days before now.
    pub days: u32,
}

impl RetentionPolicy {
    /// Returns the names of the full backups that neither rule keeps, oldest first. `now` is Unix time in
    /// seconds. A damaged backup, one with page checksum errors, counts toward neither rule but can expire.
    /// Neither does a backup count that ends in WAL which a failover has abandoned.
    pub fn expired<'a>(
        &self,
        info: &'a Info,
        now: i64,
        is_abandoned: impl Fn(&BackupInfo) -> bool,
    ) -> Vec<&'a str> {
        let begin = now.saturating_sub(DAY.saturating_mul(self.days.into()));
        let (mut kept, mut reaches_back) = (0, false);
        let mut expired: Vec<&str> = Vec::new();
        for full in info.full_backups().rev() {
            if kept >= self.full.max(1) && reaches_back {
                expired.push(&full.label);
            } else if full.error != Some(true) && !is_abandoned(full) {
                kept += 1;
                // A restore to the time `begin` needs a backup that ended before then.
                reaches_back = full.timestamp.stop <= begin;
            }
        }
        expired.reverse();
        expired
    }
}

impl Info {
    pub fn full_backups(&self) -> impl DoubleEndedIterator<Item = &BackupInfo> {
        self.backup.iter().filter(|backup| backup.kind == BackupKind::Full)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LsnRange, PgBackRestVersion, Range, Sizes, Stored, Timestamps};

    const NOW: i64 = 100 * DAY;

    /// Builds one full and one incremental backup for each pair (age in days, damaged).
    fn repository(full: &[(i64, bool)]) -> Info {
        let backup = |kind: BackupKind, age: i64, damaged: bool| BackupInfo {
            label: format!("{age}{kind:?}"),
            kind,
            archive: Range::default(),
            timestamp: Timestamps { start: NOW - age * DAY - 60, stop: NOW - age * DAY },
            lsn: LsnRange { start: "0/1".to_owned(), stop: "0/2".to_owned() },
            error: Some(damaged),
            info: Sizes { size: 1, repository: Stored { delta: 1 } },
            backrest: PgBackRestVersion { version: "2.60.0".to_owned() },
            annotation: None,
        };
        let both = |&(age, damaged): &(i64, bool)| {
            [backup(BackupKind::Full, age, damaged), backup(BackupKind::Incremental, age, false)]
        };
        Info { archive: Vec::new(), backup: full.iter().flat_map(both).collect() }
    }

    fn expired(full: u32, days: u32, ages: &[(i64, bool)]) -> Vec<i64> {
        let info = repository(ages);
        let expired = RetentionPolicy { full, days }.expired(&info, NOW, |_| false);
        expired.iter().map(|label| label.trim_end_matches("Full").parse().unwrap()).collect()
    }

    #[test]
    fn a_backup_stays_while_either_rule_keeps_it() {
        let weekly: Vec<_> = (0..8).rev().map(|week| (week * 7, false)).collect();
        assert_eq!(expired(4, 0, &weekly), [49, 42, 35, 28], "the last four");
        assert_eq!(
            expired(0, 10, &weekly),
            [49, 42, 35, 28, 21],
            "the one from 14 days ago covers the tenth day"
        );
        assert_eq!(expired(4, 10, &weekly), [49, 42, 35, 28]);
        assert_eq!(expired(2, 30, &weekly), [49, 42]);
        assert_eq!(expired(2, 14, &weekly), [49, 42, 35, 28, 21], "exactly as old");
        assert_eq!(expired(4, 365, &weekly), [0; 0]);
    }

    #[test]
    fn the_last_usable_full_backup_always_stays() {
        assert_eq!(expired(0, 0, &[(90, false)]), [0; 0]);
        assert_eq!(expired(0, 0, &[]), [0; 0]);
        assert_eq!(expired(1, 1, &[(90, false), (60, true), (50, true)]), [0; 0], "newer ones are damaged");
        assert_eq!(expired(1, 1, &[(90, true), (80, false), (70, false), (60, true)]), [90, 80]);
        assert_eq!(expired(1, 1, &[(90, true), (80, true)]), [0; 0]);
    }

    #[test]
    fn an_abandoned_backup_does_not_replace_a_usable_one() {
        let info = repository(&[(30, false), (20, false), (10, false)]);
        let expired = RetentionPolicy { full: 1, days: 0 }.expired(&info, NOW, |it| it.label == "10Full");
        assert_eq!(expired, ["30Full"]);
    }
}
