//! Finds how much of the spool is due at a target time.
//!
//! The release point is the end of the last commit before the first one after the target. It is not just
//! before that later commit, because the transaction's locks would then be replayed, and a table that it drops
//! could not be read. If a whole segment arrived well before the target, its last record is due too.
//!
//! One step reads a limited amount of WAL, and continues where the step before has stopped.

use std::fs;
use std::ops::ControlFlow;
use std::time::Duration;

use ha::Lsn;
use jiff::{SignedDuration, Timestamp, civil, tz::Offset};

use super::release::ReleasePoint;
use super::{Spool, SpoolError, last_byte, modified, off_thread, with_segment};
use crate::command::waldump::{WalReader, WalRecord};
use crate::files::binaries::Binaries;
use crate::files::durable::DurableError;
use crate::files::layout::private_directory;

pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(120);
/// How much WAL one step reads. The amount doubles while it holds no whole record.
const WINDOW: u64 = 16 << 20;
/// No WAL record is this long.
const MAX_WINDOW: u64 = 2 << 30;
/// How many segments one step releases by their time of arrival.
const MAX_ARRIVED: usize = 64;
/// Commits are stamped by the leader's clock, and arrivals by this member's. The two may differ by this much
/// without a commit being released early.
const CLOCK_MARGIN: SignedDuration = SignedDuration::from_secs(30);

/// What follows the release point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rest {
    /// More may be due, so the next step should follow at once.
    Unread,
    /// A commit after the target.
    LaterCommit,
    /// The usable WAL ends at `end`, without another commit.
    NoCommit { end: Lsn },
}

/// The progress of the search. Begin a new one if a found point was not released, or the spool was trimmed.
#[derive(Debug, Default)]
pub struct Search {
    /// A record boundary. There is no commit between the release point and this.
    read: Lsn,
    /// The first commit after `read`.
    next_commit: Option<Commit>,
    /// The end of the segments that were released by their time of arrival.
    arrived: Lsn,
    /// How often [`WINDOW`] is doubled.
    doublings: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Commit {
    start: Lsn,
    end: Lsn,
    time: Timestamp,
}

impl Search {
    /// Finds a release point for `target`. WAL after `limit` is not the leader's, and is ignored.
    pub async fn step(
        &mut self,
        binaries: &Binaries,
        spool: &Spool,
        target: Timestamp,
        limit: Lsn,
    ) -> Result<(ReleasePoint, Rest), SpoolError> {
        let released = spool.point.position;
        if spool.position(released.lsn) != released {
            // The newest timeline does not continue the released WAL.
            return Ok((spool.point, Rest::NoCommit { end: released.lsn }));
        }
        if self.next_commit.map_or(self.read, |commit| commit.end) > limit {
            *self = Self::default();
        }
        if let Some(point) = self.skip_arrived(binaries, spool, target, limit).await? {
            return Ok((point, Rest::Unread));
        }
        let (mut point, rest) = match self.next_commit {
            Some(commit) if commit.time > target => (spool.point, Rest::LaterCommit),
            _ => self.read_commits(binaries, spool, target, limit).await?,
        };
        if rest == Rest::LaterCommit {
            point.shows = point.shows.max(target);
        }
        Ok((point, rest))
    }

    /// Returns the end of the last record in the segments that arrived before the target, if that is new.
    async fn skip_arrived(
        &mut self,
        binaries: &Binaries,
        spool: &Spool,
        target: Timestamp,
        limit: Lsn,
    ) -> Result<Option<ReleasePoint>, SpoolError> {
        let (own, released) = (spool.clone(), spool.point.position.lsn);
        let from = self.arrived.max(released);
        let before = target.checked_sub(CLOCK_MARGIN).unwrap_or(Timestamp::MIN);
        let arrived = off_thread(&spool.layout, move || Ok(last_arrived(&own, from, limit, before)?)).await?;
        let Some((boundary, time)) = arrived else { return Ok(None) };
        // The last segments may lie within one long record, so look further back until a record ends.
        let mut size = spool.segment.bytes();
        let end = loop {
            let start = Lsn(boundary.0.saturating_sub(size)).max(released);
            let end = Window::link(binaries, spool, start, boundary).await?.end_of_records().await?;
            if end.is_some() || start == released || size >= MAX_WINDOW {
                break end;
            }
            size *= 2;
        };
        self.arrived = boundary;
        let Some(end) = end else { return Ok(Some(spool.point)) };
        let position = spool.position(end);
        if end <= self.read {
            return Ok(Some(ReleasePoint { position, ..spool.point }));
        }
        (self.read, self.next_commit) = (end, None);
        Ok(Some(ReleasePoint::after_commit(position, time)))
    }

    async fn read_commits(
        &mut self,
        binaries: &Binaries,
        spool: &Spool,
        target: Timestamp,
        limit: Lsn,
    ) -> Result<(ReleasePoint, Rest), SpoolError> {
        let (from, size) = (self.read.max(spool.point.position.lsn), WINDOW << self.doublings);
        let until = Lsn(from.0.saturating_add(size)).min(limit);
        let has_more = until < limit && spool.segment.segment(until) <= spool.open;
        let window = Window::link(binaries, spool, from, until).await?;
        // The open segment grows. Commits are read only up to this end, so that `read` never passes one.
        let Some(end) = window.end_of_records().await? else {
            if !has_more {
                return Ok((spool.point, Rest::NoCommit { end: from }));
            }
            if size >= MAX_WINDOW {
                return Err(SpoolError::Damaged(from));
            }
            self.doublings += 1;
            return Ok((spool.point, Rest::Unread));
        };
        let (mut due, mut later) = (None::<Commit>, None);
        let visit = |commit: Commit| {
            if commit.time > target {
                later = Some(commit);
                return ControlFlow::Break(());
            }
            // Commits can reach the WAL in another order than that of their times.
            due = Some(Commit { time: due.map_or(commit.time, |due| due.time.max(commit.time)), ..commit });
            ControlFlow::Continue(())
        };
        window.each_commit(end, visit).await?;
        let read = later.map_or(end, |commit| commit.start);
        (self.read, self.next_commit, self.doublings) = (read, later, 0);
        // Users choose the names of prepared transactions, which `pg_waldump` prints. A name can look like
        // the line of a commit, so the position is limited by what was really read.
        let point = due.map_or(spool.point, |due| {
            ReleasePoint::after_commit(spool.position(due.end.min(read)), due.time)
        });
        let rest = match later {
            Some(_) => Rest::LaterCommit,
            None if has_more => Rest::Unread,
            None => Rest::NoCommit { end },
        };
        Ok((point, rest))
    }
}

/// The end of the complete segments after `from` that arrived by `before`, and when the last one arrived.
fn last_arrived(
    spool: &Spool,
    from: Lsn,
    limit: Lsn,
    before: Timestamp,
) -> Result<Option<(Lsn, Timestamp)>, DurableError> {
    let mut last = None;
    for number in
        (spool.segment.segment(from)..spool.open.min(spool.segment.segment(limit))).take(MAX_ARRIVED)
    {
        let path = spool.directory().join(spool.history.segment_name(number, spool.segment));
        let time = fs::File::open(&path).and_then(|file| modified(&file));
        let time = time.map_err(DurableError::at("look at", &path))?;
        if time > before {
            break;
        }
        last = Some((spool.segment.start_of(number + 1), time));
    }
    Ok(last)
}

/// A part of the spool as `pg_waldump` needs it: hard links without `.partial`, and all named like segments of
/// the newest timeline. Dropping it removes the links.
struct Window<'a> {
    spool: &'a Spool,
    reader: WalReader,
    from: Lsn,
}

impl<'a> Window<'a> {
    async fn link(binaries: &Binaries, spool: &'a Spool, from: Lsn, until: Lsn) -> Result<Self, SpoolError> {
        let (own, links) = (spool.clone(), Self::directory(spool));
        let reader = WalReader::in_directory(binaries, links.clone(), spool.segment).until(until);
        let link = move || {
            // A killed agent leaves links behind.
            crate::files::durable::remove_tree(&links)?;
            private_directory(&links)?;
            for number in own.segment.segment(from)..=own.segment.segment(last_byte(until)) {
                let start = own.segment.start_of(number);
                let link = links.join(own.segment.file_name(own.history.timeline, start));
                let name = own.history.segment_name(number, own.segment);
                // `pg_receivewal` first fills a new file with zeros.
                let link_if_sized = |path: &std::path::Path| {
                    let is_sized = fs::metadata(path)?.len() == own.segment.bytes();
                    if is_sized { fs::hard_link(path, &link).map(|()| true) } else { Ok(false) }
                };
                if !matches!(with_segment(&own.directory(), &name, link_if_sized)?, Some((true, _))) {
                    break;
                }
            }
            Ok(())
        };
        off_thread(&spool.layout, link).await?;
        Ok(Self { spool, reader, from })
    }

    fn directory(spool: &Spool) -> std::path::PathBuf {
        spool.directory().join("reading")
    }

    /// The end of the last whole record. `None` if there is none.
    async fn end_of_records(&self) -> Result<Option<Lsn>, SpoolError> {
        let range = self.reader.range(self.spool.history.timeline, self.from, READ_TIMEOUT).await?;
        Ok(range.map(|(_, end)| end).filter(|end| *end > self.from))
    }

    async fn each_commit(
        &self,
        end: Lsn,
        mut visit: impl FnMut(Commit) -> ControlFlow<()>,
    ) -> Result<(), SpoolError> {
        let visit = |record: WalRecord| match commit(&record) {
            Some(commit) if (self.from..end).contains(&commit.start) => visit(commit),
            _ => ControlFlow::Continue(()),
        };
        let (reader, timeline) = (self.reader.clone().until(end), self.spool.history.timeline);
        Ok(reader.each_record(timeline, self.from, Some("--rmgr=Transaction"), READ_TIMEOUT, visit).await?)
    }
}

impl Drop for Window<'_> {
    fn drop(&mut self) {
        // The next window reports the error, if it lasts.
        let _ = fs::remove_dir_all(Self::directory(self.spool));
    }
}

pub(crate) fn commit_time(record: &WalRecord) -> Option<Timestamp> {
    commit(record).map(|commit| commit.time)
}

/// Parses `COMMIT 2026-12-24 15:29:00.123456 UTC; …` and `COMMIT_PREPARED 725: 2026-12-24 …`. Programs run in
/// UTC (`environment.rs`). A commit whose time cannot be read is never due.
fn commit(record: &WalRecord) -> Option<Commit> {
    let mut words = record.description.split([' ', ';']);
    match words.next()? {
        "COMMIT" => {}
        "COMMIT_PREPARED" => drop(words.next()),
        _ => return None,
    }
    let mut time = || {
        let (date, time) = (words.next()?.parse::<civil::Date>().ok()?, words.next()?.parse().ok()?);
        words.next().filter(|zone| *zone == "UTC")?;
        Offset::UTC.to_timestamp(date.to_datetime(time)).ok()
    };
    Some(Commit { start: record.start, end: record.end, time: time().unwrap_or(Timestamp::MAX) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time_of(description: &str) -> Option<Timestamp> {
        let (manager, description) = ("Transaction".to_owned(), description.to_owned());
        commit(&WalRecord { start: Lsn(1), end: Lsn(2), manager, description }).map(|commit| commit.time)
    }

    #[test]
    fn only_commits_count_and_an_unreadable_time_is_never_due() {
        let time = Some("2026-12-24T15:29:00.000123Z".parse().unwrap());
        assert_eq!(time_of("COMMIT 2026-12-24 15:29:00.000123 UTC"), time);
        assert_eq!(time_of("COMMIT 2026-12-24 15:29:00.000123 UTC; rels: base/5/16384"), time);
        assert_eq!(time_of("COMMIT_PREPARED 725: 2026-12-24 15:29:00.000123 UTC"), time);
        assert_eq!(time_of("ABORT 2026-12-24 15:29:00.000123 UTC"), None);
        assert_eq!(time_of("PREPARE gid a: 2026-12-24 15:29:00.000123 UTC"), None);
        assert_eq!(time_of("COMMIT 2026-12-24 15:29:00.000123 CET"), Some(Timestamp::MAX));
    }
}
