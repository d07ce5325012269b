//! Searches one store for the next segment. Each store has such a loop, so none delays another.

use std::convert::Infallible;
use std::time::Duration;

use api::Repository;
use backup::PgBackRest;
use ha::Instant;
use tokio::time::{sleep, timeout};

use super::feeder::{Cursor, Feeder};
use super::{TICK, is_far_ahead};
use crate::clock;
use crate::sites::archive::contents::{read_contents, read_history, read_last_segment};
use crate::sites::archive::segments::SegmentReader;
use crate::sites::archive::{Silent, Store, unless_silent};
use crate::sites::listing::HURRIED_INTERVAL;

/// How long one store waits for another's answer, before it goes on without.
const HEAD_START: Duration = Duration::from_secs(2);
/// How often a store that lacks the segment is asked whether a backup lies beyond it.
const GAP_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct StoreFeed<'a> {
    feeder: &'a Feeder<'a>,
    name: &'a str,
    reader: SegmentReader,
    history_due: Instant,
    history_error: Option<String>,
    gap_check_due: Instant,
}

enum Search {
    /// This store or another has moved the cursor.
    Advanced,
    Missing,
    Failed(anyhow::Error),
}

impl<'a> StoreFeed<'a> {
    pub(super) fn new(feeder: &'a Feeder<'a>, spec: &'a Repository) -> Self {
        let data = feeder.context.server.layout.data();
        Self {
            feeder,
            name: &spec.name,
            reader: SegmentReader::new(Store::new(spec.clone(), "feed"), data, feeder.size),
            history_due: clock::now(),
            history_error: None,
            gap_check_due: clock::now(),
        }
    }

    /// Fails only if the volume does.
    pub(super) async fn run(mut self) -> anyhow::Result<Infallible> {
        let feeder = self.feeder;
        let mut duties = feeder.context.site.duties.subscribe();
        let mut promises = feeder.context.promise.subscribe();
        self.refresh_history().await;
        // A lagging store may still have segments of a timeline that the others know to be abandoned.
        feeder.unread_histories.send_modify(|unread| *unread -= 1);
        let mut unread = feeder.unread_histories.subscribe();
        _ = timeout(HEAD_START, unread.wait_for(|it| *it == 0)).await;
        loop {
            self.wait_for_turn().await;
            self.adopt_surveyed_history();
            let at = feeder.cursor();
            let began = clock::now();
            match self.search(&at).await? {
                Search::Advanced => continue,
                Search::Missing => self.explain_miss(&at, began, None).await,
                Search::Failed(error) => self.explain_miss(&at, began, Some(error)).await,
            }
            if feeder.cursor() == at {
                tokio::select! {
                    () = sleep(self.interval()) => {}
                    _ = duties.changed() => {}
                    _ = promises.changed() => {}
                }
            }
        }
    }

    fn hurries(&self) -> bool {
        let duties = self.feeder.context.site.duties.borrow();
        duties.hurries || duties.orders.list_after.is_some()
    }

    fn interval(&self) -> Duration {
        if self.hurries() { HURRIED_INTERVAL } else { self.feeder.config.spec.archive_timeout.as_std() }
    }

    /// Waits while replay is far behind, and while another store delivers briskly, because downloads cost
    /// money.
    async fn wait_for_turn(&self) {
        let feeder = self.feeder;
        let mut supplier = feeder.supplier.subscribe();
        loop {
            let is_mine = supplier.borrow_and_update().as_deref().is_none_or(|it| it == self.name);
            if is_far_ahead(feeder.context, feeder.cursor().end) {
                sleep(TICK).await;
            } else if is_mine || timeout(HEAD_START, supplier.changed()).await.is_err() {
                return;
            }
        }
    }

    /// A promotion takes a search for final if it began after the survey, so it must know as much as that.
    fn adopt_surveyed_history(&self) {
        let facts = self.feeder.context.site.facts.borrow();
        let surveys = facts.surveys.as_ref().filter(|it| it.question.source == self.feeder.start);
        let history = surveys.and_then(|it| it.history().cloned());
        drop(facts);
        if let Some(history) = history {
            self.feeder.adopt_history(history);
        }
    }

    async fn search(&mut self, at: &Cursor) -> anyhow::Result<Search> {
        let feeder = self.feeder;
        let Some(segment) = feeder.next_segment(at).filter(|_| feeder.end_notice(at).is_none()) else {
            return Ok(Search::Missing);
        };
        let file = feeder.context.server.layout.wal().join(format!("incoming-{}", self.name));
        let mut moves = feeder.cursor.subscribe();
        let fetched = tokio::select! {
            fetched = Box::pin(self.reader.fetch(&feeder.context.backups, &segment, &file)) => fetched,
            _ = moves.changed() => return Ok(Search::Advanced),
        };
        match fetched {
            Ok(true) => {
                feeder.supplier.send_replace(Some(self.name.to_owned()));
                feeder.install(at, segment, file).await?;
                Ok(Search::Advanced)
            }
            Ok(false) => Ok(Search::Missing),
            Err(error) => Ok(Search::Failed(error)),
        }
    }

    /// Notes a search in vain, and looks for its two causes: a new timeline, and a gap.
    async fn explain_miss(&mut self, at: &Cursor, began: Instant, error: Option<anyhow::Error>) {
        let feeder = self.feeder;
        feeder
            .supplier
            .send_if_modified(|supplier| supplier.take_if(|it| it.as_str() == self.name).is_some());
        let is_silent = error.as_ref().is_some_and(anyhow::Error::is::<Silent>);
        let error = error.map(|it| format!("{it:#}")).or_else(|| self.history_error.clone());
        feeder.note(at, |fed| fed.note_miss(self.name, began, clock::now(), error));
        if is_silent {
            return;
        }
        if self.hurries() || clock::now() >= self.history_due || feeder.next_segment(at).is_none() {
            self.refresh_history().await;
        }
        if clock::now() >= self.gap_check_due
            && feeder.cursor() == *at
            && let Ok(root) = self.reader.store.open(&feeder.context.backups).await
            && let Ok(has_gap) = unless_silent(&root, None, has_backup_beyond(feeder, &root, at)).await
        {
            self.gap_check_due = clock::now().after(GAP_INTERVAL);
            feeder.note(at, |fed| fed.gap_seen_at = fed.gap_seen_at.or(has_gap.then(clock::now)));
        }
    }

    async fn refresh_history(&mut self) {
        let feeder = self.feeder;
        let known = feeder.cursor().history.map(|it| it.timeline);
        let read = match self.reader.store.open(&feeder.context.backups).await {
            Ok(root) => unless_silent(&root, None, read_history(&root, &feeder.start, known)).await,
            Err(error) => Err(error),
        };
        // Listings cost money, so an idle feed makes this one at every second search.
        self.history_due = clock::now().after(self.interval() * 2);
        self.reader.store.is_failing |= read.is_err();
        self.history_error = read.as_ref().err().map(|error| format!("{error:#}"));
        if let Ok(Some(history)) = read {
            feeder.adopt_history(history);
        }
    }
}

/// Whether the store has a backup that does not need the segment after `at`.
async fn has_backup_beyond(feeder: &Feeder<'_>, root: &PgBackRest, at: &Cursor) -> anyhow::Result<bool> {
    let size = feeder.size;
    let Some(history) = &at.history else { return Ok(false) };
    // This needs fewer requests than the list of backups.
    let last = read_last_segment(root, &feeder.start, || {}).await?;
    if last.and_then(|it| it.end(size)) <= Some(at.end) {
        return Ok(false);
    }
    let backups = read_contents(root, &feeder.start).await.backups;
    Ok(backups.iter().any(|it| history.contains(it.end) && size.start(it.begin) > at.end.lsn))
}
