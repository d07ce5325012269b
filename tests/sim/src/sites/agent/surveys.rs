//! Asks each store what it holds, and tells the protocol what that can add to the copy.

use std::time::Duration;

use ha::Instant;
use ha::site::{CatchUp, StartNotice, StoreOffer};

use super::gives_up;
use crate::sites::log::TimelineHistory;
use crate::sites::member::SiteMember;
use crate::sites::stores::{Backup, Point};
use crate::sites::world::Pair;

/// How long a restore waits for the other stores, because the first to answer may have only an old backup.
const ANSWER_PATIENCE: Duration = Duration::from_secs(5);

pub(super) struct Surveys {
    pub(super) source: StartNotice,
    /// When the member learnt of the promotion. `None` if it only looks for a backup.
    pub(super) requested_at: Option<Instant>,
    pub(super) stores: Vec<Survey>,
}

#[derive(Clone, Default)]
pub(super) struct Survey {
    heard_at: Instant,
    stage: SurveyStage,
    extent: Option<Point>,
    history: Option<TimelineHistory>,
    pub(super) backups: Vec<Backup>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum SurveyStage {
    #[default]
    ReadsExtent,
    ReadsContents,
    Ended,
}

impl Surveys {
    pub(super) fn history(&self) -> Option<&TimelineHistory> {
        self.stores.iter().filter_map(|it| it.history.as_ref()).max_by_key(|it| it.timeline)
    }

    pub(super) fn continues(&self, copy: &Point) -> bool {
        belongs_to(copy, &self.source) && self.history().is_some_and(|it| it.contains(copy.end))
    }

    fn holds_more(&self, survey: &Survey, copy: Option<&Point>) -> bool {
        let Some(last) = &survey.extent else { return false };
        copy.is_none_or(|copy| {
            passes(last, copy, &self.source) && !(self.continues(copy) && last.end.lsn <= copy.end.lsn)
        })
    }
}

fn belongs_to(copy: &Point, source: &StartNotice) -> bool {
    copy.tenure == source.tenure || source.continues(&copy.tenure, copy.end)
}

/// Whether `archived`, which `source` continues, is further than the copy.
pub(super) fn passes(archived: &Point, copy: &Point, source: &StartNotice) -> bool {
    if belongs_to(copy, source) { archived.end > copy.end } else { archived.tenure > copy.tenure }
}

impl Pair {
    /// A promotion asks once where each archive ends, which fixes its goal. Backups are listed repeatedly.
    pub(super) fn survey(&mut self, s: usize, m: usize) {
        let now = self.now;
        let SiteMember { view, orders, tasks, .. } = &mut self.sites[s].members[m];
        let requested_at = orders.catch_up.map(|it| it.since);
        let record = view.newest_record().filter(|_| requested_at.is_some() || orders.looks_for_backup);
        let source = record.and_then(ha::Record::start_notice);
        tasks.surveys.take_if(|it| Some(&it.source) != source || it.requested_at != requested_at);
        let Some(source) = source else { return };
        let surveys = tasks.surveys.get_or_insert_with(|| {
            if requested_at.is_some() {
                tasks.restores.failures.clear();
            }
            let stores = vec![Survey { heard_at: now, ..Survey::default() }; self.stores.len()];
            Surveys { source: source.clone(), requested_at, stores }
        });
        for (survey, store) in surveys.stores.iter_mut().zip(&self.stores) {
            let answers = store.links[s].answers(now, &mut self.dice);
            let before = survey.stage;
            if before == SurveyStage::ReadsExtent && requested_at.is_some() {
                if answers {
                    survey.extent = store.extent(source);
                    survey.stage = SurveyStage::ReadsContents;
                }
            } else if answers {
                survey.history = store.history(source).cloned();
                survey.backups = store.backups(source).cloned().collect();
                survey.stage = SurveyStage::Ended;
            } else if gives_up(store.links[s], now.since(survey.heard_at)) {
                // During a promotion, a failed listing takes nothing back.
                survey.backups.retain(|_| requested_at.is_some());
                survey.stage = SurveyStage::Ended;
            }
            if survey.stage != before {
                survey.heard_at = now;
            }
        }
    }
}

impl SiteMember {
    pub(super) fn publish_surveys(&mut self, now: Instant) {
        let mut surveys = self.tasks.surveys.iter().flat_map(|it| &it.stores);
        let has_answers =
            surveys.all(|it| it.stage == SurveyStage::Ended || now.since(it.heard_at) >= ANSWER_PATIENCE);
        self.site().has_backup = has_answers && self.choose_backup().is_some();
        self.site().catch_up = self.compare_with_stores();
    }

    fn compare_with_stores(&self) -> Option<CatchUp> {
        let surveys = self.tasks.surveys.as_ref()?;
        let since = surveys.requested_at?;
        let copy = self.measured_copy();
        let offer = |survey: &Survey| match survey.stage {
            SurveyStage::ReadsExtent => StoreOffer::Asked { heard_at: survey.heard_at },
            _ if surveys.holds_more(survey, copy.as_ref()) => self.way_forward(surveys, copy.as_ref()),
            _ => StoreOffer::Drained,
        };
        Some(CatchUp {
            since,
            stores: surveys
                .stores
                .iter()
                .enumerate()
                .map(|(index, it)| (index.to_string(), offer(it)))
                .collect(),
            rescue_failed: self.tasks.rescue_failed_at >= Some(since),
            ..CatchUp::default()
        })
    }

    pub(super) fn measured_copy(&self) -> Option<Point> {
        let is_measured = matches!(&self.view.postgres, ha::Postgres::Standby(it) if it.end.is_some());
        self.copy().filter(|_| is_measured || self.tasks.fed.is_some())
    }

    fn way_forward(&self, surveys: &Surveys, copy: Option<&Point>) -> StoreOffer {
        let is_listing = |it: &Survey| it.stage == SurveyStage::ReadsContents && it.extent.is_some();
        if copy.map_or(self.view.promise.has_whole_copy(), |copy| self.may_get_wal(surveys, copy)) {
            StoreOffer::Wal
        } else if self.choose_backup().is_some_and(|it| it.is_promising())
            || surveys.stores.iter().any(is_listing)
        {
            StoreOffer::Backup
        } else {
            StoreOffer::OutOfReach
        }
    }

    fn may_get_wal(&self, surveys: &Surveys, copy: &Point) -> bool {
        let may_deliver = |(index, survey): (usize, &Survey)| {
            let has_searched =
                self.tasks.fed.as_ref().is_some_and(|it| it.has_searched(index, survey.heard_at));
            surveys.holds_more(survey, Some(copy)) && !(survey.stage == SurveyStage::Ended && has_searched)
        };
        belongs_to(copy, &surveys.source)
            && !self.view.promise.is_stranded_by_damage(&surveys.source)
            && !surveys.history().is_some_and(|it| it.has_abandoned(copy.end))
            && surveys.stores.iter().enumerate().any(may_deliver)
    }
}
