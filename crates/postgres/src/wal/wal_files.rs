//! Finds the oldest WAL position that a server can still stream.
//!
//! A member that needs older WAL is cloned again, so a result that is too high would cause a needless clone.

use std::collections::BTreeSet;

use ha::Lsn;

use crate::files::durable::{DurableError, run_off_thread};
use crate::files::layout::Layout;
use crate::wal::SegmentSize;

/// Finds the first position from which WAL is present without a gap up to `flushed`. `None` if the segment
/// with the last flushed byte is missing.
///
/// Files of all timelines count, because WAL from before a promotion is in the files of older timelines.
/// Files above `flushed` are ignored: they are recycled segments that hold no valid WAL yet.
pub async fn find_first_position(
    layout: &Layout,
    segment: SegmentSize,
    flushed: Lsn,
) -> Result<Option<Lsn>, DurableError> {
    let wal = layout.wal();
    run_off_thread(&wal.clone(), move || {
        let failed = DurableError::at("list", &wal);
        let mut present = BTreeSet::new();
        for entry in std::fs::read_dir(&wal).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name();
            present.extend(
                name.to_str().and_then(|name| segment.parse_file_name(name)).map(|(_, number)| number),
            );
        }
        // `flushed` points just past the last flushed byte, possibly into a file that does not exist yet.
        let mut first = segment.segment(Lsn(flushed.0.saturating_sub(1)));
        if !present.contains(&first) {
            return Ok(None);
        }
        while first > 0 && present.contains(&(first - 1)) {
            first -= 1;
        }
        Ok(Some(segment.start_of(first)))
    })
    .await
}

#[cfg(test)]
mod tests {
    use ha::Timeline;

    use super::*;

    #[tokio::test]
    async fn wal_begins_after_its_last_gap() {
        let volume = tempfile::tempdir().unwrap();
        let layout = Layout::new(volume.path());
        let segment = SegmentSize::new(1 << 20).unwrap();
        let at = |number: u64| Lsn(number << 20);
        std::fs::create_dir_all(layout.wal()).unwrap();
        assert_eq!(find_first_position(&layout, segment, at(1)).await.unwrap(), None);
        // Segment 3 was removed, segments 4 and 5 are on the previous timeline, and segment 9 is unused.
        for (timeline, number) in [(1, 2), (1, 4), (1, 5), (2, 6), (2, 7), (2, 9)] {
            let name = segment.file_name(Timeline(timeline), at(number));
            std::fs::write(layout.wal().join(name), "").unwrap();
        }
        for (flushed, begins) in [
            (at(7), Some(at(4))),
            (Lsn(at(7).0 + 1), Some(at(4))),
            (at(8), Some(at(4))),
            (Lsn(at(8).0 + 1), None),
            (at(3), Some(at(2))),
        ] {
            assert_eq!(find_first_position(&layout, segment, flushed).await.unwrap(), begins, "{flushed}");
        }
    }
}
