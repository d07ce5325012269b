//! The last state of a stopped PostgreSQL that was read from its files, for as long as they do not change.

use std::os::unix::fs::MetadataExt;
use std::sync::{Mutex, PoisonError};

use ha::{Bootstrap, Postgres};
use postgres::Layout;

/// The last state that was read, and the files that it was read from.
#[derive(Debug, Default)]
pub(crate) struct StoppedServerCache(Mutex<Option<(Fingerprint, Postgres)>>);

impl StoppedServerCache {
    pub(crate) fn known(&self, files: &Fingerprint) -> Option<Postgres> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.as_ref().filter(|(of, _)| of == files).map(|(_, postgres)| postgres.clone())
    }

    pub(crate) fn keep(&self, files: Fingerprint, postgres: Postgres) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((files, postgres));
    }
}

/// Shows whether the files have changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    bootstrap: Bootstrap,
    /// Device, inode, size and modification time of the control file; none if there is no file.
    control: Option<(u64, u64, u64, i64, i64)>,
    /// Without a control file: how many acts have ended, since each of them may have changed the directory.
    acts: Option<u64>,
}

impl Fingerprint {
    pub(crate) fn of(layout: &Layout, bootstrap: Bootstrap, acts_ended: u64) -> Self {
        let control = std::fs::metadata(layout.data().join("global").join("pg_control")).ok();
        let control = control.map(|it| (it.dev(), it.ino(), it.size(), it.mtime(), it.mtime_nsec()));
        let acts = control.is_none().then_some(acts_ended);
        Self { bootstrap, control, acts }
    }
}
