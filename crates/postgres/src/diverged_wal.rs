//! Copies the diverged WAL that a rewind would remove, and keeps it until a user deletes it (§4 step 10).
//!
//! It copies what the leader's history lacks: the segments from the fork on, those of later timelines, and the
//! histories of these. A copy has a limited size and lists what it leaves out, so that it never fills the volume. It
//! appears under its name only when it is complete, so the call can be repeated after a crash. Tested by
//! `tests/servers/diverged_wal.rs`.

mod copy;

use std::path::{Path, PathBuf};

use ha::{Lsn, Position, Timeline};
use serde::{Deserialize, Serialize};

use crate::durable::{self, DurableError};
use crate::layout::Layout;
use crate::wal::SegmentSize;

pub(crate) use copy::bytes_below;

/// The file that lists the content of a kept directory.
pub const MANIFEST: &str = "manifest.json";

/// The default limit for the total size of all copies: 64 segments of 16 MiB.
pub const LIMIT: u64 = 1 << 30;

/// A file in `pg_wal`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogFile {
    pub name: String,
    pub bytes: u64,
}

/// The content of a kept directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The last position that this WAL shares with the leader's; `None` if it was unknown.
    pub fork: Option<Position>,
    /// The files beside the manifest.
    pub files: Vec<LogFile>,
    /// Diverged files that exceeded the limit. If there are any, this copy is incomplete.
    pub left_out: Vec<LogFile>,
    /// The limit for the total size of all copies, in bytes, when this one was made.
    pub limit: u64,
    /// The Unix time of the copy, in seconds.
    pub kept_at: u64,
}

impl Manifest {
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|f| f.bytes).sum()
    }

    /// Whether all diverged WAL is here.
    pub fn is_complete(&self) -> bool {
        self.left_out.is_empty()
    }
}

/// The origin of a kept directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeptContents {
    /// WAL that was copied before a rewind.
    Log(Manifest),
    /// The WAL and the control file of a data directory that a clone has replaced.
    Replaced,
    /// The manifest is missing or damaged.
    Unknown { why: String },
}

/// A directory that is kept until a user deletes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptDirectory {
    /// The name of the directory.
    pub name: String,
    pub path: PathBuf,
    pub bytes: u64,
    pub contents: KeptContents,
}

/// Copies the diverged WAL of a stopped server. Call it before every rewind. `None` if no WAL has diverged.
///
/// `fork` is the last position that the leader's history shares with this WAL. If it is unknown, the newest segments
/// are copied. `limit` caps the total bytes of all copies on this volume; a copy also takes at most half of the free
/// space. The same content is not copied twice.
pub async fn keep_aside(
    layout: &Layout,
    segment: SegmentSize,
    fork: Option<Position>,
    limit: u64,
) -> Result<Option<KeptDirectory>, DurableError> {
    let layout = layout.clone();
    durable::run_off_thread(&layout.diverged_wal(), move || copy::keep(&layout, segment, fork, limit)).await
}

/// Lists what is kept on this volume.
pub async fn list_kept(layout: &Layout) -> Result<Vec<KeptDirectory>, DurableError> {
    let layout = layout.clone();
    durable::run_off_thread(&layout.diverged_wal(), move || copy::list(&layout)).await
}

/// The directory's name: timeline and position of the fork, both in hexadecimal.
fn name_of(fork: Option<Position>, first: (Timeline, Lsn)) -> String {
    let (timeline, lsn) = fork.map_or(first, |fork| (fork.timeline, fork.lsn));
    format!("{:08X}-{:016X}", timeline.0, lsn.0)
}

/// Whether the file begins with a page of this segment. A segment that was recycled or created in advance has no
/// content yet.
fn is_written(path: &Path, start: Lsn) -> std::io::Result<bool> {
    use std::io::Read;
    let mut header = [0; 16];
    match std::fs::File::open(path)?.read_exact(&mut header) {
        Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => return Ok(false),
        other => other?,
    }
    // XLogPageHeaderData: magic (2 bytes), flags (2), timeline (4), address of the page (8).
    let (magic, address) = header.split_at(8);
    let address = address.iter().rev().fold(0_u64, |sum, byte| sum << 8 | u64::from(*byte));
    Ok(magic.iter().take(2).any(|byte| *byte != 0) && address == start.0)
}
