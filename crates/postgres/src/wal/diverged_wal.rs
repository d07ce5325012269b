//! Copies the diverged WAL that a rewind would remove, and keeps it if it may hold a commit (§4 step 10).
//!
//! The *fork* is the last position that this member's WAL shares with the leader's. This module copies the
//! segments from the fork onward, and the segments and history files of later timelines, into a new *kept
//! directory*. These copies share one size limit, so that they never fill the volume. A directory's
//! manifest lists the files that did not fit. The directory gets its final name only after all files are
//! written, so `keep_aside` can be repeated after a crash. Tested by `tests/servers/diverged_wal.rs`.

mod copy;
pub mod summary;
mod tail;

use std::path::PathBuf;

use ha::Position;
use serde::{Deserialize, Serialize};

use crate::files::durable::{self, DurableError};
use crate::files::layout::{Layout, private_directory};
use crate::wal::SegmentSize;

/// The file that lists the content of a [`KeptDirectory`].
pub const MANIFEST: &str = "manifest.json";

/// The name of a kept directory while it is being removed.
const DISCARDED: &str = ".discarded";

/// The default limit for the total size of all [`KeptContents::Log`] copies: 64 segments of 16 MiB.
pub const LIMIT: u64 = 1 << 30;

/// A file in `pg_wal`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogFile {
    pub name: String,
    pub bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The last position that the member's WAL shared with the leader's; `None` if it was unknown.
    pub fork: Option<Position>,
    pub files: Vec<LogFile>,
    /// Diverged files that were not copied because of the size limit.
    pub left_out: Vec<LogFile>,
    /// The size limit for all [`KeptContents::Log`] copies together, in bytes, as it was at `kept_at`.
    pub limit: u64,
    /// When the files were copied, as Unix time in seconds.
    pub kept_at: u64,
}

impl Manifest {
    pub fn is_complete(&self) -> bool {
        self.left_out.is_empty()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeptContents {
    /// WAL that was copied before a rewind.
    Log(Manifest),
    /// The WAL and the control file of a data directory that was replaced by a clone.
    Replaced,
    /// The manifest is missing or damaged.
    Unknown { why: String },
}

/// A directory with diverged WAL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptDirectory {
    pub name: String,
    pub path: PathBuf,
    pub bytes: u64,
    pub contents: KeptContents,
}

/// Copies the diverged WAL of a stopped server. Call it before every rewind. `None` if no WAL has diverged.
///
/// `fork` is the last position that the leader's history shares with the server's WAL. If `fork` is `None`,
/// the newest segments are copied. `limit` caps the total bytes of these copies. Replaced data directories do
/// not count. A new copy also takes at most half of the free space. The same content is not copied twice.
pub async fn keep_aside(
    layout: &Layout,
    segment: SegmentSize,
    fork: Option<Position>,
    limit: u64,
) -> Result<Option<KeptDirectory>, DurableError> {
    let layout = layout.clone();
    durable::run_off_thread(&layout.diverged_wal(), move || copy::keep(&layout, segment, fork, limit)).await
}

pub async fn list_kept(layout: &Layout) -> Result<Vec<KeptDirectory>, DurableError> {
    let layout = layout.clone();
    durable::run_off_thread(&layout.diverged_wal(), move || copy::list(&layout)).await
}

/// Removes a kept directory. It is renamed first, so that a crash never leaves half of it to be reported.
pub async fn discard(layout: &Layout, kept: &KeptDirectory) -> Result<(), DurableError> {
    finish_discarding(layout).await?;
    let (base, path) = (layout.diverged_wal(), kept.path.clone());
    durable::run_off_thread(&kept.path, move || {
        private_directory(&base)?;
        durable::rename(&path, &base.join(DISCARDED))
    })
    .await?;
    finish_discarding(layout).await
}

/// Removes what an interrupted [`discard`] has left.
pub async fn finish_discarding(layout: &Layout) -> Result<(), DurableError> {
    crate::files::off_thread::remove_tree(layout.diverged_wal().join(DISCARDED)).await.map(drop)
}
