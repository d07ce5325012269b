//! The file lock that is held while any process of a new program lives. The agent cannot see these processes.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use rustix::fs::{FlockOperation, flock};
use rustix::io::{Errno, FdFlags, fcntl_setfd, retry_on_intr};

/// Proves that no new program runs. None begins until this is dropped.
#[derive(Debug)]
pub struct ProgramsEnded {
    _lock: Option<File>,
}

/// Takes the lock for this process and all its future descendants. They inherit it because they outlive a killed
/// parent for a moment, even one that is PID 1.
pub(super) fn share_with_descendants(path: &Path) -> io::Result<File> {
    let file = options().create(true).truncate(false).open(path)?;
    retry_on_intr(|| flock(&file, FlockOperation::LockShared))?;
    fcntl_setfd(&file, FdFlags::empty())?;
    Ok(file)
}

/// Returns `None` while a program lives. Without the file, or without locks, no keeper has started one.
pub(super) fn try_to_exclude(path: &Path) -> io::Result<Option<ProgramsEnded>> {
    let file = match options().open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Ok(Some(ProgramsEnded { _lock: None }));
        }
        opened => opened?,
    };
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) | Err(Errno::NOLCK | Errno::NOSYS | Errno::OPNOTSUPP) => {
            Ok(Some(ProgramsEnded { _lock: Some(file) }))
        }
        Err(Errno::WOULDBLOCK) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// NFS wants read access for a shared lock, and write access for an exclusive one.
fn options() -> OpenOptions {
    let mut options = File::options();
    options.read(true).write(true).mode(0o600);
    options
}
