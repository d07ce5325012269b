//! Feeds the server of a standby site with the active site's archived WAL.
//!
//! A feed begins at a measured end of the WAL, and clears that measurement before it adds anything. It adds
//! WAL only while the promise allows it, under the lock that a seal holds. So a measured end is the true one.

mod feeder;
mod progress;
mod store_feed;

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use ha::Position;
use ha::site::{Feed, StartNotice};
use postgres::files::durable::run_in_order;
use postgres::replication::logical_slots::files::needs_level_logical;
use postgres::wal::fed_files;
use postgres::wal::timeline_history::History;
use tokio::sync::watch;
use tokio::time::sleep;

use super::{SiteConfig, SiteContext, promotion};
use crate::member::Member;
use feeder::{Cursor, Feeder};
pub(super) use progress::FeedProgress;
use store_feed::StoreFeed;

const TICK: Duration = Duration::from_millis(200);
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const MAX_SEGMENTS_AHEAD: u64 = 64;

/// Runs `measuring`, which finds the end of the WAL, while no WAL is added.
pub(crate) async fn without_feed<T>(
    context: &SiteContext,
    measuring: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<()> {
    let _wal = context.wal_lock.lock().await;
    let promise = context.promise.get();
    let wal = context.server.layout.wal();
    let may_be_fed = promise
        .last_record
        .as_ref()
        .is_some_and(|it| it.is_standby_site() || !it.has_tenure(promise.tenure()));
    if may_be_fed && promise.planted.is_empty() {
        let wal = wal.clone();
        run_in_order(move || fed_files::settle_switch(&wal)).await??;
    }
    // A takeover waits for the forks, and so reports the time that replay has reached by the end of this
    // seal.
    context.site.facts.send_if_modified(|facts| facts.forks.take().is_some());
    measuring.await?;
    Box::pin(promotion::note_replayed_time(context)).await;
    if let Some(end) = context.server.facts.get().end.filter(|_| may_be_fed) {
        let forks = History::read(wal, end.timeline).await?.into_iter().flat_map(|history| history.ancestors);
        let forks = forks.map(|fork| Position { timeline: fork.timeline, lsn: fork.at }).collect();
        context.site.update(|facts| facts.forks = Some((end.timeline, forks)));
    }
    Ok(())
}

/// Whether the feed must wait for replay, so that the WAL does not fill the volume.
pub(super) fn is_far_ahead(context: &SiteContext, end: Position) -> bool {
    let replayed = context.site.measurements.borrow().replayed;
    replayed.zip(context.server.known_segment_size.get()).is_some_and(|(replayed, size)| {
        size.segment(end.lsn) >= size.segment(replayed.lsn) + MAX_SEGMENTS_AHEAD
    })
}

/// Whether this run of PostgreSQL may still get the WAL of `start`. A seal or another tenure ends that.
fn is_allowed(member: &Member, start: &StartNotice, run: u64) -> bool {
    member.server.facts.get().run == run
        && member.promise.get().fed_tenure().is_some_and(|it| it.start == *start)
}

pub(super) async fn keep_feeding(context: Arc<SiteContext>, config: Arc<SiteConfig>) {
    while !context.is_shadow() {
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

/// Returns when the end of the WAL must be measured again.
async fn feed(
    context: &SiteContext,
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
    let feeder = Feeder {
        context,
        config,
        start,
        size: context.server.segment_size().await?,
        run,
        cursor: watch::Sender::new(Cursor { end: measured, history: None }),
        supplier: watch::Sender::new(None),
        unread_histories: watch::Sender::new(config.stores.len()),
    };
    feeder.publish_cursor();
    let searches = try_join_all(config.stores.iter().map(|spec| StoreFeed::new(&feeder, spec).run()));
    tokio::select! {
        diverged = feeder.supervise() => diverged?,
        Err(error) = searches => return Err(error),
    }
    if feeder.cursor().end != measured {
        // Only an incomplete record may lie beyond the fork.
        return Ok(());
    }
    tracing::warn!("this copy has diverged from the active site, and is restored anew");
    context.site.update(|facts| facts.feed = Feed::Lost);
    std::future::pending().await
}
