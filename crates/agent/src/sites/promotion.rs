//! Tells the protocol and the user how far a promotion has caught up with the stores.

mod offers;
pub(super) mod status;

use std::sync::Arc;
use std::time::Duration;

use ha::site::{CatchUp, CatchUpStep, Feed, PromotionFigures};
use postgres::replication::spool::replay;
use tokio::time::{sleep, timeout};

use super::archive::answers::{Extent, Surveys};
use super::{SiteContext, SiteFacts, feed, restore};
use crate::clock;
use offers::{Comparison, OwnCopy};

const TICK: Duration = Duration::from_secs(1);
/// A server that neither starts nor replays for this long no longer holds up a promotion.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);

/// Compares the surveys with the copy as it is now. `None` unless a promotion is pending.
pub(super) fn view(context: &SiteContext, facts: &SiteFacts) -> Option<CatchUp> {
    let surveys = facts.surveys.as_ref()?;
    let since = surveys.question.requested_at?;
    let promise = context.promise.get();
    let end = restore::copy_end(context, facts);
    let copy = match &end {
        None if promise.has_whole_copy() => OwnCopy::Unmeasured,
        None => OwnCopy::Missing,
        Some(_) if awaits_switch(context, facts.feed) => OwnCopy::Unmeasured,
        Some(end) => OwnCopy::Ends(end),
    };
    let comparison = Comparison {
        surveys,
        copy,
        fed: facts.fed.as_ref().filter(|it| Some(&it.tenure) == promise.tenure()),
        failed: &facts.failed_backups,
        is_stalled: facts.is_replay_stalled,
        is_lost: facts.feed == Feed::Lost,
        may_be_fed: restore::may_be_fed(context, &surveys.question.source),
    };
    Some(CatchUp {
        since,
        stores: comparison.offers(clock::now()),
        rescue_failed: facts.rescue_failed_at >= Some(since),
        figures: figures(context, facts, surveys),
    })
}

/// Whether replay has yet to reach the timeline that was fed last. It can hang at the switch until the feed
/// restarts the server, so no seal may end the feed before that.
fn awaits_switch(context: &SiteContext, feed: Feed) -> bool {
    let replayed = context.site.measurements.borrow().replayed;
    matches!(feed, Feed::Running { end } if replayed.is_some_and(|it| it.timeline < end.timeline))
}

fn figures(context: &SiteContext, facts: &SiteFacts, surveys: &Surveys) -> PromotionFigures {
    let last_segments = surveys.stores.values().filter_map(|survey| match &survey.extent {
        Extent::Until(last) => Some(last),
        Extent::Unknown | Extent::Empty => None,
    });
    let goal = last_segments.max_by_key(|it| (&it.owner, &it.name));
    let left_to_replay = || {
        let end = goal?.end(*context.server.known_segment_size.get()?)?;
        Some(end.lsn.0.saturating_sub(context.site.measurements.borrow().replayed?.lsn.0))
    };
    let step = context.site.duties.borrow().orders.catch_up.map(|it| it.step);
    let bytes_left = match step {
        Some(CatchUpStep::Restoring) if context.promise.get().has_whole_copy() => {
            context.site.staging_progress.bytes_left()
        }
        Some(CatchUpStep::Restoring) => context.act_progress.bytes_left(),
        Some(CatchUpStep::Replaying) => left_to_replay(),
        _ => None,
    };
    PromotionFigures {
        bytes_left,
        archived_until: goal.and_then(|it| it.archived_at),
        reached: facts.replayed_until,
    }
}

/// Measures replay during a promotion. Time that is spent waiting for a store never counts as a stall.
pub(super) async fn watch_replay(context: Arc<SiteContext>) {
    let mut stalled_for = Duration::ZERO;
    let mut last_replayed = None;
    loop {
        sleep(TICK).await;
        note_replayed_time(&context).await;
        let replayed = context.site.measurements.borrow().replayed;
        let is_pending = context.site.duties.borrow().orders.catch_up.is_some();
        if !is_pending || replayed != last_replayed {
            last_replayed = replayed;
            stalled_for = Duration::ZERO;
        } else if waits_for_server(&context) {
            stalled_for += TICK;
        }
        let is_stalled = stalled_for >= STALL_TIMEOUT;
        let note =
            |facts: &mut SiteFacts| std::mem::replace(&mut facts.is_replay_stalled, is_stalled) != is_stalled;
        context.site.facts.send_if_modified(note);
    }
}

fn waits_for_server(context: &SiteContext) -> bool {
    let orders = context.site.duties.borrow().orders;
    let feed = context.site.facts.borrow().feed;
    let is_fetching = matches!(feed, Feed::Running { end } if !feed::is_far_ahead(context, end))
        && !awaits_switch(context, feed);
    let should_fetch = orders.catch_up.is_some_and(|it| it.step == CatchUpStep::Replaying);
    context.promise.get().has_whole_copy() && (orders.state.is_none() || (should_fetch && !is_fetching))
}

/// Notes for a pending promotion which time the copy has reached. A server that does not answer changes
/// nothing.
pub(super) async fn note_replayed_time(context: &SiteContext) {
    if context.site.duties.borrow().orders.catch_up.is_none() {
        return;
    }
    let reading = async { anyhow::Ok(replay::complete_until(&*context.server.session().await?).await?) };
    if let Ok(Ok(Some(time))) = timeout(TICK, reading).await {
        context.site.update(|facts| facts.replayed_until = Some(time.as_second()));
    }
}
