//! Fetches the segments of a tenure and of its ancestors from one store, and verifies them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use backup::{ArchivedSegment, Info, PgBackRest};
use ha::Position;
use ha::site::{StartNotice, Tenure};
use postgres::wal::SegmentSize;
use postgres::wal::timeline_history::History;

use super::{Store, unless_silent};
use crate::backups::BackupContext;
use crate::backups::reading::read_ahead::ReadAhead;

/// Where one segment of a history is archived.
pub(crate) struct Segment {
    pub(crate) name: String,
    /// The tenure whose directory has the file.
    pub(crate) owner: Tenure,
    pub(crate) end: Position,
}

impl Segment {
    /// Returns `None` for a segment of the tenure's own while the history lacks the tenure's timeline.
    pub(crate) fn locate(
        start: &StartNotice,
        history: &History,
        number: u64,
        size: SegmentSize,
    ) -> Option<Self> {
        // An ancestor's site may have written on after the fork.
        let owner = match start.ancestors.iter().find(|it| number < size.segment(it.fork.lsn)) {
            Some(ancestor) => &ancestor.tenure,
            None if start.fork().is_some_and(|fork| history.timeline <= fork.timeline) => return None,
            None => &start.tenure,
        };
        let name = history.segment_name(number, size);
        let (timeline, _) = size.parse_file_name(&name)?;
        let end = Position { timeline, lsn: size.start_of(number + 1) };
        Some(Self { name, owner: owner.clone(), end })
    }
}

pub(crate) struct SegmentReader {
    pub(crate) store: Store,
    /// The data directory that the segments are for.
    data: PathBuf,
    size: SegmentSize,
    open: Option<OpenDirectory>,
}

struct OpenDirectory {
    owner: Tenure,
    ahead: ReadAhead,
    listed: BTreeMap<String, ArchivedSegment>,
}

impl SegmentReader {
    pub(crate) fn new(store: Store, data: PathBuf, size: SegmentSize) -> Self {
        Self { store, data, size, open: None }
    }

    /// Copies the segment to `to`. Returns false if the store lacks it.
    pub(crate) async fn fetch(
        &mut self,
        context: &BackupContext,
        segment: &Segment,
        to: &Path,
    ) -> anyhow::Result<bool> {
        let directory = self.store.directory(context, &segment.owner).await?;
        // If this call fails or is cancelled, the transfers end with `open`.
        let mut open = if let Some(open) = self.open.take().filter(|it| it.owner == segment.owner) {
            open
        } else {
            let name = format!("fetching-{}", self.store.name());
            let ahead = ReadAhead::named(&name, &directory, &self.data, self.size).await?;
            OpenDirectory { owner: segment.owner.clone(), ahead, listed: BTreeMap::new() }
        };
        let into = open.ahead.directory().to_owned();
        let fetched = unless_silent(&directory, Some(&into), open.fetch(&directory, &segment.name, to)).await;
        self.store.is_failing = fetched.is_err();
        self.open = fetched.is_ok().then_some(open);
        fetched
    }

    /// Removes what was fetched ahead. Call this before the data directory is renamed.
    pub(crate) async fn close(self) {
        if let Some(open) = self.open {
            open.ahead.close().await;
        }
    }
}

impl OpenDirectory {
    async fn fetch(&mut self, directory: &PgBackRest, name: &str, to: &Path) -> anyhow::Result<bool> {
        if !self.ahead.fetch(name, to).await? {
            return Ok(false);
        }
        if !self.listed.contains_key(name) {
            self.listed = directory.segments_beside(&Info::of_major(self.owner.major), name).await?;
        }
        // Replay would stop for good at a damaged record, although another store has the intact one.
        let listed = self.listed.remove(name).with_context(|| format!("the segment {name} has vanished"))?;
        let content = tokio::fs::read(to).await?;
        let is_intact = tokio::task::spawn_blocking(move || listed.matches(&content)).await?;
        ensure!(is_intact, "the segment {name} is damaged");
        Ok(true)
    }
}
