//! Releases the WAL that is due to a shadow's PostgreSQL, and observes how far it is replayed.

use std::sync::Arc;
use std::time::Duration;

use ha::{Instant, Lsn, Position};
use jiff::Timestamp;
use postgres::Session;
use postgres::replication::spool::replay::{self, ReplayProgress};
use postgres::replication::spool::search::{Rest, Search};
use postgres::replication::spool::{Spool, SpoolError};

use super::receiver::STREAMS_AFTER;
use super::schedule::Schedule;
use super::{OpenSpool, ShadowContext, has_usable_copy};
use crate::clock;
use crate::member::Member;

const OBSERVE_INTERVAL: Duration = Duration::from_secs(1);
const RELEASE_INTERVAL: Duration = Duration::from_secs(5);
const SQL_TIMEOUT: Duration = Duration::from_secs(2);
/// Replay counts as stuck after this long. A query may block it for 30 s by default.
pub(super) const STUCK_AFTER: Duration = Duration::from_secs(120);
/// The position that the leader announces covers every commit that is at least this old.
const ANNOUNCEMENT_MARGIN: Duration = Duration::from_secs(3);

#[derive(Default)]
struct Feeder {
    session: Option<Session>,
    replayed: Option<Lsn>,
    /// Since when replay has stood before the release point.
    standing_since: Option<Instant>,
    /// When WAL was last released, and by which schedule.
    released: Option<(Instant, Schedule)>,
    woken_at: Option<Instant>,
}

pub(super) async fn feed_repeatedly(context: Arc<ShadowContext>) {
    let mut feeder = Feeder::default();
    loop {
        feeder.observe_replay(&context).await;
        let mut open = context.shadow.spool.lock().await;
        let outcome = feeder.feed(&context, &mut open).await;
        let error = outcome.as_ref().err().map(|error| format!("{error:#}"));
        if error.is_some() {
            // The files tell what was done before the error.
            (*open, feeder.released) = (None, None);
            if error != context.shadow.state().feed_error {
                tracing::warn!(error, "cannot release WAL to the shadow");
            }
        }
        drop(open);
        context.shadow.state().feed_error = error;
        match outcome {
            Ok(Some(Rest::Unread)) => {}
            Ok(_) => _ = tokio::time::timeout(OBSERVE_INTERVAL, context.shadow.feed_now.notified()).await,
            Err(_) => tokio::time::sleep(RELEASE_INTERVAL).await,
        }
    }
}

impl Feeder {
    /// Returns what follows the release point, if the spool was searched.
    async fn feed(
        &mut self,
        context: &ShadowContext,
        open: &mut Option<OpenSpool>,
    ) -> anyhow::Result<Option<Rest>> {
        if !has_usable_copy(context) || !context.server.layout.finds_data().await {
            return Ok(None);
        }
        let open = match open {
            Some(open) => open,
            None => open.insert(open_spool(context).await?),
        };
        let history = context.protocol.last_known_record().map_or_default(|record| record.history);
        let timelines: Vec<_> = history.iter().map(|entry| entry.timeline).collect();
        // Read this before the files, so that nothing can arrive unnoticed in between.
        let is_receiving = context.shadow.state().receiving.is_some();
        open.files.change(move |files| files.refresh(&timelines)).await?;
        context.shadow.show(&open.files);

        let (schedule, now, before) = (Schedule::current(context), clock::now(), open.files.point());
        let is_due = self.released.is_none_or(|(at, by)| by != schedule || now.since(at) >= RELEASE_INTERVAL);
        let limit = context.shadow.state().limit;
        // A shadow that has reached the time of its hold does not change any more.
        let target =
            schedule.target(Timestamp::now()).filter(|time| !schedule.is_held() || *time > before.shows);
        let mut rest = None;
        if let (true, Some(target), Some(limit)) = (is_due, target, limit) {
            rest = release(context, open, schedule, target, limit).await?;
            self.released = rest.filter(|rest| *rest != Rest::Unread).map(|_| (now, schedule));
            let is_at_end = matches!(rest, Some(Rest::NoCommit { .. })) && limit == open.files.end().lsn;
            context.shadow.state().exhausted = is_at_end && !is_receiving;
            context.shadow.show(&open.files);
        }
        context.shadow.state().obeyed = Some(schedule);

        let released = open.files.point().position;
        let is_woken = self.woken_at.is_some_and(|at| now.since(at) < RELEASE_INTERVAL);
        if released != before.position || (self.replayed < Some(released.lsn) && !is_woken) {
            self.woken_at = Some(now);
            if context.server.postmaster.current_state().pid().is_some() {
                replay::wake(&context.server.layout, &context.config.cluster).await?;
            }
        }
        Ok(rest)
    }

    async fn observe_replay(&mut self, context: &ShadowContext) {
        let runs = context.server.postmaster.current_state().pid().is_some();
        let progress = if runs { self.ask_server(context).await } else { None };
        let (now, mut state) = (clock::now(), context.shadow.state());
        if state.receiving.as_ref().is_some_and(|(_, since)| now.since(*since) >= STREAMS_AFTER) {
            state.receive_error = None;
        }
        let before = std::mem::replace(&mut self.replayed, progress.and_then(|progress| progress.replayed));
        // A pause lasts until the server ends, even if it does not answer.
        state.paused = progress.map_or(state.paused && runs, |progress| progress.paused);
        let (Some(progress), Some(spool)) = (progress, state.spool) else {
            (self.standing_since, state.stuck) = (None, false);
            return;
        };
        let has_replayed_all = progress.replayed >= Some(spool.point.position.lsn);
        let until = if has_replayed_all { Some(spool.point.shows) } else { progress.last_transaction };
        state.replayed_until = state.replayed_until.max(until);
        let stands = !has_replayed_all && !progress.paused && progress.replayed == before;
        self.standing_since = stands.then(|| self.standing_since.unwrap_or(now));
        state.stuck = self.standing_since.is_some_and(|since| now.since(since) >= STUCK_AFTER);
    }

    /// `None` if the server does not answer, which the member's readiness reports.
    async fn ask_server(&mut self, member: &Member) -> Option<ReplayProgress> {
        let session = match self.session.take() {
            Some(session) => session,
            None => Session::open(&member.server.layout, SQL_TIMEOUT).await.ok()?,
        };
        let progress = replay::progress(&session).await.ok()?;
        self.session = Some(session);
        Some(progress)
    }
}

async fn open_spool(member: &Member) -> anyhow::Result<OpenSpool> {
    let binaries = member.server.binaries()?;
    let control = member.server.read_control_file(&binaries).await?;
    let files = Spool::open(&binaries, &member.server.layout, &control).await.map_err(explain)?;
    Ok(OpenSpool { files, search: Search::default() })
}

fn explain(error: SpoolError) -> anyhow::Error {
    match error {
        SpoolError::NewerFormat { .. } => anyhow::anyhow!("{error}: upgrade the operator again"),
        other => other.into(),
    }
}

/// Runs one step of the search, and releases what it finds. `None` if that is no longer allowed by then.
async fn release(
    context: &ShadowContext,
    open: &mut OpenSpool,
    schedule: Schedule,
    target: Timestamp,
    limit: Lsn,
) -> anyhow::Result<Option<Rest>> {
    let leader = leader_position(context);
    let (mut point, rest) = open.search.step(&context.server.binaries()?, &open.files, target, limit).await?;
    // No later commit proves that all earlier ones have arrived. On an idle cluster, the leader's position does.
    if let (Rest::NoCommit { end }, Some((written, at))) = (rest, leader)
        && written.timeline == open.files.end().timeline
        && written.lsn <= end
    {
        point.shows = point.shows.max(target.min(at));
    }
    let is_allowed = context.shadow.state().limit.is_some_and(|newest| newest >= limit);
    if !is_allowed || Schedule::current(context) != schedule {
        open.search = Search::default();
        return Ok(None);
    }
    open.files.change(move |files| files.release(point)).await?;
    Ok(Some(rest))
}

/// The leader's flush position, and a time by which all earlier commits were before that position.
fn leader_position(member: &Member) -> Option<(Position, Timestamp)> {
    let record = member.protocol.last_known_record()?;
    let peer = member.channel.heard().remove(&record.leader?.name)?;
    let said = Some(&peer.announcement).filter(|said| said.leads == Some(record.epoch))?;
    let age = clock::now().since(peer.heard_at) + ANNOUNCEMENT_MARGIN;
    Some((Position { timeline: said.timeline?, lsn: said.flushed? }, Timestamp::now().checked_sub(age).ok()?))
}
