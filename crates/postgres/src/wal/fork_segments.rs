//! Supplies the segment files from which a primary streams the ends of earlier timelines (P11).
//!
//! PostgreSQL reads the last segment of a timeline from the file of the *next* timeline. If that timeline ends
//! in the same segment, the server does not need its file and often lacks it. With archiving on, a promotion
//! renames it to `.partial`. A standby never receives it if the timeline is empty, and no archive has it. A
//! member that is behind both forks would then ask for the file forever. Tested by `tests/servers/rejoin.rs`.

use std::io::ErrorKind;
use std::path::Path;

use super::SegmentSize;
use super::timeline_history::{Fork, History};
use crate::files::durable::{self, DurableError};

/// Creates the missing file of each ancestor that begins and ends in one segment. Changes no existing segment.
pub fn supply(wal: &Path, history: &History, size: SegmentSize) -> Result<(), DurableError> {
    for (parent, ancestor) in history.ancestors.iter().zip(history.ancestors.iter().skip(1)) {
        let start = size.start(ancestor.at);
        if start < parent.at && start == size.start(parent.at) {
            let newest = wal.join(history.segment_name(size.segment(start), size));
            supply_file(wal, *ancestor, &newest, size)?;
        }
    }
    Ok(())
}

/// `newest` is the same segment on a later timeline, so it begins with the WAL of `ancestor`.
fn supply_file(wal: &Path, ancestor: Fork, newest: &Path, size: SegmentSize) -> Result<(), DurableError> {
    let name = size.file_name(ancestor.timeline, ancestor.at);
    let path = wal.join(&name);
    if path.try_exists().map_err(DurableError::at("look for", &path))? {
        return Ok(());
    }
    let mut content = match std::fs::read(newest) {
        // A checkpoint has removed the segment, so no member can stream it on any timeline.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        read => read.map_err(DurableError::at("read", newest))?,
    };
    // Without this mark, PostgreSQL would archive the incomplete segment.
    durable::write(&wal.join("archive_status").join(format!("{name}.done")), b"", 0o600)?;
    let partial = path.with_extension("partial");
    if partial.try_exists().map_err(DurableError::at("look for", &partial))? {
        // Unlike a copy, this works on a full volume.
        return durable::rename(&partial, &path);
    }
    let length = usize::try_from(ancestor.at.0 - size.start(ancestor.at).0);
    if let Some(beyond) = length.ok().and_then(|length| content.get_mut(length..)) {
        beyond.fill(0);
    }
    durable::write(&path, &content, 0o600)
}
