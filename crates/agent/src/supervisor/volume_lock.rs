//! The exclusive lock on the volume, held for the supervisor's lifetime (§2, §5).
//!
//! Two pods on one node can mount the same volume, for example when the containers of a force-deleted pod
//! still run. Only the lock's holder may start PostgreSQL. The lock is an `flock`, so the kernel releases it
//! when the holder exits. A leftover lock file blocks nothing.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ha::Instant;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use crate::clock;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(super) enum LockAttempt {
    Obtained,
    /// The file system does not support locks. PostgreSQL may then start without the lock.
    Unsupported,
    Failed(io::Error),
    NotDue,
}

#[derive(Debug)]
pub(super) struct VolumeLock {
    path: PathBuf,
    held: Option<File>,
    unsupported: bool,
    try_at: Instant,
}

impl VolumeLock {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, held: None, unsupported: false, try_at: Instant(0) }
    }

    pub(super) fn held(&self) -> bool {
        self.held.is_some()
    }

    pub(super) fn permits_start(&self) -> bool {
        self.held() || self.unsupported
    }

    /// When the next attempt is due, or `None` if no attempt is needed.
    pub(super) fn due(&self) -> Option<Instant> {
        (!self.permits_start()).then_some(self.try_at)
    }

    pub(super) fn try_if_due(&mut self) -> LockAttempt {
        let now = clock::now();
        if self.permits_start() || now < self.try_at {
            return LockAttempt::NotDue;
        }
        self.try_at = now.after(RETRY_INTERVAL);
        match lock_file(&self.path) {
            Ok(Some(file)) => {
                self.held = Some(file);
                LockAttempt::Obtained
            }
            Ok(None) => {
                self.unsupported = true;
                LockAttempt::Unsupported
            }
            Err(error) => LockAttempt::Failed(error),
        }
    }
}

/// Returns the locked file, or `None` if the file system has no locks.
fn lock_file(path: &Path) -> io::Result<Option<File>> {
    if let Some(directory) = path.parent() {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    }
    let file = OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(path)?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Some(file)),
        Err(Errno::NOLCK | Errno::NOSYS | Errno::OPNOTSUPP) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
