//! Adds segments to `pg_wal` in their order, from whichever store delivers the next one first.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use ha::site::{EndNotice, Feed, StartNotice};
use ha::{Instant, Position};
use postgres::files::durable::run_in_order;
use postgres::replication::spool::replay;
use postgres::wal::timeline_history::History;
use postgres::wal::{SegmentSize, fed_files};
use tokio::sync::watch;
use tokio::time::timeout;

use super::{FeedProgress, TICK, is_allowed};
use crate::clock;
use crate::sites::archive::segments::Segment;
use crate::sites::{SiteConfig, SiteContext};

const SWITCH_PATIENCE: Duration = Duration::from_secs(3);

/// The part of a feed that all stores share.
pub(super) struct Feeder<'a> {
    pub(super) context: &'a SiteContext,
    pub(super) config: &'a SiteConfig,
    pub(super) start: StartNotice,
    pub(super) size: SegmentSize,
    /// The run of PostgreSQL that is fed.
    pub(super) run: u64,
    pub(super) cursor: watch::Sender<Cursor>,
    /// The store that has delivered the last segment, and has not missed one since.
    pub(super) supplier: watch::Sender<Option<String>>,
    /// How many stores have yet to show their history for the first time.
    pub(super) unread_histories: watch::Sender<usize>,
}

/// Determines the next segment.
#[derive(Clone, PartialEq)]
pub(super) struct Cursor {
    pub(super) end: Position,
    /// The newest that any store has shown.
    pub(super) history: Option<History>,
}

impl Feeder<'_> {
    pub(super) fn cursor(&self) -> Cursor {
        self.cursor.borrow().clone()
    }

    /// The segment that continues the copy, if it is known.
    pub(super) fn next_segment(&self, at: &Cursor) -> Option<Segment> {
        let history = at.history.as_ref().filter(|it| it.contains(at.end))?;
        Segment::locate(&self.start, history, self.size.segment(at.end.lsn), self.size)
    }

    /// The partner's end notice, if it holds the next segment. No archive has that one.
    pub(super) fn end_notice(&self, at: &Cursor) -> Option<EndNotice> {
        let notice = self.context.promise.get().fed_tenure()?.end?;
        (self.size.segment(notice.end.lsn) == self.size.segment(at.end.lsn)).then_some(notice)
    }

    pub(super) fn adopt_history(&self, history: History) {
        if self.cursor().history.is_none_or(|known| known.timeline < history.timeline) {
            self.cursor.send_modify(|it| it.history = Some(history));
            self.publish_cursor();
        }
    }

    /// Also forgets the searches so far, which were for another segment.
    pub(super) fn publish_cursor(&self) {
        let end = self.cursor.borrow().end;
        self.context.site.update(|facts| {
            facts.feed = Feed::Running { end };
            facts.feed_error = None;
            facts.fed = Some(FeedProgress::new(self.start.tenure.clone(), end));
        });
    }

    /// Publishes what a store has said about the segment after `at`, unless that is outdated.
    pub(super) fn note(&self, at: &Cursor, change: impl FnOnce(&mut FeedProgress)) {
        if self.cursor() != *at {
            return;
        }
        self.context.site.update(|facts| {
            let Some(fed) = &mut facts.fed else { return };
            change(fed);
            facts.feed_error = fed.error();
            if facts.feed != Feed::Lost && fed.is_behind_gap(self.config.stores.len()) {
                tracing::warn!("no repository delivers the WAL that this copy needs, so it is restored anew");
                facts.feed = Feed::Lost;
            }
        });
    }

    /// Does the work that needs no store. Returns when the copy has diverged from the history.
    pub(super) async fn supervise(&self) -> anyhow::Result<()> {
        let mut changes = self.cursor.subscribe();
        let mut at_fork_since = None;
        loop {
            let at = self.cursor();
            if at.history.as_ref().is_some_and(|it| at.end.timeline < it.timeline && !it.contains(at.end)) {
                return Ok(());
            }
            self.add_tail(&at).await?;
            self.restart_if_cut_off(&at, &mut at_fork_since);
            _ = timeout(TICK, changes.changed()).await;
        }
    }

    async fn add_tail(&self, at: &Cursor) -> anyhow::Result<()> {
        let Some((notice, segment)) = self.end_notice(at).zip(self.next_segment(at)) else { return Ok(()) };
        if notice.end == at.end || notice.end.timeline != segment.end.timeline {
            return Ok(());
        }
        let file = self.context.server.layout.wal().join("incoming");
        tokio::fs::write(&file, BASE64_STANDARD.decode(&notice.tail)?).await?;
        tokio::fs::File::options().write(true).open(&file).await?.set_len(self.size.bytes()).await?;
        self.install(at, Segment { end: notice.end, ..segment }, file).await
    }

    /// Moves `file` into `pg_wal` as the segment after `at`, unless another store was quicker.
    pub(super) async fn install(&self, at: &Cursor, segment: Segment, file: PathBuf) -> anyhow::Result<()> {
        let context = self.context;
        let lock = Arc::clone(&context.wal_lock).lock_owned().await;
        if !is_allowed(context, &self.start, self.run) {
            drop(lock);
            return std::future::pending().await;
        }
        let Some(history) = at.history.as_ref().filter(|_| self.cursor() == *at) else { return Ok(()) };
        let Segment { name, end, .. } = segment;
        let history = history.up_to(end.timeline);
        let wal = context.server.layout.wal();
        context.server.facts.update(|facts| facts.end = None);
        // The lock goes with the work, which outlives a cancelled feed.
        let moving = move || fed_files::install_segment(&wal, &file, &name, &history).map(|()| lock);
        let _lock = run_in_order(moving).await??;
        self.cursor.send_modify(|it| it.end = end);
        self.publish_cursor();
        Ok(replay::wake(&context.server.layout, &context.config.cluster).await?)
    }

    /// PostgreSQL waits for ever for the rest of a record that a timeline switch has cut off.
    fn restart_if_cut_off(&self, at: &Cursor, at_fork_since: &mut Option<Instant>) {
        let replayed = self.context.site.measurements.borrow().replayed;
        let is_at_fork = replayed.zip(at.history.as_ref()).is_some_and(|(replayed, history)| {
            replayed.timeline < at.end.timeline && history.fork_of(replayed.timeline) == Some(replayed.lsn)
        });
        *at_fork_since = is_at_fork.then(|| at_fork_since.unwrap_or_else(clock::now));
        if at_fork_since.is_some_and(|since| clock::now().since(since) >= SWITCH_PATIENCE) {
            self.context.site.update(|facts| facts.run_to_end = Some(self.run));
        }
    }
}
