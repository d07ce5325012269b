//! The state through which the main loop, the tasks and the acts of a site tell each other what they know.

use std::sync::Arc;

use ha::site::{Feed, Preparation, Rescued};
use ha::{Epoch, Instant, Position, Timeline};
use tokio::sync::{Mutex, watch};

use super::duties::Duties;
use super::group::Group;
use super::report::Measurements;
use super::{archive, feed, promotion, report, restore};
use crate::member::act_progress::ActProgress;

#[derive(Default)]
pub(crate) struct SharedSite {
    pub(super) facts: watch::Sender<SiteFacts>,
    pub(super) duties: watch::Sender<Duties>,
    pub(super) measurements: watch::Sender<Measurements>,
    /// This lock is held while WAL is added to `pg_wal`, and while its end is measured or relied on.
    pub(crate) wal: Arc<Mutex<()>>,
    /// This lock is held while a backup is restored, and while a staged copy is installed or removed.
    pub(super) restoring: Mutex<()>,
    pub(super) staging_progress: ActProgress,
    pub(super) shown_progress: watch::Sender<Option<promotion::status::ShownProgress>>,
}

/// What the tasks and acts have found. [`ha::site::SiteView`] explains most fields.
#[derive(Default)]
pub(crate) struct SiteFacts {
    pub(super) group: Group,
    pub(super) served_lately: bool,
    pub(super) checks: report::TakeoverChecks,
    pub(super) directories: report::DirectoryListings,
    pub(super) feed: Feed,
    pub(super) feed_error: Option<String>,
    /// The run of PostgreSQL that cannot replay what it is fed.
    pub(super) run_to_end: Option<u64>,
    pub(super) forks: Option<(Timeline, Vec<Position>)>,
    pub(super) fed: Option<feed::FeedProgress>,
    pub(super) surveys: Option<archive::surveys::Surveys>,
    pub(super) failed_backups: restore::choice::FailedBackups,
    pub(super) staged: restore::staging::StagedCopy,
    /// The time that the copy has reached during a promotion, in seconds since 1970.
    pub(super) replayed_until: Option<i64>,
    pub(super) is_replay_stalled: bool,
    pub(super) rescue_failed_at: Option<Instant>,
    pub(super) preparation: Option<(Epoch, Preparation)>,
    pub(super) last_wal: Option<(Position, String)>,
    pub(super) rescued: Option<Rescued>,
}

impl SharedSite {
    pub(crate) fn subscribe(&self) -> watch::Receiver<SiteFacts> {
        self.facts.subscribe()
    }

    /// Whether this run of PostgreSQL must end, because it cannot replay what it is fed.
    pub(crate) fn needs_restart(&self, run: u64) -> bool {
        self.facts.borrow().run_to_end == Some(run)
    }

    /// Whether a takeover waits for this member's replay.
    pub(crate) fn awaits_replay(&self) -> bool {
        self.duties.borrow().orders.unblocks_replay
    }

    /// Changes the facts, and wakes the main loop.
    pub(super) fn update(&self, change: impl FnOnce(&mut SiteFacts)) {
        self.facts.send_modify(change);
    }
}
