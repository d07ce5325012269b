//! Backups, WAL and records for unit tests.

use backup::{BackupInfo, BackupKind, LsnRange, PgBackRestVersion, Range, Sizes, Stored, Timestamps};
use ha::{Epoch, Lsn, Record, Timeline};
use jiff::Timestamp;
use postgres::wal::SegmentSize;
use postgres::wal::timeline_history::{Fork, History};

use super::wal::own_wal::OwnWal;

/// The size of a segment.
pub(super) const SEGMENT: u64 = 4 << 20;

pub(super) fn name(timeline: u32, number: u64) -> String {
    format!("{timeline:08X}00000000{number:08X}")
}

/// `forks` has each ancestor with the position at which it was left.
pub(super) fn wal(timeline: u32, forks: &[(u32, u64)]) -> OwnWal {
    let ancestors = forks.iter().map(|(timeline, at)| Fork { timeline: Timeline(*timeline), at: Lsn(*at) });
    let history = History::new(Timeline(timeline), ancestors.collect());
    OwnWal { history, size: SegmentSize::new(SEGMENT).unwrap() }
}

/// A record of a first term, and of one more for each `(parent, fork)`. Each term's timeline is its epoch.
pub(super) fn record(elections: &[(u32, u64)]) -> Record {
    let mut record = Record { epoch: Epoch(1), timeline: Timeline(1), ..Record::uninitialised("uid") };
    record.remember_term(None);
    for (parent, fork) in elections {
        (record.epoch, record.timeline) = (record.epoch.next(), Timeline(record.timeline.0 + 1));
        record.fork_lsn = Some(Lsn(*fork));
        record.remember_term(Some(Timeline(*parent)));
    }
    record
}

pub(super) fn backup(kind: BackupKind, start: Timestamp) -> BackupInfo {
    let start = start.as_second();
    BackupInfo {
        label: format!("{start}{kind:?}"),
        kind,
        archive: Range {
            start: Some("000000010000000000000003".to_owned()),
            stop: Some("000000010000000000000004".to_owned()),
        },
        timestamp: Timestamps { start, stop: start + 10 },
        lsn: LsnRange { start: "0/1".to_owned(), stop: "0/2".to_owned() },
        error: Some(false),
        info: Sizes { size: 100, repository: Stored { delta: 7 } },
        backrest: PgBackRestVersion { version: "2.60.0".to_owned() },
        annotation: None,
    }
}
