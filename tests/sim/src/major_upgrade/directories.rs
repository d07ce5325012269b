//! The converted directory, which shares its relation files with the old one by hard links.
//!
//! The new log repeats the old log's records on timeline 1, where they stand for the rows in the shared files.
//! So the checks of commits reach across an upgrade.

use ha::ConvertedCopy;

use crate::member::Data;
use crate::wal::{SimWalRecord, Wal};

/// `pgdata.upgrade` with its `upgrade.json`. A directory without that file is never used, and is not modelled.
#[derive(Debug, Clone)]
pub struct Conversion {
    pub copy: ConvertedCopy,
    /// The new log. It comes with the catalog archive.
    pub wal: Wal,
    /// The leader's shutdown checkpoint. The new catalogs fit only files that are in exactly this state.
    checkpoint: Option<SimWalRecord>,
    /// The last record that this member had replayed when it linked its files.
    linked_at: Option<SimWalRecord>,
}

impl Conversion {
    /// `pg_upgrade --link`. `record` is the id of the new log's last record.
    pub(super) fn of(old: &Data, copy: ConvertedCopy, record: u64) -> Self {
        let records = old.wal.records.iter().map(|old| SimWalRecord { timeline: 1, ..*old }).collect();
        let mut wal = Wal { records, flushed: old.wal.end() + 1 };
        wal.append(record, 1);
        let checkpoint = old.wal.records.last().copied();
        Self { copy, wal, checkpoint, linked_at: checkpoint }
    }

    /// The leader's catalogs over a standby's own files.
    pub(super) fn linked_to(&self, old: &Data, replayed: usize) -> Self {
        Self { linked_at: old.wal.at(replayed.max(old.restartpoint)), ..self.clone() }
    }

    /// Whether the shared files fit the new catalogs. Whatever the old directory lacked at the link, or has
    /// written since, corrupts the new one, and PostgreSQL would not notice.
    pub(crate) fn fits(&self, old: &Data) -> bool {
        self.linked_at == self.checkpoint && old.wal.records.last() == self.checkpoint.as_ref() && !old.torn
    }

    /// On every member, the new control file is that of a primary that has stopped cleanly.
    pub(super) fn to_data(&self) -> Data {
        Data {
            major: self.copy.major,
            wal: self.wal.clone(),
            begins: self.wal.end(),
            control: 1,
            clean: true,
            provisioned: true,
            ..Data::default()
        }
    }
}
