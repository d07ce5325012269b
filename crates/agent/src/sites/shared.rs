//! The state through which the main loop, the tasks and the acts of a site tell each other what they know.

use std::ops::Deref;
use std::sync::Arc;

use ha::site::{Feed, Preparation, Rescued};
use ha::{Epoch, Instant, Position, Timeline};
use tokio::sync::{Mutex, watch};

use super::duties::Duties;
use super::group::Group;
use super::report::Measurements;
use super::{archive, feed, promotion, report, restore};
use crate::member::Member;
use crate::member::act_progress::ActProgress;

/// The member together with the state of its site.
pub(crate) struct SiteContext {
    member: Arc<Member>,
    pub(super) site: SharedSite,
}

impl SiteContext {
    pub(crate) fn new(member: Arc<Member>) -> Self {
        Self { site: SharedSite::default(), member }
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<SiteFacts> {
        self.site.facts.subscribe()
    }

    /// Whether this run of PostgreSQL must end, because it cannot replay what it is fed.
    pub(crate) fn needs_restart(&self, run: u64) -> bool {
        self.site.facts.borrow().run_to_end == Some(run)
    }

    /// Whether a takeover waits for this member's replay.
    pub(crate) fn awaits_replay(&self) -> bool {
        self.site.duties.borrow().orders.unblocks_replay
    }
}

impl Deref for SiteContext {
    type Target = Member;

    fn deref(&self) -> &Member {
        &self.member
    }
}

#[derive(Default)]
pub(super) struct SharedSite {
    pub(super) facts: watch::Sender<SiteFacts>,
    pub(super) duties: watch::Sender<Duties>,
    pub(super) measurements: watch::Sender<Measurements>,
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
    /// Changes the facts, and wakes the main loop.
    pub(super) fn update(&self, change: impl FnOnce(&mut SiteFacts)) {
        self.facts.send_modify(change);
    }
}
