//! The leader's state for one backup repository, during one epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::{Repository, RepositoryStatus};
use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};

/// The longest error text that the CRD's schema allows in a repository's status.
pub(crate) const MAX_PROBLEM_CHARS: usize = 1000;

/// The tasks of one repository share this state: one pushes WAL, one makes backups, and two watch the archive.
pub(crate) struct Destination {
    pub(crate) repository: Repository,
    /// Whether the repository accepts WAL, which every backup needs. `None` until the first attempt.
    pub(crate) connected: watch::Sender<Option<bool>>,
    /// Notified when PostgreSQL has finished a WAL file.
    pub(crate) wal_ready: Notify,
    /// Notified when a backup has failed, so that the push task checks the repository again.
    pub(crate) backup_failed: Notify,
    /// Notified when the archive has a new gap (missing segments), which makes a new backup necessary.
    pub(crate) gap_found: Notify,
    state: Mutex<DestinationState>,
}

#[derive(Debug, Default)]
pub(crate) struct DestinationState {
    pub(crate) status: RepositoryStatus,
    /// WAL files that this repository has received or does not need. A file stays in the set until PostgreSQL
    /// marks it as archived.
    pub(crate) settled: BTreeSet<String>,
    /// File name of the last archived segment of the leader's history. Every earlier one is archived too,
    /// unless a gap is recorded.
    pub(crate) last_segment: Option<String>,
    /// A segment of the leader's own timeline that somebody else has archived.
    pub(crate) foreign_segment: Option<String>,
    /// How long the oldest finished segment has waited. Zero if none waits, and `None` if that is unknown.
    pub(crate) lag: Option<Duration>,
    /// When the last archived segment was written. Does not advance while the archive has a gap.
    pub(crate) archived_until: Option<Timestamp>,
    pub(crate) archive_problem: Option<String>,
    pub(crate) backup_problem: Option<String>,
    /// How often each requested backup has failed, by the UID of its PostgresBackup.
    pub(crate) failed_attempts: BTreeMap<String, u32>,
}

impl Destination {
    pub(crate) fn new(repository: Repository) -> Self {
        let status = RepositoryStatus { name: repository.name.clone(), ..RepositoryStatus::default() };
        Self {
            repository,
            connected: watch::Sender::default(),
            wal_ready: Notify::new(),
            backup_failed: Notify::new(),
            gap_found: Notify::new(),
            state: Mutex::new(DestinationState { status, ..DestinationState::default() }),
        }
    }

    pub(crate) fn is_connected(&self) -> bool {
        *self.connected.borrow() == Some(true)
    }

    pub(crate) fn set_connected(&self, now: bool) {
        self.connected.send_if_modified(|before| before.replace(now) != Some(now));
    }

    pub(crate) fn name(&self) -> &str {
        &self.repository.name
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, DestinationState> {
        self.state.lock()
    }
}
