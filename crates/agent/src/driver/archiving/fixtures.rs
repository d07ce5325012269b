//! Backups for unit tests.

use backup::{BackupInfo, BackupKind, LsnRange, PgBackRestVersion, Range, Sizes, Stored, Timestamps};
use jiff::Timestamp;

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
