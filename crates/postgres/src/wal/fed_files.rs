//! Puts WAL into the `pg_wal` of a running standby that has no upstream.

use std::fs::{File, FileType};
use std::path::{Path, PathBuf};

use ha::Timeline;

use super::timeline_history::{self, History, HistoryError};
use crate::files::durable::{self, DurableError};

#[derive(Debug, thiserror::Error)]
pub enum FeedError {
    #[error(transparent)]
    File(#[from] DurableError),
    #[error(transparent)]
    History(#[from] HistoryError),
}

/// Moves `from` into `wal` as the segment `name`. A new timeline's history follows its segment, because PostgreSQL
/// would otherwise replay the old timeline past the switch.
pub fn install_segment(wal: &Path, from: &Path, name: &str, history: &History) -> Result<(), DurableError> {
    File::open(from).and_then(|file| file.sync_all()).map_err(DurableError::at("fsync", from))?;
    durable::rename(from, &wal.join(name))?;
    write_histories(wal, history)
}

/// PostgreSQL looks for a new timeline by counting upwards, and stops at the first missing history file (P11).
/// Timelines that an election has skipped have none, so they are made up here. The highest is written first, so that
/// PostgreSQL never chooses one of those.
pub fn write_histories(wal: &Path, history: &History) -> Result<(), DurableError> {
    for timeline in (2..=history.timeline.0).rev().map(Timeline) {
        let path = wal.join(timeline_history::file_name(timeline));
        if !path.try_exists().map_err(DurableError::at("find", &path))? {
            durable::write(&path, history.up_to(timeline).render().as_bytes(), 0o600)?;
        }
    }
    Ok(())
}

/// Completes or undoes an [`install_segment`] that was interrupted.
pub fn settle_switch(wal: &Path) -> Result<(), FeedError> {
    let files = files_above(wal, Timeline(0))?;
    let histories = files.iter().filter(|(_, path)| path.extension().is_some_and(|it| it == "history"));
    let newest = histories.map(|(timeline, _)| *timeline).max().unwrap_or(Timeline(1));
    // A copy that lacks the history of its only timeline must keep its WAL.
    if files.iter().any(|(timeline, path)| *timeline <= newest && path.extension().is_none()) {
        remove_timelines_above(wal, newest)?;
    }
    Ok(History::load(wal, newest)?.map_or(Ok(()), |history| write_histories(wal, &history))?)
}

pub fn has_timelines_above(wal: &Path, timeline: Timeline) -> Result<bool, DurableError> {
    Ok(!files_above(wal, timeline)?.is_empty())
}

/// The lowest go first, which hides the others from PostgreSQL.
pub fn remove_timelines_above(wal: &Path, timeline: Timeline) -> Result<(), DurableError> {
    files_above(wal, timeline)?.iter().try_for_each(|(_, path)| durable::remove(path).map(drop))
}

fn files_above(wal: &Path, timeline: Timeline) -> Result<Vec<(Timeline, PathBuf)>, DurableError> {
    let files = durable::list_entries(wal, FileType::is_file)?.into_iter();
    let files = files.filter_map(|(name, path)| Some((Timeline::of_wal_file(&name)?, path)));
    let mut files: Vec<_> = files.filter(|(of, _)| *of > timeline).collect();
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_switch_is_completed_or_undone() {
        let (old, new) = ("000000010000000000000003", "000000030000000000000003");
        for has_history in [false, true] {
            let wal = tempfile::tempdir().unwrap();
            for name in [old, new].into_iter().chain(has_history.then_some("00000003.history")) {
                std::fs::write(wal.path().join(name), "1\t0/3000100\tforked\n").unwrap();
            }
            settle_switch(wal.path()).unwrap();
            assert_eq!(
                [old, new, "00000002.history"].map(|it| wal.path().join(it).exists()),
                [true, has_history, has_history]
            );
        }
    }
}
