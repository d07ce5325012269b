//! Keeps the WAL that a shadow has received and must not replay yet.
//!
//! A shadow's PostgreSQL has no upstream. `pg_receivewal` writes into the spool ([`receiver`]), the agent
//! finds how much of it is due ([`search`]), releases that into `pg_wal` ([`release`]), and wakes replay
//! ([`replay`]).
//!
//! The spool has no gaps, and always holds the segment with the last released byte. So `pg_receivewal` never
//! has to guess where to go on. The methods of [`Spool`] block. Only those that run once list the directory,
//! which may hold a week of WAL. Tested by `tests/servers/spool.rs`.
//!
//! `recovery_min_apply_delay` would replay the lock of `DROP TABLE` early, so that the table cannot be read,
//! and a broken stream would stay away while replay waits. `recovery_target_time` stops behind that same
//! lock, and a new target needs a restart.

mod origin;
pub mod receiver;
pub mod release;
pub mod replay;
pub mod search;

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use ha::{Lsn, Position, Timeline};
use jiff::Timestamp;

use crate::command::controldata::ControlData;
use crate::command::waldump::{WalReadError, WalReader};
use crate::files::binaries::Binaries;
use crate::files::durable::{self, DurableError};
use crate::files::durable_file::DurableFileError;
use crate::files::layout::{Layout, private_directory};
use crate::wal::SegmentSize;
use crate::wal::timeline_history::{History, HistoryError};
use release::ReleasePoint;

/// `pg_receivewal` appends this to the name of a segment until the segment is complete.
const PARTIAL: &str = ".partial";

#[derive(Debug, thiserror::Error)]
pub enum SpoolError {
    #[error(transparent)]
    File(#[from] DurableError),
    #[error(transparent)]
    Point(#[from] DurableFileError),
    #[error(transparent)]
    History(#[from] HistoryError),
    #[error(transparent)]
    Read(#[from] WalReadError),
    #[error("{} has format {format}, which only a newer agent can read", path.display())]
    NewerFormat { path: PathBuf, format: u32 },
    #[error("the history file of timeline {0} is missing")]
    NoHistory(Timeline),
    #[error("the WAL segment {0} is missing from the spool")]
    NoSegment(String),
    #[error("the WAL in the spool is damaged after {0}")]
    Damaged(Lsn),
    #[error("WAL up to {released} is already in pg_wal, so the spool cannot be cut at {at}")]
    AlreadyReleased { released: Lsn, at: Lsn },
}

#[derive(Debug, Clone)]
pub struct Spool {
    layout: Layout,
    segment: SegmentSize,
    point: ReleasePoint,
    /// The history of the newest timeline that has arrived.
    history: History,
    /// The number of the first segment of `history` that is not complete.
    open: u64,
    /// Where the spool was trimmed, as long as nothing can have arrived since.
    trimmed_at: Option<Lsn>,
}

impl Spool {
    /// Opens the spool of a data directory. A new spool begins at the end of that directory's WAL. A release
    /// that a crash has interrupted is completed.
    pub async fn open(
        binaries: &Binaries,
        layout: &Layout,
        control: &ControlData,
    ) -> Result<Self, SpoolError> {
        let (own, segment) = (layout.clone(), control.segment);
        if let Some(spool) = off_thread(layout, move || Self::load(own, segment)).await? {
            return Ok(spool);
        }
        let reader = WalReader::new(binaries, &layout.data(), segment);
        let (own, end) = (layout.clone(), origin::end_of_copy(&reader, control).await?);
        let last_commit = origin::last_commit(&reader, end).await?;
        off_thread(layout, move || Self::create(own, segment, end, last_commit)).await
    }

    fn load(layout: Layout, segment: SegmentSize) -> Result<Option<Self>, SpoolError> {
        let Some(point) = ReleasePoint::load(&layout)? else { return Ok(None) };
        let last = segment.file_name(point.position.timeline, last_byte(point.position.lsn));
        if open_segment(&layout.spool(), &last)?.is_none() {
            return Ok(None);
        }
        let spool = Self::at(layout, segment, point)?;
        spool.fill_wal()?;
        Ok(Some(spool))
    }

    fn create(
        layout: Layout,
        segment: SegmentSize,
        end: Position,
        last_commit: Option<Timestamp>,
    ) -> Result<Self, SpoolError> {
        discard(&layout)?;
        private_directory(&layout.spool())?;
        let name = segment.file_name(end.timeline, last_byte(end.lsn));
        let path = layout.wal().join(&name);
        let source = File::open(&path).map_err(DurableError::at("open", &path))?;
        // No commit in the copy is newer than the last write to its WAL.
        let written = modified(&source).map_err(DurableError::at("look at", &path))?;
        let point = ReleasePoint::after_commit(end, last_commit.map_or(written, |time| time.min(written)));
        let spool = Self::at(layout, segment, point)?;
        let is_complete = segment.start(end.lsn) == end.lsn;
        let name = if is_complete { name } else { name + PARTIAL };
        spool.write_segment(source, end.lsn, &spool.directory().join(name))?;
        point.store(&spool.layout)?;
        Ok(spool)
    }

    fn at(layout: Layout, segment: SegmentSize, point: ReleasePoint) -> Result<Self, SpoolError> {
        let history = load_history(&layout, point.position.timeline)?;
        let open = segment.segment(last_byte(point.position.lsn));
        Ok(Self { layout, segment, point, history, open, trimmed_at: None })
    }

    /// Runs blocking methods on another thread. After an error, `self` is as before, and may be outdated.
    pub async fn change(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<(), SpoolError> + Send + 'static,
    ) -> Result<(), SpoolError> {
        let mut changed = self.clone();
        *self = off_thread(&self.layout, move || work(&mut changed).map(|()| changed)).await?;
        Ok(())
    }

    /// Notices what has arrived since the last call. `timelines` are those that a leader has written on.
    pub fn refresh(&mut self, timelines: &[Timeline]) -> Result<(), SpoolError> {
        for timeline in timelines {
            if *timeline > self.history.timeline
                && let Some(history) = History::load(&self.directory(), *timeline)?.filter(is_written)
            {
                let fork = history.fork_of(self.history.timeline).unwrap_or(self.point.position.lsn);
                self.open = self.open.min(self.segment.segment(fork));
                self.history = history;
            }
        }
        while exists(&self.directory().join(self.history.segment_name(self.open, self.segment)))? {
            self.open += 1;
        }
        Ok(())
    }

    pub fn point(&self) -> ReleasePoint {
        self.point
    }

    /// The start of the open segment, which `pg_receivewal` asks for when it starts.
    pub fn resumes_at(&self) -> Lsn {
        self.segment.start_of(self.open)
    }

    /// An upper bound for the end of the WAL. The exact end could only be found by reading the open segment.
    pub fn end(&self) -> Position {
        let lsn = self.trimmed_at.unwrap_or(Lsn(self.resumes_at().0 + self.segment.bytes()));
        Position { timeline: self.history.timeline, lsn }
    }

    /// Removes all WAL from `at` on, because the leader's history has other WAL there. `pg_receivewal` must
    /// not run. The newest files go first, so that a crash leaves no gap.
    pub fn trim(&mut self, at: Lsn) -> Result<(), SpoolError> {
        let released = self.point.position.lsn;
        if at < released {
            return Err(SpoolError::AlreadyReleased { released, at });
        }
        let kept = self.position(at).timeline;
        let last = self.segment.segment(last_byte(at));
        let files = durable::list_entries(&self.directory(), fs::FileType::is_file)?;
        let (mut segments, mut histories) = (Vec::new(), Vec::new());
        for (name, path) in files {
            match self.segment.parse_file_name(name.trim_end_matches(PARTIAL)) {
                Some((timeline, number)) if timeline > kept || number > last => segments.push(path),
                None if Timeline::of_history_file(&name) > Some(kept) => histories.push(path),
                _ => {}
            }
        }
        segments.sort();
        for path in segments.iter().rev().chain(&histories) {
            durable::remove(path)?;
        }
        let name = self.segment.file_name(kept, at);
        if let Some((source, _)) = open_segment(&self.directory(), &name)? {
            self.write_segment(source, at, &self.directory().join(format!("{name}{PARTIAL}")))?;
            durable::remove(&self.directory().join(name))?;
        }
        self.history = load_history(&self.layout, kept)?;
        self.open = self.open.min(self.segment.segment(at));
        self.trimmed_at = Some(at);
        Ok(())
    }

    fn directory(&self) -> PathBuf {
        self.layout.spool()
    }

    /// The position of a WAL record that ends at `end`.
    fn position(&self, end: Lsn) -> Position {
        let ancestor = self.history.ancestors.iter().find(|fork| end <= fork.at);
        Position { timeline: ancestor.map_or(self.history.timeline, |fork| fork.timeline), lsn: end }
    }

    /// Durably replaces `target` with a whole segment: the bytes of `source` before `end`, and then zeros.
    fn write_segment(&self, source: File, end: Lsn, target: &Path) -> Result<(), DurableError> {
        let temporary = self.directory().join("segment.tmp");
        let length = end.0 - self.segment.start(last_byte(end)).0;
        let write = || {
            let mut file =
                OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
            io::copy(&mut source.take(length), &mut file)?;
            file.set_len(self.segment.bytes())?;
            file.sync_all()
        };
        write().map_err(DurableError::at("write", &temporary))?;
        durable::rename(&temporary, target)
    }
}

/// Removes the spool and the release point. Call this before the data directory is replaced, or gets its WAL
/// in another way. Returns whether there was a spool.
pub fn discard(layout: &Layout) -> Result<bool, DurableError> {
    durable::remove(&layout.release_point())?;
    durable::remove_tree(&layout.spool())
}

async fn off_thread<T: Send + 'static>(
    layout: &Layout,
    work: impl FnOnce() -> Result<T, SpoolError> + Send + 'static,
) -> Result<T, SpoolError> {
    durable::run_off_thread(&layout.spool(), move || Ok(work())).await?
}

fn load_history(layout: &Layout, timeline: Timeline) -> Result<History, SpoolError> {
    let history = match History::load(&layout.wal(), timeline)? {
        Some(history) => Some(history),
        None => History::load(&layout.spool(), timeline)?,
    };
    history.ok_or(SpoolError::NoHistory(timeline))
}

/// Whether the file had content. Every timeline but the first has an ancestor.
fn is_written(history: &History) -> bool {
    !history.ancestors.is_empty()
}

/// Calls `use_file` with the path of a segment, whether it is complete or not. `None` if it does not exist.
fn with_segment<T>(
    directory: &Path,
    name: &str,
    use_file: impl Fn(&Path) -> io::Result<T>,
) -> Result<Option<(T, PathBuf)>, DurableError> {
    // `pg_receivewal` may rename the file between the first two attempts.
    for suffix in ["", PARTIAL, ""] {
        let path = directory.join(format!("{name}{suffix}"));
        match use_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            used => return Ok(Some((used.map_err(DurableError::at("use", &path))?, path))),
        }
    }
    Ok(None)
}

fn open_segment(directory: &Path, name: &str) -> Result<Option<(File, PathBuf)>, DurableError> {
    with_segment(directory, name, |path| File::open(path))
}

fn exists(path: &Path) -> Result<bool, DurableError> {
    path.try_exists().map_err(DurableError::at("look at", path))
}

fn modified(file: &File) -> io::Result<Timestamp> {
    Timestamp::try_from(file.metadata()?.modified()?).map_err(io::Error::other)
}

fn last_byte(end: Lsn) -> Lsn {
    Lsn(end.0.saturating_sub(1))
}
