//! The parts of the record and of the promise that only sites have.

use serde::{Deserialize, Serialize};

use super::{Notices, PromotionOutcome, SiteProgress, SiteRequest, StartNotice, Tenure};
use crate::{Bootstrap, Epoch, Phase, Promise, Record};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SiteRecord {
    /// The notices of the highest tenure that this site knows. At the active site, that is its own.
    pub notices: Notices,
    /// The group, once this site has been the standby. In another group it would not hear of its partner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    #[serde(flatten)]
    pub progress: SiteProgress,
    /// A serving leader found no successor after `spec.site` was removed, so nobody need read the stores.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_left: bool,
    /// What became of the last request. No decision of a member depends on it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answer: Option<SiteAnswer>,
    /// The epoch of a promotion's request that stays valid in the epoch after it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub carried_from: Option<Epoch>,
}

impl From<Notices> for SiteRecord {
    fn from(notices: Notices) -> Self {
        Self {
            notices,
            group: None,
            progress: SiteProgress::Joined,
            has_left: false,
            answer: None,
            carried_from: None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SiteAnswer {
    pub request: SiteRequest,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<SiteRefusal>,
    /// Qualifies the refusal `PartnerServes`: the partner may serve, because a store could not be read.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_unread_store: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promotion: Option<PromotionOutcome>,
}

impl SiteAnswer {
    pub fn new(request: SiteRequest, refusal: Option<SiteRefusal>) -> Self {
        Self { request, refusal, has_unread_store: false, promotion: None }
    }

    /// Why the request was refused, in words for the user.
    pub fn refusal_text(&self) -> Option<String> {
        const UNREAD: &str = "a repository could not be read, so the partner may still accept writes; \
            make sure that no client reaches the partner, and add --stop-partner";
        self.refusal.map(|why| if self.has_unread_store { UNREAD.to_owned() } else { why.to_string() })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "camelCase")]
pub enum SiteRefusal {
    #[error(
        "the partner accepted writes within the last minute; switch over there, which loses nothing, \
         or add --stop-partner"
    )]
    PartnerServes,
    #[error(
        "the partner or a repository was not ready; see the conditions StandbySiteCurrent and BackupHealthy"
    )]
    NotCurrent,
    #[error("the partner did not catch up within five minutes; ask again when less is written")]
    TooSlow,
    #[error("it was withdrawn")]
    Withdrawn,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SitePromise {
    /// The tenure whose WAL this copy may hold. It is stored before any of that WAL arrives, because both
    /// sites can choose the same timeline ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<Box<StartNotice>>,
    /// This member never again leads in a tenure that these notices outrank.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_by: Option<Box<Notices>>,
}

impl SitePromise {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Record {
    pub fn is_standby_site(&self) -> bool {
        self.phase == Phase::Standby
    }

    /// The epoch that the request names, if a promotion that began in the previous epoch goes on in this one.
    pub fn carried_promotion(&self) -> Option<Epoch> {
        self.site.as_ref()?.carried_from.filter(|it| self.is_standby_site() && it.next() == self.epoch)
    }

    /// Whether a request to a site that names `epoch` can still run.
    pub fn admits_site_request(&self, epoch: Epoch) -> bool {
        epoch == self.epoch || self.carried_promotion() == Some(epoch)
    }

    pub fn start_notice(&self) -> Option<&StartNotice> {
        self.site.as_ref().map(|site| &site.notices.start)
    }

    /// Whether a copy of `tenure` belongs to this record's. Copies from before the first tenure have none.
    pub fn has_tenure(&self, tenure: Option<&Tenure>) -> bool {
        self.start_notice().is_none_or(|start| match tenure {
            Some(tenure) => *tenure == start.tenure,
            None => start.tenure.number == 1 && start.origin == self.cluster_uid,
        })
    }

    /// The last epoch that began without this cluster's own knowledge of all earlier commits.
    pub fn last_break(&self) -> Option<Epoch> {
        let takeover = self.site.as_ref().and_then(|site| site.progress.takeover());
        self.data_loss.as_ref().map(|loss| loss.epoch).max(takeover.map(|it| it.epoch))
    }
}

impl Promise {
    pub fn tenure(&self) -> Option<&Tenure> {
        self.site.copy.as_ref().map(|copy| &copy.tenure)
    }

    /// Whether the copy can start without a leader's WAL.
    pub fn has_whole_copy(&self) -> bool {
        self.bootstrap == Bootstrap::Member && !self.rewinding && self.catching_up.is_none()
    }

    /// Notes that the copy may receive the WAL of this tenure from now on.
    pub fn join(&mut self, start: StartNotice) {
        self.site.copy = Some(Box::new(start));
        self.wrote = None;
    }

    /// Assigns a copy from before the first tenure to that tenure. Call this whenever `last_record` changes.
    pub fn note_first_tenure(&mut self) {
        if self.site.copy.is_none() && self.bootstrap == Bootstrap::Member {
            let first =
                self.last_record.as_ref().filter(|it| it.has_tenure(None)).and_then(Record::start_notice);
            self.site.copy = first
                .filter(|it| Some(it.system_identifier) == self.system_identifier)
                .cloned()
                .map(Box::new);
        }
    }

    /// The tenure whose archived WAL this copy may be fed now. After the partner's upgrade, that is the old
    /// version's.
    pub fn fed_tenure(&self) -> Option<Notices> {
        let record =
            self.last_record.as_ref().filter(|it| it.is_standby_site() && self.sealed_below <= it.epoch)?;
        let newest = &record.site.as_ref()?.notices;
        let copy = self.site.copy.as_deref().filter(|_| self.has_whole_copy())?;
        let ours = &copy.tenure;
        let theirs = &newest.start.tenure;
        if ours == theirs {
            return Some(newest.clone());
        }
        (ours.number == theirs.number && ours.cluster_uid == theirs.cluster_uid).then(|| copy.clone().into())
    }
}
