//! Computes segment names and record boundaries in the write-ahead log.
//!
//! Elections compare where the members' WAL ends, but PostgreSQL's tools do not print where a WAL record ends
//! (P23). So this module computes the end. A result that is too low could lose an acknowledged commit. Tested
//! on real servers by `tests/servers/seal.rs`.

pub mod archiver;
pub mod damage;
pub mod diverged_wal;
pub mod fed_files;
pub mod fork_segments;
pub mod timeline_history;
pub mod wal_files;

use ha::{Lsn, Timeline};

/// The size of a WAL page. Every packaged PostgreSQL uses 8 KiB, and our control file parser checks the size.
pub const PAGE: u64 = 8192;
/// The size of a page header (`SizeOfXLogShortPHD`).
const SHORT_HEADER: u64 = 24;
/// The size of the header of a segment's first page (`SizeOfXLogLongPHD`).
const LONG_HEADER: u64 = 40;
/// Where a page header has the position of its page (`xlp_pageaddr`).
pub(crate) const PAGE_ADDRESS: std::ops::Range<usize> = 8..16;

/// The size of a WAL segment: a power of two from 1 MiB to 1 GiB, which `initdb` sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentSize(u64);

impl SegmentSize {
    /// `None` if `initdb` would refuse this size.
    pub fn new(bytes: u64) -> Option<Self> {
        (bytes.is_power_of_two() && (1 << 20..=1 << 30).contains(&bytes)).then_some(Self(bytes))
    }

    pub fn bytes(self) -> u64 {
        self.0
    }

    /// The number of the segment that contains `lsn`.
    pub fn segment(self, lsn: Lsn) -> u64 {
        lsn.0 / self.0
    }

    /// The first position of the segment that contains `lsn`.
    pub fn start(self, lsn: Lsn) -> Lsn {
        Lsn(lsn.0 - lsn.0 % self.0)
    }

    /// The first position of the segment with this number.
    pub fn start_of(self, number: u64) -> Lsn {
        Lsn(number * self.0)
    }

    pub fn file_name(self, timeline: Timeline, lsn: Lsn) -> String {
        let segment = self.segment(lsn);
        let per_id = (1 << 32) / self.0;
        format!("{:08X}{:08X}{:08X}", timeline.0, segment / per_id, segment % per_id)
    }

    /// Parses the name of a segment's file into its timeline and number; `None` for other files.
    pub fn parse_file_name(self, name: &str) -> Option<(Timeline, u64)> {
        if name.len() != 24 || !name.bytes().all(|b| b.is_ascii_digit() || (b'A'..=b'F').contains(&b)) {
            return None;
        }
        let part = |range| name.get(range).and_then(|hex| u32::from_str_radix(hex, 16).ok());
        let per_id = (1 << 32) / self.0;
        Some((Timeline(part(0..8)?), u64::from(part(8..16)?) * per_id + u64::from(part(16..24)?)))
    }

    /// The first position at or after `lsn` at which a WAL record can start. That is `lsn` itself, unless
    /// `lsn` is the beginning of a page, where the page header comes first.
    pub fn record_start(self, lsn: Lsn) -> Lsn {
        if lsn.0.is_multiple_of(PAGE) { Lsn(lsn.0 + self.header(lsn.0)) } else { lsn }
    }

    /// Where a WAL record of `length` bytes ends, as replay reports it: including page headers and padding.
    pub fn record_end(self, start: Lsn, length: u64) -> Lsn {
        let mut position = start.0;
        let mut left = length;
        loop {
            let room = PAGE - position % PAGE;
            if left <= room {
                return Lsn((position + left).next_multiple_of(8));
            }
            left -= room;
            position += room;
            position += self.header(position);
        }
    }

    fn header(self, page: u64) -> u64 {
        if page.is_multiple_of(self.0) { LONG_HEADER } else { SHORT_HEADER }
    }
}

/// Fills the pages after the last page of WAL with zeros, and returns whether that has changed `segment`.
/// `start` is the segment's first position. Replay never reads beyond the first page with a wrong address.
///
/// A primary pads a segment with zeros after a switch. A standby that has lost its stream within the padding
/// has there whatever the file held before it was recycled.
pub fn zero_padding(segment: &mut [u8], start: Lsn) -> bool {
    let (mut address, mut is_padding, mut changed) = (start.0, false, false);
    for page in segment.chunks_mut(usize::try_from(PAGE).unwrap_or(usize::MAX)) {
        is_padding |= page.get(PAGE_ADDRESS) != Some(&address.to_ne_bytes());
        if is_padding && page.iter().any(|byte| *byte != 0) {
            page.fill(0);
            changed = true;
        }
        address += PAGE;
    }
    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size() -> SegmentSize {
        SegmentSize::new(16 << 20).unwrap()
    }

    #[test]
    fn file_names_round_trip() {
        let lsn: Lsn = "16/B374D848".parse().unwrap();
        let name = size().file_name(Timeline(10), lsn);
        assert_eq!(name, "0000000A00000016000000B3");
        assert_eq!(size().parse_file_name(&name), Some((Timeline(10), size().segment(lsn))));
        assert_eq!(size().start_of(size().segment(lsn)), size().start(lsn));
        assert_eq!(size().parse_file_name("0000000A.history"), None);
        assert_eq!(size().parse_file_name("0000000A00000016000000B3.partial"), None);
        assert_eq!(SegmentSize::new(3 << 20), None);
    }

    #[test]
    fn only_the_pages_after_the_wal_are_zeroed() {
        let page = |address: u64| [&[7; 8][..], &address.to_ne_bytes(), &[7; 8176]].concat();
        let (start, wal) = (16 << 20, [page(16 << 20), page((16 << 20) + PAGE)].concat());
        let mut segment = [wal.clone(), vec![0; 8192], page(3 * PAGE)].concat();
        assert!(zero_padding(&mut segment, Lsn(start)));
        assert!(segment == [wal, vec![0; 2 * 8192]].concat());
        assert!(!zero_padding(&mut segment, Lsn(start)));
    }

    #[test]
    fn p23_a_record_ends_behind_page_headers_and_padding() {
        // The record fits into its page, so only padding is added.
        assert_eq!(size().record_end(Lsn(0x0100_0028), 114), Lsn(0x0100_00A0));
        // The record fills its page exactly, so it ends at the start of the next page, before the header.
        assert_eq!(size().record_end(Lsn(PAGE - 64), 64), Lsn(PAGE));
        // The record crosses a page boundary, which adds a short header.
        assert_eq!(size().record_end(Lsn(PAGE * 3 - 8), 30), Lsn(PAGE * 3 + 24 + 24));
        // The record crosses a segment boundary, which adds a long header.
        assert_eq!(size().record_end(Lsn((16 << 20) - 8), 30), Lsn((16 << 20) + 40 + 24));
        assert_eq!(size().record_start(Lsn(16 << 20)), Lsn((16 << 20) + 40));
        assert_eq!(size().record_start(Lsn(PAGE)), Lsn(PAGE + 24));
        assert_eq!(size().record_start(Lsn(PAGE + 8)), Lsn(PAGE + 8));
    }
}
