//! Releases WAL from the spool into `pg_wal`, where PostgreSQL replays it.
//!
//! The release point is stored first, and the files follow. So `pg_wal` never holds more than the stored point
//! says, and after a crash [`Spool::open`] completes the release.

use std::fs;

use ha::Position;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{PARTIAL, Spool, SpoolError, last_byte, load_history, open_segment};
use crate::files::durable::{self, DurableError};
use crate::files::durable_file::DurableFile;
use crate::files::layout::Layout;
use crate::wal::fed_files;

const FORMAT: u32 = 1;

/// How far a shadow may replay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReleasePoint {
    /// The end of a WAL record.
    pub position: Position,
    /// No commit before `position` is newer.
    pub newest_commit: Timestamp,
    /// No commit after `position` is older. So the data is that of every moment from `newest_commit` to this.
    pub shows: Timestamp,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    format: u32,
    #[serde(flatten)]
    point: ReleasePoint,
}

#[derive(Serialize, Deserialize)]
struct StoredFormat {
    format: u32,
}

impl ReleasePoint {
    pub(super) fn after_commit(position: Position, time: Timestamp) -> Self {
        Self { position, newest_commit: time, shows: time }
    }

    pub(super) fn load(layout: &Layout) -> Result<Option<Self>, SpoolError> {
        let path = layout.release_point();
        match DurableFile::<StoredFormat>::new(&path).load()? {
            Some(StoredFormat { format }) if format > FORMAT => Err(SpoolError::NewerFormat { path, format }),
            _ => Ok(DurableFile::<Stored>::new(path).load()?.map(|stored| stored.point)),
        }
    }

    pub(super) fn store(self, layout: &Layout) -> Result<(), SpoolError> {
        Ok(DurableFile::new(layout.release_point()).store(&Stored { format: FORMAT, point: self })?)
    }
}

impl Spool {
    /// Stores `point`, and gives PostgreSQL the WAL up to it. An earlier point than the stored one is ignored.
    pub fn release(&mut self, point: ReleasePoint) -> Result<(), SpoolError> {
        if point == self.point || point.position.lsn < self.point.position.lsn {
            return Ok(());
        }
        let moves = point.position != self.point.position;
        if moves {
            // `pg_receivewal` flushes a segment only when it is complete.
            let (last, path) = self.last_segment(point.position)?;
            last.sync_all().map_err(DurableError::at("fsync", &path))?;
            durable::sync_directory(&self.directory())?;
        }
        point.store(&self.layout)?;
        self.point = point;
        self.open = self.open.max(self.segment.segment(last_byte(point.position.lsn)));
        if moves { self.fill_wal() } else { Ok(()) }
    }

    /// Makes `pg_wal` end at the stored point. Whole segments are moved, so they need no free space.
    pub(super) fn fill_wal(&self) -> Result<(), SpoolError> {
        let end = self.point.position;
        let history = load_history(&self.layout, end.timeline)?;
        let mut whole = Vec::new();
        for number in (0..self.segment.segment(last_byte(end.lsn))).rev() {
            let name = history.segment_name(number, self.segment);
            let Some((_, path)) = open_segment(&self.directory(), &name)? else { break };
            whole.push((number, name, path));
        }
        for (number, name, path) in whole.into_iter().rev() {
            // The newer timeline's file of a segment also has the older timeline's WAL.
            for fork in history.ancestors.iter().filter(|fork| self.segment.segment(fork.at) == number) {
                let older = self.segment.file_name(fork.timeline, fork.at);
                durable::remove(&self.directory().join(format!("{older}{PARTIAL}")))?;
                durable::remove(&self.directory().join(older))?;
            }
            durable::rename(&path, &self.layout.wal().join(name))?;
        }
        let name = self.segment.file_name(end.timeline, last_byte(end.lsn));
        self.write_segment(self.last_segment(end)?.0, end.lsn, &self.layout.wal().join(name))?;
        Ok(fed_files::write_histories(&self.layout.wal(), &history)?)
    }

    fn last_segment(&self, end: Position) -> Result<(fs::File, std::path::PathBuf), SpoolError> {
        let name = self.segment.file_name(end.timeline, last_byte(end.lsn));
        open_segment(&self.directory(), &name)?.ok_or(SpoolError::NoSegment(name))
    }
}

#[cfg(test)]
mod tests {
    use ha::Lsn;

    use super::*;
    use crate::samples::{assert_kept, on_volumes, text};

    #[test]
    fn released_points_are_read() {
        for sample in on_volumes(|volume| Layout::new(volume).release_point()) {
            assert_kept::<Stored>(&sample, &text(&sample));
        }
    }

    #[test]
    fn the_first_format_is_read_and_a_newer_one_is_refused() {
        let volume = tempfile::tempdir().unwrap();
        let layout = Layout::new(volume.path());
        layout.prepare().unwrap();
        let first = r#"{"format": 1, "position": {"timeline": 2, "lsn": "0/3000060"},
            "newestCommit": "2026-12-24T15:28:59.5Z", "shows": "2026-12-24T15:29:00Z"}"#;
        fs::write(layout.release_point(), first).unwrap();
        let point = ReleasePoint::load(&layout).unwrap().unwrap();
        assert_eq!(point.position, Position { timeline: ha::Timeline(2), lsn: Lsn(0x0300_0060) });
        assert_eq!(point.shows.duration_since(point.newest_commit).as_millis(), 500);
        fs::write(layout.release_point(), r#"{"format": 2}"#).unwrap();
        assert!(matches!(ReleasePoint::load(&layout), Err(SpoolError::NewerFormat { format: 2, .. })));
    }
}
