//! Sets a little of the volume aside in a file, so that a member whose volume has filled up can start once more.
//!
//! WAL can only be removed by a checkpoint, and that needs a running server with room for a new timeline.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use crate::files::durable::{self, DurableError};
use crate::files::layout::Layout;
use crate::files::volume::VolumeSpace;
use crate::wal::SegmentSize;

const MIB: u64 = 1 << 20;

/// The room that a start needs: the first segments of a new timeline, and the small files of server and agent.
pub fn size(segment: SegmentSize) -> u64 {
    3 * segment.bytes() + 4 * MIB
}

/// Whether a start may fail for lack of bytes or of inodes.
pub fn is_needed(layout: &Layout, segment: SegmentSize) -> Result<bool, DurableError> {
    const INODES: u64 = 64;
    let lacks_inodes =
        rustix::fs::statvfs(layout.volume()).is_ok_and(|it| it.f_files > 0 && it.f_favail < INODES);
    Ok(lacks_inodes || VolumeSpace::of(layout.volume())?.free < size(segment))
}

/// Creates or completes the reserve if as much stays free. Returns whether the volume has its reserve.
pub fn keep(layout: &Layout, segment: SegmentSize) -> Result<bool, DurableError> {
    let (path, size) = (layout.reserve(), size(segment));
    if fs::metadata(&path).is_ok_and(|it| it.size() >= size) {
        return Ok(true);
    }
    if VolumeSpace::of(layout.volume())?.free < 2 * size {
        return Ok(false);
    }
    let allocate = || {
        let mut file = File::options().write(true).create(true).truncate(false).mode(0o600).open(&path)?;
        match fallocate(&file, FallocateFlags::empty(), 0, size) {
            // Zeros would take no room on a file system that compresses.
            Err(Errno::OPNOTSUPP) => {
                io::copy(&mut File::open("/dev/urandom")?.take(size), &mut file).map(drop)
            }
            allocated => allocated.map_err(io::Error::from),
        }
    };
    allocate().map(|()| true).map_err(DurableError::at("set space aside in", &path))
}

/// Returns whether there was a reserve.
pub fn release(layout: &Layout) -> Result<bool, DurableError> {
    durable::remove(&layout.reserve())
}

/// Frees enough for one small file. A running server would only fill whatever else became free.
pub fn release_a_little(layout: &Layout) -> io::Result<()> {
    let file = File::options().write(true).open(layout.reserve())?;
    file.set_len(file.metadata()?.len().saturating_sub(MIB))
}
