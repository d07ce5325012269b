//! Judges what each store can add to this member's copy.

use std::collections::BTreeMap;

use ha::Instant;
use ha::site::StoreOffer;

use crate::sites::archive::answers::{Extent, Survey, Surveys};
use crate::sites::feed::FeedProgress;
use crate::sites::restore::choice::{BackupChoice, CopyEnd, FailedBackups};

#[derive(Clone, Copy)]
pub(super) enum OwnCopy<'a> {
    Missing,
    Unmeasured,
    Ends(&'a CopyEnd),
}

pub(super) struct Comparison<'a> {
    pub(super) surveys: &'a Surveys,
    pub(super) copy: OwnCopy<'a>,
    pub(super) fed: Option<&'a FeedProgress>,
    pub(super) failed: &'a FailedBackups,
    /// The server has long made no use of the WAL that it has.
    pub(super) is_stalled: bool,
    pub(super) may_be_fed: bool,
    /// The feed has given up the copy.
    pub(super) is_lost: bool,
}

impl Comparison<'_> {
    pub(super) fn offers(&self, now: Instant) -> BTreeMap<String, StoreOffer> {
        // One store's backup or WAL may lead to the end of another, so all share the way forward.
        let way_forward = self.way_forward(now);
        let offer = |survey: &Survey| match survey.extent {
            Extent::Unknown => StoreOffer::Asked { heard_at: survey.heard_at },
            _ if self.holds_more(survey) => way_forward,
            _ => StoreOffer::Drained,
        };
        self.surveys.stores.iter().map(|(name, survey)| (name.clone(), offer(survey))).collect()
    }

    fn holds_more(&self, survey: &Survey) -> bool {
        let Extent::Until(last) = &survey.extent else { return false };
        let OwnCopy::Ends(copy) = self.copy else { return true };
        last.end(copy.size).is_some_and(|end| {
            copy.is_passed_by(&self.surveys.question.source, &last.owner, end)
                && !(copy.is_continued(self.surveys) && end.lsn <= copy.end.lsn)
        })
    }

    fn way_forward(&self, now: Instant) -> StoreOffer {
        let stuck = match self.copy {
            _ if self.is_stalled => return StoreOffer::OutOfReach,
            OwnCopy::Unmeasured => return StoreOffer::Wal,
            OwnCopy::Ends(copy) if self.may_get_wal(copy) => return StoreOffer::Wal,
            OwnCopy::Ends(copy) => self.may_be_fed.then_some(copy),
            OwnCopy::Missing => None,
        };
        let choice = BackupChoice { surveys: self.surveys, failed: self.failed, stuck };
        let is_listing = |it: &Survey| matches!(it.extent, Extent::Until(_)) && it.contents.is_none();
        if choice.promising(now).is_some() || self.surveys.stores.values().any(is_listing) {
            StoreOffer::Backup
        } else {
            StoreOffer::OutOfReach
        }
    }

    /// Whether a store that holds more may still deliver the next segment.
    fn may_get_wal(&self, copy: &CopyEnd) -> bool {
        if !self.may_be_fed || !copy.belongs_to(&self.surveys.question.source) {
            return false;
        }
        let history = self.surveys.history();
        if history.is_some_and(|it| copy.end.timeline < it.timeline && !it.contains(copy.end)) {
            // The feed measures again, because only an incomplete record may lie beyond the fork.
            return !self.is_lost;
        }
        let is_exhausted = |name: &str, survey: &Survey| {
            survey.contents.is_some() && self.fed.is_some_and(|fed| fed.has_searched(name, survey.heard_at))
        };
        self.surveys.stores.iter().any(|(name, it)| self.holds_more(it) && !is_exhausted(name, it))
    }
}

#[cfg(test)]
mod tests;
