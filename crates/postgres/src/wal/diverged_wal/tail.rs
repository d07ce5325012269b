//! Tells the true end of WAL from a damaged record, behind which commits may hide.
//!
//! `pg_waldump` reports both in the same way. The true end is followed by zeros, by the earlier content of a
//! recycled file, or by the first part of a record that a crash has cut off.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use ha::{Lsn, Timeline};

use crate::files::durable::DurableError;
use crate::wal::{PAGE, PAGE_ADDRESS, SegmentSize};

/// The size of `XLogRecord`, in words of eight bytes.
const HEADER_WORDS: usize = 3;
/// `RM_XACT_ID`
const TRANSACTION_MANAGER: u8 = 1;

/// What follows the last readable record.
pub(super) struct Tail {
    pub(super) directory: PathBuf,
    pub(super) timeline: Timeline,
    pub(super) size: SegmentSize,
    /// The start of the last readable record.
    pub(super) last: Lsn,
    /// Where the next record would start.
    pub(super) start: Lsn,
    /// The end of the last file.
    pub(super) end: Lsn,
}

impl Tail {
    pub(super) fn is_damaged(&self) -> Result<bool, DurableError> {
        let first = self.start.0 - self.start.0 % PAGE;
        let (mut header, mut written_until) = (Vec::new(), first);
        for address in (first / PAGE..self.end.0 / PAGE).map(|number| number * PAGE) {
            let page = self.read_page(Lsn(address))?;
            if page.get(PAGE_ADDRESS) == Some(&address.to_ne_bytes()) {
                written_until = address + PAGE;
            }
            // The page after a written one is searched too, because its address may be what is damaged.
            if address > written_until {
                continue;
            }
            let from = self.size.record_start(Lsn(address)).max(self.start).0;
            for (at, word) in
                (address..).step_by(8).zip(page.as_chunks::<8>().0).filter(|(at, _)| *at >= from)
            {
                if header.len() < HEADER_WORDS {
                    header.push(*word);
                } else if (self.start.0..at).contains(&u64::from_ne_bytes(*word)) {
                    // Each record holds the position of the one before it, so this may be a later record.
                    return Ok(true);
                }
            }
        }
        let [[l0, l1, l2, l3, ..], previous, [_, manager, ..]] = header[..] else { return Ok(false) };
        let length = u64::from(u32::from_ne_bytes([l0, l1, l2, l3]));
        let is_whole = length > 0 && self.size.record_end(self.start, length).0 <= written_until;
        // A final commit with one damaged field still has two of these signs. Another record that was cut off has one.
        let signs = [is_whole, u64::from_ne_bytes(previous) == self.last.0, manager == TRANSACTION_MANAGER];
        Ok(signs.into_iter().filter(|sign| *sign).count() >= 2)
    }

    fn read_page(&self, address: Lsn) -> Result<Vec<u8>, DurableError> {
        let path = self.directory.join(self.size.file_name(self.timeline, address));
        let mut page = vec![0; usize::try_from(PAGE).unwrap_or_default()];
        let read =
            File::open(&path).and_then(|file| file.read_exact_at(&mut page, address.0 % self.size.bytes()));
        read.map(|()| page).map_err(DurableError::at("read", &path))
    }
}
