//! Feeds a copy with archived WAL, from whichever store has the next segment.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use ha::site::{Feed, StartNotice};
use ha::{Instant, Postgres};

use super::RETRY_PERIOD;
use super::surveys::Surveys;
use crate::sites::log::{SiteLog, TimelineHistory};
use crate::sites::stores::{Link, SharedStore};
use crate::sites::world::Pair;

/// How long a store may take to deliver a segment, once another has a backup beyond it.
const GAP_PATIENCE: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct FeedProgress {
    history: Option<TimelineHistory>,
    /// The searches for the next segment, by the index of the store.
    searches: BTreeMap<usize, Search>,
    gap_seen_at: Option<Instant>,
}

#[derive(Default)]
struct Search {
    failing_since: Option<Instant>,
    /// When the store last lacked the segment, or had long failed to deliver it.
    settled_at: Option<Instant>,
}

impl FeedProgress {
    pub(super) fn has_searched(&self, store: usize, since: Instant) -> bool {
        self.searches.get(&store).is_some_and(|it| it.settled_at >= Some(since))
    }

    fn adopt(&mut self, history: Option<&TimelineHistory>) {
        if history.map(|it| it.timeline) > self.history.as_ref().map(|it| it.timeline) {
            *self = Self { history: history.cloned(), ..Self::default() };
        }
    }

    fn note_failure(&mut self, store: usize, now: Instant) {
        let search = self.searches.entry(store).or_default();
        if now.since(*search.failing_since.get_or_insert(now)) >= RETRY_PERIOD {
            search.settled_at = Some(now);
        }
    }

    /// Asks a store that answers for the next segment. Returns whether the log has grown.
    fn search(
        &mut self,
        log: &mut SiteLog,
        start: &StartNotice,
        index: usize,
        store: &SharedStore,
        now: Instant,
    ) -> Result<bool> {
        let history = self.history.as_ref().filter(|it| it.contains(log.end()));
        let segment = history.and_then(|history| store.segment(start, history, log.next_lsn()));
        if let Some(segment) = segment.filter(|it| !it.is_damaged) {
            log.append(segment.entry)?;
            self.searches.clear();
            self.gap_seen_at = None;
            return Ok(true);
        }
        let mut backups = store.backups(start).map(|it| it.log.end());
        if backups.any(|end| end.lsn > log.end().lsn && history.is_some_and(|it| it.contains(end))) {
            self.gap_seen_at.get_or_insert(now);
        }
        if segment.is_some() {
            self.note_failure(index, now);
        } else {
            self.searches.insert(index, Search { failing_since: None, settled_at: Some(now) });
        }
        Ok(false)
    }

    fn is_lost(&self, log: &SiteLog, stores: usize) -> bool {
        let is_gap = |seen: Instant| (0..stores).all(|it| self.has_searched(it, seen.after(GAP_PATIENCE)));
        self.gap_seen_at.is_some_and(is_gap)
            || self.history.as_ref().is_some_and(|it| it.has_abandoned(log.end()))
    }
}

impl Pair {
    pub(super) fn feed(&mut self, s: usize, m: usize) -> Result<()> {
        let member = &mut self.sites[s].members[m];
        let Postgres::Standby(standby) = &member.view.postgres else { return Ok(()) };
        let is_measured = standby.end.is_some();
        let Some(notices) = member.view.promise.fed_tenure() else {
            member.site().feed = Feed::Idle;
            return Ok(());
        };
        if member.site().feed == Feed::Idle {
            if !is_measured {
                return Ok(());
            }
            member.tasks.fed = None;
        }
        let start = &notices.start;
        let before = member.log.end();
        let fed = member.tasks.fed.get_or_insert_default();
        fed.adopt(member.tasks.surveys.as_ref().filter(|it| it.source == *start).and_then(Surveys::history));
        for (index, store) in self.stores.iter().enumerate() {
            let link = store.links[s];
            if link.answers(self.now, &mut self.dice) {
                fed.adopt(store.history(start));
                for _ in 0..if link == Link::Slow { 10 } else { self.dice.between(1, 20) } {
                    if !fed.search(&mut member.log, start, index, store, self.now)? {
                        break;
                    }
                }
            } else if !link.is_up() {
                fed.note_failure(index, self.now);
            }
        }
        if notices.end.is_some_and(|it| it.end.lsn == member.log.next_lsn())
            && let Some(whole) = self.judge.last_log(&start.tenure)
        {
            member.log.receive(whole, 1)?;
        }
        let end = member.log.end();
        let is_lost = fed.is_lost(&member.log, self.stores.len());
        member.site().feed = if is_lost { Feed::Lost } else { Feed::Running { end } };
        if end != before {
            member.replay();
        }
        Ok(())
    }
}
