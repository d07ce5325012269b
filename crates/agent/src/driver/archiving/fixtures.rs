//! Backups for unit tests.

use backup::{Backup, Kind, LsnRange, Range, Sizes, Stored, Timestamps, Version};
use jiff::Timestamp;

/// A backup that took ten seconds.
pub(super) fn backup(kind: Kind, start: Timestamp) -> Backup {
    let start = start.as_second();
    Backup {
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
        backrest: Version { version: "2.60.0".to_owned() },
        annotation: None,
    }
}
