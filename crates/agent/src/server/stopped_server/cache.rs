//! Caches the state of a stopped PostgreSQL until its files change.

use std::os::unix::fs::MetadataExt;

use ha::{Bootstrap, Postgres};
use parking_lot::Mutex;
use postgres::Layout;

#[derive(Debug, Default)]
pub(crate) struct StoppedServerCache(Mutex<Option<(DataDirectoryStamp, Postgres)>>);

impl StoppedServerCache {
    pub(crate) fn known(&self, files: &DataDirectoryStamp) -> Option<Postgres> {
        let known = self.0.lock();
        known.as_ref().filter(|(of, _)| of == files).map(|(_, postgres)| postgres.clone())
    }

    pub(crate) fn keep(&self, files: DataDirectoryStamp, postgres: Postgres) {
        *self.0.lock() = Some((files, postgres));
    }
}

/// The cache key. It changes whenever the cached state may have become outdated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DataDirectoryStamp {
    bootstrap: Bootstrap,
    /// Device, inode, size and modification time of the control file. `None` if it does not exist.
    control: Option<(u64, u64, u64, i64, i64)>,
    /// The number of finished acts, set only while there is no control file. Without that file, nothing shows
    /// whether an act has changed the data, so every act invalidates the cache.
    acts: Option<u64>,
}

impl DataDirectoryStamp {
    pub(crate) async fn of(layout: &Layout, bootstrap: Bootstrap, acts_ended: u64) -> Self {
        let control = tokio::fs::metadata(layout.data().join("global").join("pg_control")).await.ok();
        let control = control.map(|it| (it.dev(), it.ino(), it.size(), it.mtime(), it.mtime_nsec()));
        let acts = control.is_none().then_some(acts_ended);
        Self { bootstrap, control, acts }
    }
}
