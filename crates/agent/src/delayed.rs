//! Feeds a shadow: receives the leader's WAL into the spool, and releases it to PostgreSQL when it is due.
//!
//! The protocol decides whom to receive from, and how far the spool is the leader's WAL. The acts here carry
//! that out. Two tasks run beside them, because PostgreSQL must be fed whatever else the agent does:
//! [`feed`] follows the schedule, and [`receiver`] watches `pg_receivewal` and the volume.

mod feed;
mod receiver;
pub(crate) mod report;
mod schedule;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use ha::{Instant, Lsn, Position, Upstream};
use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use postgres::files::off_thread;
use postgres::replication::spool::release::ReleasePoint;
use postgres::replication::spool::search::Search;
use postgres::replication::spool::{self, Spool};
use tokio::sync::Notify;

use crate::acts::promises::promise_to_receive;
use crate::member::Member;
use receiver::RunningReceiver;
use schedule::Schedule;

const HOLD_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The member together with the state of its shadow.
pub(crate) struct ShadowContext {
    member: Arc<Member>,
    shadow: Arc<Shadow>,
}

impl ShadowContext {
    pub(crate) fn new(member: Arc<Member>) -> Self {
        Self { shadow: Arc::default(), member }
    }

    /// The driver calls this with every decision.
    pub(crate) fn limit_release(&self, limit: Option<Position>) {
        let before = std::mem::replace(&mut self.shadow.state().limit, limit.map(|limit| limit.lsn));
        if before.is_none() && limit.is_some() {
            self.shadow.feed_now.notify_one();
        }
    }
}

impl Deref for ShadowContext {
    type Target = Member;

    fn deref(&self) -> &Member {
        &self.member
    }
}

/// What the acts and tasks of a shadow share. Other members leave it empty.
#[derive(Default)]
struct Shadow {
    /// Whoever changes the spool's files holds this lock. `None` while the spool is not open.
    spool: tokio::sync::Mutex<Option<OpenSpool>>,
    receiver: tokio::sync::Mutex<Option<RunningReceiver>>,
    state: Mutex<ShadowState>,
    /// Notify this to run [`feed`] at once.
    feed_now: Notify,
}

struct OpenSpool {
    files: Spool,
    search: Search,
}

#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
struct ShadowState {
    spool: Option<SpoolExtent>,
    /// The newest value of [`ha::Decision::release_up_to`].
    limit: Option<Lsn>,
    /// See [`ha::Spool::exhausted`].
    exhausted: bool,
    /// Whom `pg_receivewal` receives from, and since when.
    receiving: Option<(Upstream, Instant)>,
    /// Why the last `pg_receivewal` ended by itself. It is forgotten when a later one has lasted.
    receive_error: Option<String>,
    full: bool,
    /// The schedule by which `spool` was last updated. No release by an earlier schedule is under way.
    obeyed: Option<Schedule>,
    feed_error: Option<String>,
    paused: bool,
    /// PostgreSQL has not replayed for a long time, although there is released WAL.
    stuck: bool,
    /// The moment that PostgreSQL has really replayed to.
    replayed_until: Option<Timestamp>,
}

#[derive(Debug, Clone, Copy)]
struct SpoolExtent {
    point: ReleasePoint,
    end: Position,
    resumes_at: Lsn,
}

impl Shadow {
    fn state(&self) -> MutexGuard<'_, ShadowState> {
        self.state.lock()
    }

    fn show(&self, spool: &Spool) {
        let extent = SpoolExtent { point: spool.point(), end: spool.end(), resumes_at: spool.resumes_at() };
        self.state().spool = Some(extent);
    }
}

/// Starts the tasks of a shadow. Any other member deletes the spool that its volume may have from a time as a
/// shadow. Call this before the first act.
pub(crate) async fn start(context: &Arc<ShadowContext>) -> anyhow::Result<()> {
    if context.is_shadow() {
        tokio::spawn(feed::feed_repeatedly(Arc::clone(context)));
        tokio::spawn(receiver::watch_volume(Arc::clone(context)));
        return Ok(());
    }
    // Without its release point the spool means nothing, so PostgreSQL need not wait for the large files.
    let (layout, point) = (context.server.layout.clone(), context.server.layout.release_point());
    off_thread::remove(point).await?;
    tokio::task::spawn_blocking(move || match spool::discard(&layout) {
        Ok(true) => tracing::info!("deleted the spool of a former shadow"),
        Ok(false) => {}
        Err(error) => {
            tracing::warn!(error = telemetry::report(&error), "cannot delete a former shadow's spool");
        }
    });
    Ok(())
}

/// Returns [`ha::View::held`] and [`ha::View::spool`].
pub(crate) fn observe(context: &ShadowContext) -> (bool, Option<ha::Spool>) {
    if !context.is_shadow() {
        return (false, None);
    }
    let (schedule, state) = (Schedule::current(context), context.shadow.state().clone());
    let spool = state.spool.map(|extent| ha::Spool {
        released: extent.point.position,
        end: extent.end,
        resumes_at: extent.resumes_at,
        receiving: state.receiving.map(|(from, _)| from),
        full: state.full,
        exhausted: state.exhausted,
        advancing: matches!(schedule, Schedule::Until(_)),
    });
    (schedule.is_held(), spool)
}

/// A failure becomes the shadow's problem instead of failing the act, which may also have to start PostgreSQL.
pub(crate) async fn receive(context: &ShadowContext, from: &Upstream) {
    if let Err(error) = start_receiving(context, from).await {
        let error = format!("{error:#}");
        tracing::warn!(error, "the shadow cannot start its stream");
        context.shadow.state().receive_error = Some(error);
    }
}

async fn start_receiving(context: &ShadowContext, from: &Upstream) -> anyhow::Result<()> {
    let shadow = &context.shadow;
    receiver::stop(shadow).await;
    promise_to_receive(context, from).await?;
    let mut open = shadow.spool.lock().await;
    let spool = &mut open.as_mut().context("the spool is not open")?.files;
    ensure!(!shadow.state().full, "less than a tenth of the volume is left");
    shadow.state().exhausted = false;
    let started = receiver::start(context, spool, from).await;
    shadow.show(spool);
    started
}

pub(crate) async fn trim_spool(context: &ShadowContext, to: Position) -> anyhow::Result<()> {
    receiver::stop(&context.shadow).await;
    let shadow = Arc::clone(&context.shadow);
    // A thread of its own keeps the lock even if the act is cancelled.
    let trim = move || {
        let mut open = shadow.spool.blocking_lock();
        // After an error the spool stays closed, and is opened again from its files.
        let OpenSpool { mut files, .. } = open.take().context("the spool is not open")?;
        files.trim(to.lsn)?;
        shadow.show(&files);
        *open = Some(OpenSpool { files, search: Search::default() });
        Ok(())
    };
    tokio::task::spawn_blocking(trim).await?
}

/// Deletes the spool with the copy that it continues. The promise must already say that the copy is unusable,
/// or the spool would be created again.
pub(crate) async fn discard_spool(context: &ShadowContext) -> anyhow::Result<()> {
    receiver::stop(&context.shadow).await;
    let (shadow, layout) = (Arc::clone(&context.shadow), context.server.layout.clone());
    let discard = move || {
        let mut open = shadow.spool.blocking_lock();
        *open = None;
        let full = shadow.state().full;
        *shadow.state() = ShadowState { full, ..ShadowState::default() };
        spool::discard(&layout)
    };
    tokio::task::spawn_blocking(discard).await??;
    Ok(())
}

/// Runs a clone that replaces the data directory, but gives it up if a shadow is held meanwhile.
pub(crate) async fn clone_unless_held(
    context: &ShadowContext,
    clone: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    ensure_not_held(context)?;
    // The clone needs the replication slot.
    receiver::stop(&context.shadow).await;
    let held = async {
        loop {
            ensure_not_held(context)?;
            tokio::time::sleep(HOLD_POLL_INTERVAL).await;
        }
    };
    let outcome = tokio::select! { biased; outcome = clone => outcome, held = held => held };
    if outcome.is_err() && ensure_not_held(context).is_err() {
        crate::acts::repair::clone::remove_unfinished(&context.server.layout).await?;
    }
    outcome
}

/// Fails if this is a held shadow with a readable copy.
pub(crate) fn ensure_not_held(context: &ShadowContext) -> anyhow::Result<()> {
    if context.is_shadow() && has_usable_copy(context) && Schedule::current(context).is_held() {
        bail!("the shadow is held, so its data is not replaced");
    }
    Ok(())
}

fn has_usable_copy(member: &Member) -> bool {
    let promise = member.promise.get();
    promise.bootstrap == ha::Bootstrap::Member && !promise.rewinding && promise.catching_up.is_none()
}
