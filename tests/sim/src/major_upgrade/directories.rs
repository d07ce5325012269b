//! The converted directory, which shares its relation files with the old one by hard links.
//!
//! The new log repeats the old log's records on timeline 1, where they stand for the rows in the shared files.
//! So the checks of commits reach across an upgrade.

use ha::{ConvertedCopy, Position};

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
    /// This member had replayed exactly up to `checkpoint` when it linked its files.
    is_complete: bool,
    /// The old log's last record at that time.
    linked_at: Option<SimWalRecord>,
}

impl Conversion {
    /// `pg_upgrade --link`. `record` is the id of the new log's last record.
    pub(super) fn of(old: &Data, checkpoint: Position, copy: ConvertedCopy, record: u64) -> Self {
        let records = old.wal.records.iter().map(|old| SimWalRecord { timeline: 1, ..*old }).collect();
        let mut wal = Wal { records, flushed: old.wal.end() + 1 };
        wal.append(record, 1);
        let checkpoint = usize::try_from(checkpoint.lsn.0).ok().and_then(|start| old.wal.at(start + 1));
        Self { copy, wal, checkpoint, is_complete: true, linked_at: old.wal.at(old.wal.end()) }
    }

    /// The leader's catalogs over a standby's own files.
    pub(super) fn linked_to(&self, old: &Data, replayed: usize) -> Self {
        let is_complete = old.wal.at(replayed.max(old.restartpoint)) == self.checkpoint;
        Self { is_complete, linked_at: old.wal.at(old.wal.end()), ..self.clone() }
    }

    /// Whether the shared files fit the new catalogs. Whatever the old directory lacked at the link, or has
    /// written since, corrupts the new one, and PostgreSQL would not notice.
    pub(crate) fn fits(&self, old: &Data) -> bool {
        self.is_complete && old.wal.at(old.wal.end()) == self.linked_at && !old.torn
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
