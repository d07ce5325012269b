//! Feeds the server of a standby site with the active site's archived WAL.
//!
//! A feed begins at a measured end of the WAL, and clears that measurement before it adds anything. It adds WAL only
//! while the promise allows it, under the lock that a seal holds. So a measured end is always the true one.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use ha::site::{EndNotice, Feed, StartNotice};
use ha::{Instant, Lsn, Position};
use postgres::files::durable::run_in_order;
use postgres::replication::logical_slots::files::needs_level_logical;
use postgres::replication::spool::replay;
use postgres::wal::timeline_history::History;
use postgres::wal::{SegmentSize, fed_files};
use tokio::time::sleep;

use super::SiteConfig;
use super::archive::{Fetched, TenureArchive};
use super::listing::HURRIED_INTERVAL;
use crate::acts::context::Context;
use crate::acts::shadow::is_shadow;
use crate::clock;

const TICK: Duration = Duration::from_millis(200);
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const MAX_SEGMENTS_AHEAD: u64 = 64;
/// How often a feed that finds no segment asks whether a backup lies beyond it.
const GAP_INTERVAL: Duration = Duration::from_secs(60);
const SWITCH_PATIENCE: Duration = Duration::from_secs(3);

/// Runs `measuring`, which finds the end of the WAL, while no WAL is added.
pub(crate) async fn without_feed<T>(
    context: &Context,
    measuring: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<()> {
    let _wal = context.site.wal.lock().await;
    let (promise, wal) = (context.promise.get(), context.server.layout.wal());
    let may_be_fed = promise
        .last_record
        .as_ref()
        .is_some_and(|it| it.is_standby_site() || !it.has_tenure(promise.tenure()));
    if may_be_fed && promise.planted.is_empty() {
        let wal = wal.clone();
        run_in_order(move || fed_files::settle_switch(&wal)).await??;
    }
    measuring.await?;
    if let Some(end) = context.server.facts.get().end.filter(|_| may_be_fed) {
        let forks = History::load(&wal, end.timeline)?.into_iter().flat_map(|history| history.ancestors);
        let forks = forks.map(|fork| Position { timeline: fork.timeline, lsn: fork.at }).collect();
        context.site.update(|facts| facts.forks = Some((end.timeline, forks)));
    }
    Ok(())
}

fn is_allowed(context: &Context, start: &StartNotice, run: u64) -> bool {
    context.server.facts.get().run == run
        && context.promise.get().fed_tenure().is_some_and(|it| it.start == *start)
}

pub(super) async fn keep_feeding(context: Arc<Context>, config: Arc<SiteConfig>) {
    while !is_shadow(&context) {
        sleep(TICK).await;
        let server = context.server.facts.get();
        let Some((notices, end)) = context.promise.get().fed_tenure().zip(server.end) else { continue };
        let feeding = async {
            if let Err(error) =
                Box::pin(feed(&context, &config, notices.start.clone(), end, server.run)).await
            {
                let error = format!("{error:#}");
                tracing::warn!(error, "the active site's WAL cannot be added");
                context.site.update(|facts| facts.feed_error = Some(error));
                sleep(RETRY_PAUSE).await;
            }
        };
        let forbidden = async {
            while is_allowed(&context, &notices.start, server.run) {
                sleep(TICK).await;
            }
        };
        tokio::select! {
            () = feeding => {}
            () = forbidden => {}
        }
        context.site.update(|facts| facts.feed = Feed::Idle);
    }
}

struct Feeder<'a> {
    context: &'a Context,
    archive: TenureArchive<'a>,
    size: SegmentSize,
    run: u64,
    /// After a whole segment this is the segment's end, although its last record may be incomplete.
    end: Position,
    moved_at: Instant,
    at_fork_since: Option<Instant>,
}

/// Returns when the end of the WAL must be measured again.
async fn feed(
    context: &Context,
    config: &SiteConfig,
    start: StartNotice,
    measured: Position,
    run: u64,
) -> anyhow::Result<()> {
    if !context.promise.get().planted.is_empty() || needs_level_logical(&context.server.layout).await? {
        // A start removes what the time as the active site has left.
        context.site.update(|facts| facts.run_to_end = Some(run));
        return std::future::pending().await;
    }
    let (archive, size) = (
        TenureArchive::new(&context.backups, &config.stores, "feed", start),
        context.server.segment_size().await?,
    );
    let mut feeder =
        Feeder { context, archive, size, run, end: measured, moved_at: clock::now(), at_fork_since: None };
    let (mut duties, mut promises, mut searched_at) =
        (context.site.duties.subscribe(), context.promise.subscribe(), clock::now());
    feeder.show();
    feeder.archive.refresh_history().await;
    loop {
        if feeder
            .archive
            .history
            .as_ref()
            .is_some_and(|it| feeder.end.timeline < it.timeline && !it.contains(feeder.end))
        {
            return if feeder.end == measured {
                give_up(context, "its WAL has diverged").await
            } else {
                Ok(())
            };
        }
        let began = clock::now();
        let is_gap_due = began.since(searched_at.max(feeder.moved_at)) >= GAP_INTERVAL;
        // The backup is looked for first, so that it cannot be newer than the search for the segment.
        let backup = if is_gap_due { Box::pin(feeder.archive.newest_backup()).await } else { None };
        searched_at = if is_gap_due { began } else { searched_at };
        if feeder.advance().await? || feeder.archive.refresh_history().await {
            continue;
        }
        let is_certain = feeder.archive.error.is_none();
        let backup_start = backup.and_then(|(_, backup, _)| backup.lsn.start.parse::<Lsn>().ok());
        if is_certain && backup_start.is_some_and(|at| size.segment(at) > size.segment(feeder.end.lsn)) {
            return give_up(context, "the archive lacks the WAL that it needs next").await;
        }
        feeder.show();
        feeder.restart_if_cut_off();
        let hurries = duties.borrow().hurries || duties.borrow().orders.list_after.is_some();
        tokio::select! {
            () = sleep(if hurries { HURRIED_INTERVAL } else { config.spec.archive_timeout.as_std() }) => {}
            _ = duties.changed() => {}
            _ = promises.changed() => {}
        }
    }
}

async fn give_up(context: &Context, why: &str) -> anyhow::Result<()> {
    tracing::warn!(why, "this copy cannot follow the active site, and is restored anew");
    context.site.update(|facts| facts.feed = Feed::Lost);
    std::future::pending().await
}

impl Feeder<'_> {
    fn show(&self) {
        let feed = Feed::Running { end: self.end };
        self.context.site.update(|facts| (facts.feed, facts.feed_error) = (feed, self.archive.error.clone()));
    }

    fn replayed(&self) -> Option<Position> {
        self.context.site.measurements.borrow().replayed
    }

    fn incoming(&self) -> PathBuf {
        self.context.server.layout.wal().join("incoming")
    }

    /// Returns false if no store has the next segment.
    async fn advance(&mut self) -> anyhow::Result<bool> {
        let (size, number) = (self.size, self.size.segment(self.end.lsn));
        let Some(history) = self.archive.history.clone().filter(|it| it.contains(self.end)) else {
            return Ok(false);
        };
        if self.replayed().is_some_and(|at| number >= size.segment(at.lsn) + MAX_SEGMENTS_AHEAD) {
            // A promotion must not take this wait for a silent store.
            sleep(TICK).await;
            self.restart_if_cut_off();
            self.moved_at = clock::now();
            self.show();
            return Ok(true);
        }
        let name = history.segment_name(number, size);
        let (timeline, _) = size.parse_file_name(&name).context("no name of a segment")?;
        let notice = self.context.promise.get().fed_tenure().and_then(|it| it.end);
        let end = match notice.filter(|it| size.segment(it.end.lsn) == number) {
            Some(notice) if notice.end == self.end || notice.end.timeline != timeline => return Ok(false),
            Some(notice) => self.write_tail(&notice).await.map(|()| notice.end)?,
            None => match self
                .archive
                .fetch(number, size, &self.context.server.layout.data(), &self.incoming())
                .await
            {
                Fetched::Segment => Position { timeline, lsn: Lsn((number + 1) * size.bytes()) },
                Fetched::NotYet => {
                    self.show();
                    return Ok(true);
                }
                Fetched::Nothing => return Ok(false),
            },
        };
        self.install(name, history.up_to(timeline)).await?;
        (self.end, self.moved_at) = (end, clock::now());
        self.show();
        Ok(true)
    }

    async fn write_tail(&self, notice: &EndNotice) -> anyhow::Result<()> {
        tokio::fs::write(self.incoming(), BASE64_STANDARD.decode(&notice.tail)?).await?;
        Ok(tokio::fs::File::options()
            .write(true)
            .open(self.incoming())
            .await?
            .set_len(self.size.bytes())
            .await?)
    }

    async fn install(&self, name: String, history: History) -> anyhow::Result<()> {
        let (context, lock) = (self.context, Arc::clone(&self.context.site.wal).lock_owned().await);
        if !is_allowed(context, &self.archive.start, self.run) {
            drop(lock);
            return std::future::pending().await;
        }
        context.server.facts.update(|facts| facts.end = None);
        let (wal, incoming) = (context.server.layout.wal(), self.incoming());
        // The lock goes with the work, which outlives a cancelled feed.
        run_in_order(move || {
            fed_files::install_segment(&wal, &incoming, &name, &history).map(|()| drop(lock))
        })
        .await??;
        Ok(replay::wake(&context.server.layout, &context.config.cluster)?)
    }

    /// PostgreSQL waits for ever for the rest of a record that a timeline switch has cut off.
    fn restart_if_cut_off(&mut self) {
        let stands = self.replayed().zip(self.archive.history.as_ref()).is_some_and(|(at, history)| {
            at.timeline < self.end.timeline && history.fork_of(at.timeline) == Some(at.lsn)
        });
        self.at_fork_since = stands.then(|| self.at_fork_since.unwrap_or_else(clock::now));
        if self.at_fork_since.is_some_and(|since| clock::now().since(since) >= SWITCH_PATIENCE) {
            self.context.site.update(|facts| facts.run_to_end = Some(self.run));
        }
    }
}
