//! Measures the unarchived WAL, and decides when it is dropped, so that a failing archive does not fill the volume (B5).

use std::collections::BTreeSet;
use std::time::Duration;

use postgres::Layout;
use postgres::command::stall::pause_after;
use postgres::files::off_thread;
use postgres::wal::archiver::waiting_files;
use tokio::time::Instant;

use crate::backups::archive_state::duty::Verdict;

const MAX_LISTING_PAUSE: Duration = Duration::from_secs(10);

/// The files that wait to be archived. There can be a hundred thousand, so they are not listed for each segment.
pub(super) struct Listing {
    pub(super) files: BTreeSet<String>,
    /// When another listing is affordable.
    pub(super) next_due: Instant,
}

impl Listing {
    pub(super) async fn make(layout: &Layout) -> std::io::Result<Self> {
        let layout = layout.clone();
        let list = move || {
            let began = std::time::Instant::now();
            waiting_files(&layout).map(|files| (files, began.elapsed()))
        };
        let (files, took) = off_thread::run(list).await?;
        Ok(Self { files, next_due: Instant::now() + pause_after(took, Duration::ZERO..=MAX_LISTING_PAUSE) })
    }
}

/// A lower bound for the number of waiting files: the last listing, less the files that were released since.
#[derive(Debug, Default)]
pub(super) struct WaitingCount {
    count: usize,
    listing_due: Option<Instant>,
}

impl WaitingCount {
    pub(super) async fn get(&mut self, layout: &Layout) -> std::io::Result<usize> {
        if self.listing_due.is_none_or(|due| Instant::now() >= due) {
            let listing = Listing::make(layout).await?;
            *self = Self { count: listing.files.len(), listing_due: Some(listing.next_due) };
        }
        Ok(self.count)
    }

    pub(super) fn release_one(&mut self) {
        self.count = self.count.saturating_sub(1);
    }
}

/// The finished WAL that waits to be archived.
#[derive(Debug, Clone, Copy)]
pub(super) struct Backlog {
    pub(super) bytes: u64,
    /// Its share of the volume in bytes, which is the same as for the WAL that is kept for absent standbys.
    pub(super) share: u64,
}

/// Whether to drop the oldest waiting file. `failing` says for each repository that lacks the file whether
/// pushes to it fail. It is empty while a new leader has not opened its repositories yet.
///
/// While archiving still makes progress, the limit is 50% higher, so that the archive can catch up after a
/// burst of writes. A backlog that could not be measured drops nothing.
pub(super) fn must_drop(backlog: Option<Backlog>, verdict: Verdict, failing: &[bool]) -> bool {
    let Some(Backlog { bytes, share }) = backlog else { return false };
    let advances = verdict == Verdict::Push && (failing.is_empty() || failing.contains(&false));
    bytes > if advances { share.saturating_add(share / 2) } else { share }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn b5_wal_is_dropped_beyond_its_share_and_later_while_the_archive_advances() {
        for (verdict, failing, limit) in [
            (Verdict::Keep, &[][..], 100),
            (Verdict::Push, &[true], 100),
            (Verdict::Push, &[true, true], 100),
            (Verdict::Push, &[true, false], 150),
            (Verdict::Push, &[false], 150),
            (Verdict::Push, &[], 150),
        ] {
            let drops = |bytes| must_drop(Some(Backlog { bytes, share: 100 }), verdict, failing);
            assert_eq!((drops(limit), drops(limit + 1)), (false, true), "{verdict:?} {failing:?}");
            assert!(!must_drop(None, verdict, failing), "unknown is not too much");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_backlog_is_counted_down_between_listings() {
        let volume = tempfile::tempdir().unwrap();
        let layout = Layout::new(volume.path());
        let marks = layout.wal().join("archive_status");
        std::fs::create_dir_all(&marks).unwrap();
        let mark = |number: u32| std::fs::write(marks.join(format!("{number:024X}.ready")), "").unwrap();
        (0..1000).for_each(mark);
        let mut waiting = WaitingCount::default();
        assert_eq!(waiting.get(&layout).await.unwrap(), 1000);
        (1000..1010).for_each(mark);
        waiting.release_one();
        assert_eq!(waiting.get(&layout).await.unwrap(), 999, "the directory is not read again");
        tokio::time::advance(MAX_LISTING_PAUSE).await;
        assert_eq!(waiting.get(&layout).await.unwrap(), 1010);
    }
}
