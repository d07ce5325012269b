//! What a member of a site knows, announces, and asks of its driver.

use serde::{Deserialize, Serialize};

use super::{
    Ancestor, CatchUp, CatchUpNews, CatchUpOrder, Notices, Rescued, SiteRefusal, Staging, StartNotice, Tenure,
};
use crate::{Epoch, Instant, Position, ServerActionKind, Timeline};

/// A user's request to the site. It is void in any other epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SiteRequest {
    pub epoch: Epoch,
    pub kind: SiteRequestKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SiteRequestKind {
    Switchover,
    Promote,
    /// Like `Promote`, even if the partner still accepts writes.
    PromoteAndStopPartner,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct SiteView {
    pub name: String,
    pub major: u16,
    pub creates_data: bool,
    pub departure: Option<super::Departure>,
    pub request: Option<SiteRequest>,
    /// Whether the requested promotion takes a copy as it is, although a store holds more.
    #[serde(default)]
    pub skips_wait: bool,
    #[serde(default)]
    pub catch_up: Option<CatchUp>,
    #[serde(default)]
    pub staging: Staging,
    pub group: GroupView,
    /// The volume shows that a leader served within a minute before this agent started.
    pub served_lately: bool,
    pub feed: Feed,
    /// The timeline on which the WAL ended at the last seal, and where each of its ancestors was left.
    pub forks: Option<(Timeline, Vec<Position>)>,
    /// Whether a store has a backup from which this member could follow.
    pub has_backup: bool,
    pub preparation: Option<(Epoch, Preparation)>,
    /// Every repository has the finished segments before this end of WAL. The text is the end notice's tail.
    pub last_wal: Option<(Position, String)>,
    pub rescued: Option<Rescued>,
}

/// What the stores list. Times are those at which a listing began.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GroupView {
    pub name: String,
    /// The highest notices of the record's origin. Without a tenure, those of the only origin.
    pub newest: Option<Notices>,
    pub all_listed_at: Option<Instant>,
    pub any_listed_at: Option<Instant>,
    /// Since then, every store has shown the partner's report, or that it has none.
    #[serde(default)]
    pub all_read_at: Option<Instant>,
    /// Every store has been listed, and none has a file.
    pub is_empty: bool,
    /// Every store has listed the record's start notice, and no file of another origin or key.
    pub is_only_ours: bool,
    /// The partner has reported an open gate within the last minute.
    pub partner_serves: bool,
}

/// The copying of archived WAL into `pg_wal`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Feed {
    /// The feed begins once the end of the WAL has been measured.
    #[default]
    Idle,
    /// The copy has the WAL up to `end`, replayed or not.
    Running { end: Position },
    /// The copy has diverged from the tenure's history, or the WAL that it needs is gone.
    Lost,
}

/// How the work before a switchover has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Preparation {
    /// The cluster with this UID has replayed nearly everything.
    Ready {
        partner: String,
    },
    Refused(SiteRefusal),
}

/// What a standby site can do with a member's copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum CopyState {
    Following,
    /// It may have commits that neither the active site nor a repository has.
    AwaitsRescue,
    /// It cannot follow, and is restored anew when its turn comes.
    Stranded,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SiteNews {
    /// The tenure that all positions in the announcement belong to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenure: Option<Tenure>,
    /// The ancestors of that tenure whose forks replay has not passed. The first wrote the last WAL.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forks_ahead: Vec<Ancestor>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<CopyState>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_by: Option<Box<Notices>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub catch_up: Option<Box<CatchUpNews>>,
}

impl SiteNews {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The part of a decision that the driver carries out beside the actions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SiteOrders {
    pub state: Option<CopyState>,
    /// List each store whose last listing began before this.
    pub list_after: Option<Instant>,
    pub looks_for_backup: bool,
    pub catch_up: Option<CatchUpOrder>,
    /// A takeover waits for replay, so neither a query nor a user's pause may hold that up.
    pub unblocks_replay: bool,
    pub prepares_switchover: Option<Epoch>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum SiteStep {
    /// Store in the promise that this site's tenure is over.
    Resign(Box<Notices>),
    /// Measure the WAL again, and store the tenure in the promise if it continues the copy.
    Join(Box<StartNotice>),
    /// Replace the data directory by a backup that this tenure continues.
    Restore(Box<StartNotice>),
    /// Replace the data directory by the staged copy, and join the tenure that it was staged for.
    InstallStaged,
    /// Archive the finished segments of a leader that has stopped cleanly.
    ArchiveLastWal(Position),
    /// Archive all WAL of a stranded copy in its own tenure's directory.
    Rescue(Position),
}

impl SiteStep {
    pub fn kind(&self) -> ServerActionKind {
        match self {
            Self::Resign(_) | Self::Join(_) => ServerActionKind::NoteTenure,
            Self::Restore(_) | Self::InstallStaged => ServerActionKind::RestoreCopy,
            Self::ArchiveLastWal(_) | Self::Rescue(_) => ServerActionKind::ArchiveRest,
        }
    }
}

impl From<SiteStep> for crate::ServerAction {
    fn from(step: SiteStep) -> Self {
        Self::Site { step }
    }
}
