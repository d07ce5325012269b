//! Remembers a site's last change of role between active and standby. It is part of the site's record.
//!
//! - A *tenure* is one site's time as the active one. Each tenure has its own backup directory.
//! - A standby site *takes over* when it becomes active, and the active site *resigns* when it becomes standby.
//! - A site that was replaced by a promotion may hold commits that its partner lacks. A *rescue* archives
//!   their WAL, before the site's data directories are restored from the partner's backups.

use serde::{Deserialize, Serialize};

use super::Tenure;
use crate::{Epoch, MemberId, Position};

/// A site begins as `Unconfirmed` or `Joined`, and then alternates between `TookOver` and `Resigned`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredProgress", into = "StoredProgress")]
pub enum SiteProgress {
    /// The site has created a database. Its partner may have done so too, so no client is admitted until
    /// every store shows that this site is the only one.
    Unconfirmed,
    /// The site still has the role in which it joined its group.
    Joined,
    /// The site was the standby site, and has become the active one.
    TookOver {
        takeover: Takeover,
        /// The rescue of an earlier tenure, which agents of revision 4 leave in the record. It is only written
        /// back: such an agent compares copies of the record, and would take one without it for a manual edit.
        outdated_rescue: Option<Rescued>,
    },
    /// The site was the active one, and has become the standby site.
    Resigned {
        former: FormerTenure,
        /// How the former tenure began, unless it was the first.
        takeover: Option<Takeover>,
        /// The last rescue, which may be of an earlier tenure. [`Self::rescued`] leaves such a one out.
        rescued: Option<Rescued>,
    },
}

/// How a site became the active one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Takeover {
    /// The first epoch in which the site was active.
    pub epoch: Epoch,
    /// True for a promotion by a user, false for a switchover by the partner.
    pub is_forced: bool,
    /// Whether a leader has admitted clients since.
    pub has_served: bool,
}

/// A standby site's last time as the active one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FormerTenure {
    pub tenure: Tenure,
    /// The tenure's last leader. A rescue waits for it, because it may have the most WAL.
    pub leader: MemberId,
}

/// The result of a rescue: a restore from the tenure's backup directory in `repository` reaches `end`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rescued {
    pub tenure: Tenure,
    pub end: Position,
    pub repository: String,
}

impl SiteProgress {
    pub(crate) fn took_over(takeover: Takeover) -> Self {
        Self::TookOver { takeover, outdated_rescue: None }
    }

    pub fn is_unconfirmed(&self) -> bool {
        *self == Self::Unconfirmed
    }

    /// The site's last takeover, also if it has resigned since.
    pub fn takeover(&self) -> Option<Takeover> {
        match self {
            Self::Unconfirmed | Self::Joined => None,
            Self::TookOver { takeover, .. } => Some(*takeover),
            Self::Resigned { takeover, .. } => *takeover,
        }
    }

    pub fn former(&self) -> Option<&FormerTenure> {
        if let Self::Resigned { former, .. } = self { Some(former) } else { None }
    }

    /// Where the commits of the former tenure were saved that the partner lacks. The rescue of an earlier
    /// tenure does not count, because it would send users to the commits of another disaster.
    pub fn rescued(&self) -> Option<&Rescued> {
        let Self::Resigned { former, rescued, .. } = self else { return None };
        rescued.as_ref().filter(|rescued| rescued.tenure == former.tenure)
    }

    /// The progress after the site's tenure has ended. `former` is `None` if the record named no leader. The
    /// site then has no commits to rescue, so it does not become `Resigned`.
    pub(crate) fn resigned(&self, former: Option<FormerTenure>) -> Self {
        let takeover = self.takeover();
        match former {
            Some(former) => Self::Resigned { former, takeover, rescued: None },
            None => takeover.map_or(Self::Joined, Self::took_over),
        }
    }

    pub(crate) fn note_rescue(&mut self, done: Rescued) {
        if let Self::Resigned { rescued, .. } = self {
            *rescued = Some(done);
        }
    }
}

/// [`SiteProgress`] as the record's JSON has it. Agents of revision 4 also read and write these fields.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredProgress {
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_unconfirmed: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    takeover: Option<Takeover>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    former: Option<FormerTenure>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rescued: Option<Rescued>,
}

impl From<StoredProgress> for SiteProgress {
    fn from(stored: StoredProgress) -> Self {
        match stored {
            StoredProgress { is_unconfirmed: true, .. } => Self::Unconfirmed,
            StoredProgress { former: Some(former), takeover, rescued, .. } => {
                Self::Resigned { former, takeover, rescued }
            }
            StoredProgress { takeover: Some(takeover), rescued, .. } => {
                Self::TookOver { takeover, outdated_rescue: rescued }
            }
            StoredProgress { .. } => Self::Joined,
        }
    }
}

impl From<SiteProgress> for StoredProgress {
    fn from(progress: SiteProgress) -> Self {
        Self {
            is_unconfirmed: progress.is_unconfirmed(),
            takeover: progress.takeover(),
            former: progress.former().cloned(),
            rescued: match progress {
                SiteProgress::Unconfirmed | SiteProgress::Joined => None,
                SiteProgress::TookOver { outdated_rescue, .. } => outdated_rescue,
                SiteProgress::Resigned { rescued, .. } => rescued,
            },
        }
    }
}
