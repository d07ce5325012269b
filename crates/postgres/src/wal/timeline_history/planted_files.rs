//! Writes ("plants") extra history files, so that a promotion chooses the timeline T that the record names.
//!
//! A promotion chooses the lowest id above the current timeline that has no history file. So this module
//! writes a file for every missing id below T and above the current timeline. Each file has the history of
//! the current timeline, plus a fork at the end of the member's WAL (P11, I11). The member's promise must
//! list the files before they are written. Unless the promotion to T has completed, the files must be removed
//! before the server starts or streams again. Also tested by `tests/servers/lifecycle.rs`.
//!
//! This module also copies the member's last WAL segment to the highest planted timeline. Suppose that the
//! member is on timeline 3 and T is 6, so 4 and 5 are planted. The member's PostgreSQL is still a standby. It
//! may notice the new files and switch to timeline 5. The promotion then forks 6 from 5 instead of 3. When
//! the member later streams the end of timeline 3, it reads that WAL from the segment file of timeline 5.
//! Without the copy, that file would be missing, and a lagging standby could never catch up.
//!
//! Timeline 4 gets no such copy, so PostgreSQL must never switch to it. This is why the history files are
//! written from the highest id down. PostgreSQL searches upward from 4 and stops at the first missing id, so
//! it sees none of the files until all exist. `tests/differential` tests this on real servers.
//!
//! Pausing replay would not stop that search, and `recovery_target_timeline = 'current'` needs a restart.

use std::io;
use std::path::{Path, PathBuf};

use ha::{Position, Timeline};

use super::{History, HistoryError, file_name};
use crate::files::durable::{self, DurableError};
use crate::wal::SegmentSize;

#[derive(Debug, thiserror::Error)]
pub enum PlantError {
    #[error("timeline {target} is not above {current}")]
    NotAbove {
        /// The timeline that the member is replaying.
        current: Timeline,
        /// The timeline in the record.
        target: Timeline,
    },
    #[error("the history files of {0} skipped timelines would have to be written")]
    TooMany(u32),
    /// The target timeline already has a history file, so PostgreSQL would choose another timeline.
    #[error("there is a history file of timeline {0} already")]
    Taken(Timeline),
    #[error("there is no history file of the current timeline {0}")]
    NoHistory(Timeline),
    #[error("cannot read a history")]
    Read(#[from] HistoryError),
    /// `pg_wal` cannot be listed, or a segment cannot be read.
    #[error("cannot read {}", path.display())]
    Segment {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("cannot plant a history")]
    Write(#[from] DurableError),
}

/// Limits the number of planted files, because every standby fetches each of them.
pub const MAX_PLANTED: u32 = 10_000;

/// Lists the timelines to plant between `current` and `target`. Store the list in the promise before writing.
pub fn plan(wal: &Path, current: Timeline, target: Timeline) -> Result<Vec<Timeline>, PlantError> {
    if target <= current {
        return Err(PlantError::NotAbove { current, target });
    }
    let count = target.0 - current.0 - 1;
    if count > MAX_PLANTED {
        return Err(PlantError::TooMany(count));
    }
    if wal.join(file_name(target)).exists() {
        return Err(PlantError::Taken(target));
    }
    // Skip existing files: they come from an earlier leader and must not be removed with the planted ones.
    Ok((current.0 + 1..target.0).map(Timeline).filter(|t| !wal.join(file_name(*t)).exists()).collect())
}

/// Writes the `planned` files durably. `end` is the end of this member's WAL, on its current timeline.
pub fn write(wal: &Path, end: Position, planned: &[Timeline]) -> Result<(), PlantError> {
    let parent = History::load(wal, end.timeline)?.ok_or(PlantError::NoHistory(end.timeline))?;
    if let Some(highest) = planned.iter().max() {
        plant_segment(wal, end, *highest)?;
    }
    let mut falling = planned.to_vec();
    falling.sort_unstable_by(|one, other| other.cmp(one));
    for timeline in falling {
        let history = parent.child(timeline, end.lsn);
        durable::write(&wal.join(file_name(timeline)), history.render().as_bytes(), 0o600)?;
    }
    Ok(())
}

/// Copies the segment that contains `end` to `timeline` and zeroes the copy after `end`, as a real timeline
/// switch does. Does nothing if `end` is the start of a segment or if this member lacks the segment. In both
/// cases, the member has nothing of that segment to stream to a standby.
fn plant_segment(wal: &Path, end: Position, timeline: Timeline) -> Result<(), PlantError> {
    let Some((size, _)) = segments(wal)?.first().cloned() else { return Ok(()) };
    let rest = end.lsn.0 - size.start(end.lsn).0;
    let source = wal.join(size.file_name(end.timeline, end.lsn));
    if rest == 0 || !source.exists() {
        return Ok(());
    }
    let mut content =
        std::fs::read(&source).map_err(|error| PlantError::Segment { path: source, source: error })?;
    if let Some(beyond) = usize::try_from(rest).ok().and_then(|rest| content.get_mut(rest..)) {
        beyond.fill(0);
    }
    durable::write(&wal.join(size.file_name(timeline, end.lsn)), &content, 0o600)?;
    Ok(())
}

fn segments(wal: &Path) -> Result<Vec<(SegmentSize, String)>, PlantError> {
    let failed = |source| PlantError::Segment { path: wal.to_owned(), source };
    let mut found = Vec::new();
    for entry in std::fs::read_dir(wal).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let Some(name) = entry.file_name().to_str().map(str::to_owned) else { continue };
        let Some(size) = SegmentSize::new(entry.metadata().map_err(failed)?.len()) else { continue };
        if size.parse_file_name(&name).is_some() {
            found.push((size, name));
        }
    }
    Ok(found)
}

/// Durably removes planted history files and segments, and ignores missing ones. This loses nothing, because
/// no WAL record is ever written on a planted timeline.
///
/// Call this before the server starts or streams, and then remove the list from the promise. Keep the files
/// after a completed promotion, because standbys then need them. The promotion has completed if the
/// [control file's timeline](crate::command::controldata::ControlData::reached) is above all planted ones.
pub fn remove(wal: &Path, planted: &[Timeline]) -> Result<(), PlantError> {
    // Remove the history files before the segment, so that PostgreSQL never finds the highest planted
    // timeline without its segment. `planted` is in ascending order, so the first removal hides the other
    // files: PostgreSQL stops searching at the first missing id.
    for timeline in planted {
        durable::remove(&wal.join(file_name(*timeline)))?;
    }
    for (size, name) in segments(wal)? {
        if size.parse_file_name(&name).is_some_and(|(timeline, _)| planted.contains(&timeline)) {
            durable::remove(&wal.join(name))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ha::Lsn;

    #[test]
    fn p11_every_missing_id_is_planted_with_the_full_history() {
        let wal = tempfile::tempdir().unwrap();
        let wal = wal.path();
        std::fs::write(wal.join("00000003.history"), "1\t0/100\ta\n2\t0/200\tb\n").unwrap();
        std::fs::write(wal.join("00000005.history"), "1\t0/100\ta\n3\t0/280\tfetched\n").unwrap();
        let planned = plan(wal, Timeline(3), Timeline(8)).unwrap();
        assert_eq!(planned, [Timeline(4), Timeline(6), Timeline(7)]);
        let end = Position { timeline: Timeline(3), lsn: Lsn(0x300) };
        write(wal, end, &planned).unwrap();
        let seventh = History::load(wal, Timeline(7)).unwrap().unwrap();
        assert_eq!(seventh.fork_of(Timeline(3)), Some(Lsn(0x300)));
        assert_eq!(seventh.fork_of(Timeline(1)), Some(Lsn(0x100)));
        remove(wal, &planned).unwrap();
        remove(wal, &planned).unwrap();
        assert!(wal.join("00000005.history").exists() && !wal.join("00000006.history").exists());
    }

    #[test]
    fn p11_the_highest_id_gets_the_last_segment_up_to_the_end() {
        let wal = tempfile::tempdir().unwrap();
        let wal = wal.path();
        let size = 1 << 20;
        let own = wal.join("000000010000000000000002");
        std::fs::write(&own, vec![7; size]).unwrap();
        let planned = plan(wal, Timeline(1), Timeline(4)).unwrap();
        write(wal, Position { timeline: Timeline(1), lsn: Lsn((2 << 20) + 1000) }, &planned).unwrap();
        let segment = std::fs::read(wal.join("000000030000000000000002")).unwrap();
        assert_eq!(segment.len(), size);
        assert!(
            segment[..1000].iter().all(|byte| *byte == 7) && segment[1000..].iter().all(|byte| *byte == 0)
        );
        assert!(!wal.join("000000020000000000000002").exists());
        remove(wal, &planned).unwrap();
        assert_eq!(std::fs::read_dir(wal).unwrap().count(), 1);
        assert!(own.exists());
    }

    #[test]
    fn i11_a_taken_or_lower_timeline_is_refused() {
        let wal = tempfile::tempdir().unwrap();
        std::fs::write(wal.path().join("00000003.history"), "1\t0/1\t\n").unwrap();
        assert!(matches!(plan(wal.path(), Timeline(1), Timeline(3)), Err(PlantError::Taken(Timeline(3)))));
        assert!(matches!(plan(wal.path(), Timeline(3), Timeline(3)), Err(PlantError::NotAbove { .. })));
        assert!(matches!(plan(wal.path(), Timeline(1), Timeline(20_000)), Err(PlantError::TooMany(_))));
        assert_eq!(plan(wal.path(), Timeline(1), Timeline(2)).unwrap(), []);
    }
}
