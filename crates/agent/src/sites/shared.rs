//! The state through which the main loop, the tasks and the acts of a site tell each other what they know.

pub(super) mod config;

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use ha::site::{CatchUpStep, Feed, Preparation, PromotionFigures, Rescued, SiteOrders, Staging, StartNotice};
use ha::{Epoch, Instant, Lsn, MemberName, Position, Timeline};
use jiff::Timestamp;
use tokio::sync::{Mutex, watch};

use super::archive::answers::Surveys;
use super::feed::FeedProgress;
use super::group::Group;
use super::group::site_report::Limits;
use super::restore::choice::{CopyEnd, FailedBackups};
use crate::major_upgrade::UpgradeContext;
use crate::member::Member;
use crate::member::act_progress::ActProgress;

/// The member together with the state of its site.
pub(crate) struct SiteContext {
    member: Arc<Member>,
    pub(super) site: SharedSite,
    /// A site writes nothing to its stores while the data directory is being converted.
    pub(super) upgrade: Arc<UpgradeContext>,
}

impl SiteContext {
    pub(crate) fn new(member: Arc<Member>, upgrade: Arc<UpgradeContext>) -> Self {
        Self { site: SharedSite::default(), upgrade, member }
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
    pub(super) shown_progress: watch::Sender<Option<ShownProgress>>,
}

/// What the tasks and acts have found. [`ha::site::SiteView`] explains most fields.
#[derive(Default)]
pub(crate) struct SiteFacts {
    pub(super) group: Group,
    pub(super) served_lately: bool,
    pub(super) checks: TakeoverChecks,
    pub(super) directories: DirectoryListings,
    pub(super) feed: Feed,
    pub(super) feed_error: Option<String>,
    /// The run of PostgreSQL that cannot replay what it is fed.
    pub(super) run_to_end: Option<u64>,
    pub(super) forks: Option<(Timeline, Vec<Position>)>,
    pub(super) fed: Option<FeedProgress>,
    pub(super) surveys: Option<Surveys>,
    pub(super) failed_backups: FailedBackups,
    pub(super) staged: StagedCopy,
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

#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct Duties {
    pub(super) orders: SiteOrders,
    pub(super) is_reporter: bool,
    /// Whether this member lists the group regularly.
    pub(super) polls: bool,
    /// A switchover or a promotion is under way.
    pub(super) hurries: bool,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Measurements {
    pub(super) serves: bool,
    pub(super) is_switching: bool,
    pub(super) awaits_rescue: bool,
    pub(super) position: Option<Lsn>,
    /// This member's own replay.
    pub(super) replayed: Option<Position>,
    pub(super) due: Option<Lsn>,
    pub(super) last_commit: Option<Timestamp>,
}

/// The last result of each check. A check that fails keeps its result, because nothing was corrected.
#[derive(Clone, Default)]
pub(super) struct TakeoverChecks {
    pub(super) limits_in_use: Limits,
    pub(super) passwords: Option<String>,
    pub(super) role_salts: BTreeMap<String, String>,
    pub(super) lower_limits: Option<String>,
    pub(super) short_retention: Option<String>,
}

/// The last listing of each store, by its name.
pub(super) type DirectoryListings = BTreeMap<String, DirectoryListing>;

/// The directories in one store.
pub(super) struct DirectoryListing {
    /// The number of the tenure during which the store was listed.
    pub(super) tenure: u16,
    pub(super) names: Vec<String>,
}

/// The announcement of the member that a promotion waits for.
#[derive(Clone)]
pub(super) struct ShownProgress {
    pub(super) member: MemberName,
    pub(super) epoch: Epoch,
    pub(super) step: CatchUpStep,
    pub(super) figures: PromotionFigures,
    pub(super) noted_at: Instant,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) enum StagedCopy {
    #[default]
    Incomplete,
    Ready {
        source: Box<StartNotice>,
        /// The copy that the staged one is known to get beyond.
        passes: CopyEnd,
    },
    /// An exchange has begun, and the former copy may be gone.
    Exchanging,
    NoRoom,
}

impl StagedCopy {
    pub(super) fn view(&self) -> Staging {
        match self {
            Self::Incomplete => Staging::Incomplete,
            Self::Ready { .. } | Self::Exchanging => Staging::Ready,
            Self::NoRoom => Staging::NoRoom,
        }
    }
}
