//! Switchovers, and the termination of the leader's pod (§4 "planned switchover", K3, K16).
//!
//! The leader names its successor in the record and stops cleanly. It then seals, as a standby would, and
//! reports where its shutdown checkpoint ends. An election normally needs the seals of enough standbys to be
//! sure that one of them has every commit. Here the old leader's seal satisfies its own electorates, because
//! every commit lies before the position that it reports. A standby with the WAL up to that position can win
//! at once, unless the record still has an electorate of an earlier leader.
//!
//! The successor is named in advance, so that it can prepare while the leader stops. The other standbys let
//! the successor try first.
//!
//! A leader does not stop for a requested switchover until a successor is available. If its pod is
//! terminating, the leader stops even without a successor.
//!
//! If a user names the successor, no other standby takes over. Should that successor fail after the leader has
//! stopped, the leader starts again. Only if the leader fails too is there an ordinary election.
//!
//! Safety does not depend on the successor's name, because seals and positions still decide who wins (I4,
//! I5).

use std::cmp::Reverse;
use std::time::Duration;

use crate::action::{Purpose, RouteAction, ServerAction, StopMode};
use crate::announcement::Announcement;
use crate::decision::Reason;
use crate::record::{Handover, Record, SwitchedOver};
use crate::rules::Rule;
use crate::types::{Lsn, MemberId, MemberName};
use crate::view::{Gate, Postgres, Primary, RecordView, Route, View, Walsender};
use crate::wait_reasons::Awaited;

use super::context::DecisionContext;
use super::decoding::{has_all_slots, missing_slot};

/// Limits the leader's waits in a switchover:
/// - If the record announces a switchover but no successor is available in time, the leader cancels it.
/// - If the leader has stopped but nobody takes over in time, the leader starts again in a new epoch.
/// - If its pod is terminating, the leader instead stops after this time at the latest, and stays down.
pub(super) const SWITCHOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a primary's clean stop waits for session proxies to finish their transactions. Standbys before
/// revision 5 count this time towards `SWITCHOVER_TIMEOUT`, so it must stay well below that.
pub const PROXY_QUIET_TIMEOUT: Duration = Duration::from_secs(2);
const SWITCHOVER_BACKOFF: Duration = Duration::from_secs(30);
/// How long the other standbys hold back if a user has named the successor. By then the leader has started
/// again, unless it cannot write the record.
pub(super) const ONLY_SUCCESSOR_DELAY: Duration = SWITCHOVER_TIMEOUT.saturating_add(Duration::from_secs(5));
/// How many bytes the successor may lag when the shutdown begins. It receives the rest during the shutdown.
const MAX_SUCCESSOR_LAG: u64 = 16 << 20;
/// Under heavy load, a successor may lag by more bytes if they are no more than this much time.
const MAX_SUCCESSOR_LAG_MILLIS: u64 = 2000;
/// This is far above `MAX_SUCCESSOR_LAG`, so that the lag that checkpoints cause does not make them start over.
const MAX_LAG_FOR_CHECKPOINTS: u64 = 512 << 20;

/// Returns the view on which a leader decides while it writes checkpoints for a switchover: one in which
/// nobody has asked it to leave. Returns `None` unless it is asked to leave and still serves clients.
///
/// A stop writes a checkpoint, which takes minutes with many dirty pages on a slow disk. That is too long for
/// a switchover: clients cannot write meanwhile, and the peers expect the stop to end within seconds.
pub(super) fn without_leave_request_until_checkpointed(view: &View) -> Option<View> {
    let serves = matches!(&view.postgres, Postgres::Primary(primary) if primary.gate == Gate::Open);
    (view.checkpoints_pending && serves && view.is_asked_to_leave()).then(|| {
        let mut staying = View { terminating: false, ..view.clone() };
        staying.settings.leaving.remove(&view.member.name);
        staying.settings.switchover = None;
        staying.upgrade.offer = None;
        staying.promise.page_damage = None;
        staying
    })
}

/// Whether a user or damaged pages call for a switchover, and a successor is close enough for the checkpoints to
/// begin. They would be of no use hours before the stop.
pub(crate) fn is_request_due(view: &View) -> bool {
    let (RecordView::Known { record, .. }, Postgres::Primary(primary)) = (&view.record, &view.postgres)
    else {
        return false;
    };
    let request = view.settings.switchover_in(record.epoch);
    let is_wanted = |name| view.wants_to_leave_for_damage() || request.is_some_and(|it| it.allows(name));
    let peers = view.peers.values().map(|peer| &peer.announcement).filter(|said| has_all_slots(view, said));
    peers.filter(|said| said.volume.fault.is_none()).map(|said| &said.member).any(|member| {
        is_wanted(&member.name) && lag(primary, member).is_some_and(|lag| lag <= MAX_LAG_FOR_CHECKPOINTS)
    })
}

/// How many bytes of WAL `member` has left to receive or to replay, if the leader knows.
fn lag(primary: &Primary, member: &MemberId) -> Option<u64> {
    let sender = primary.walsenders.get(&member.incarnation)?;
    sender.flushed.iter().chain(&sender.replayed).map(|at| primary.flushed.0.saturating_sub(at.0)).max()
}

/// Whether a requested switchover waits because `member` has too much WAL left to receive or to replay.
pub fn lags_for_switchover(primary: &Primary, member: &MemberId) -> bool {
    let is_recent = primary.walsenders.get(&member.incarnation).is_some_and(replays_recent_wal);
    lag(primary, member).is_some_and(|lag| lag > allowed_lag(is_recent))
}

fn replays_recent_wal(sender: &Walsender) -> bool {
    sender.replay_lag_millis.is_some_and(|millis| millis <= MAX_SUCCESSOR_LAG_MILLIS)
}

/// A burst of WAL is recent too, but takes longer to replay than to write. So the bytes stay limited.
fn allowed_lag(is_recent: bool) -> u64 {
    if is_recent { MAX_LAG_FOR_CHECKPOINTS } else { MAX_SUCCESSOR_LAG }
}

/// Chooses a successor among the standbys that have received nearly all WAL. Except in asynchronous mode, the
/// successor must be in the electorate. If `only` is given, no other member qualifies.
///
/// A standby with a lot of WAL left to replay would keep clients waiting. So it ranks last, whatever its
/// priority, and qualifies only if the leader's pod is terminating or the switchover has already begun.
fn best_standby<'a>(
    ctx: &DecisionContext<'a>,
    primary: &Primary,
    only: Option<&MemberName>,
) -> Option<&'a Announcement> {
    let newest = ctx.record().current_electorate()?;
    let settings = &ctx.view.settings;
    let is_decided = ctx.view.terminating || ctx.record().handover.is_some();
    let is_near = |sender: &Walsender, at: Lsn| {
        primary.flushed.0.saturating_sub(at.0) <= allowed_lag(replays_recent_wal(sender))
    };
    let has_backlog = |member: &MemberId| {
        let sender = primary.walsenders.get(&member.incarnation);
        sender.is_some_and(|sender| sender.replayed.is_some_and(|at| !is_near(sender, at)))
    };
    let able = ctx.fresh_peers().filter(|said| {
        (newest.members.contains(&said.member) || ctx.record().has_lease())
            && only.is_none_or(|only| *only == said.member.name)
            && !said.terminating
            // A standby that has not yet seen its new stream would seal as soon as it reads the announcement.
            && (said.streams_from.as_ref() == Some(ctx.me()) || ctx.record().handover.is_some())
            && (said.volume.fault.is_none()
                || (ctx.view.terminating && !said.volume.is_disabled())
                || !ctx.holds(Rule::FaultyIsNoSuccessor))
            && !settings.is_leaving(&said.member.name)
            && ctx.may_lead(&said.member.name)
            && said.sealed_below <= ctx.epoch()
            && (is_decided || !has_backlog(&said.member))
            && primary.walsenders.get(&said.member.incarnation).is_some_and(|sender| {
                sender.streaming && sender.flushed.is_some_and(|at| is_near(sender, at))
            })
    });
    able.min_by_key(|&said| {
        let (name, lacks_slot) = (&said.member.name, !has_all_slots(ctx.view, said));
        (
            said.volume.fault.is_some(),
            lacks_slot,
            has_backlog(&said.member),
            Reverse(settings.priority(name)),
            name.ordinal(),
            name,
        )
    })
}

/// The best standby, if it has all logical slots. A leader whose pod is terminating cannot wait for them.
fn find_successor(
    ctx: &DecisionContext<'_>,
    primary: &Primary,
    only: Option<&MemberName>,
) -> Option<MemberName> {
    let best = best_standby(ctx, primary, only)?;
    (ctx.view.terminating || has_all_slots(ctx.view, best)).then(|| best.member.name.clone())
}

fn wait_for_successor(ctx: &mut DecisionContext<'_>, primary: &Primary, only: Option<&MemberName>) {
    match best_standby(ctx, primary, only).and_then(|best| missing_slot(ctx.view, best)) {
        Some(slot) => ctx.because(Reason::SuccessorLacksSlot { slot: slot.clone() }),
        None => ctx.wait_for(Awaited::Successor),
    }
}

/// The switchover that the leader can announce now. A user's request comes first. A leader that has to leave
/// anyway does not wait for the user's choice.
fn plan_handover(ctx: &DecisionContext<'_>, primary: &Primary, must_leave: bool) -> Option<Handover> {
    let requested = ctx.view.settings.switchover_in(ctx.epoch()).and_then(|request| {
        let to = find_successor(ctx, primary, request.to.as_ref())?;
        Some(Handover { to: Some(to), request: Some(request.clone()), to_site: None })
    });
    requested.or_else(|| {
        let to = find_successor(ctx, primary, None).filter(|_| must_leave)?;
        Some(Handover { to: Some(to), request: None, to_site: None })
    })
}

/// How much longer this standby waits before it tries to win, because a user has named another successor. It
/// waits only while the leader's agent is there to start PostgreSQL again.
pub(super) fn delay_for_only_successor(ctx: &DecisionContext<'_>) -> Duration {
    let (record, me) = (ctx.record(), ctx.me());
    let can_resume = ctx.leader_peer().zip(record.leader.as_ref()).is_some_and(|(peer, leader)| {
        ctx.is_fresh(peer) && peer.announcement.boot == leader.boot && !peer.announcement.terminating
    });
    if can_resume && record.handover.as_ref().is_some_and(|handover| handover.holds_back(&me.name)) {
        ONLY_SUCCESSOR_DELAY
    } else {
        Duration::ZERO
    }
}

/// The value of [`Record::switched_over`] after `winner` has taken over from the leader in `record`.
pub(super) fn fulfilled_by(record: &Record, winner: &MemberName) -> Option<SwitchedOver> {
    let is_new = record.leader.as_ref().is_some_and(|leader| leader.name != *winner);
    let request = record.handover.as_ref().and_then(|handover| handover.request.as_ref());
    let fulfilled = request.filter(|request| is_new && request.allows(winner));
    let fulfilled = fulfilled.map(|request| SwitchedOver { epoch: request.epoch, to: winner.clone() });
    fulfilled.or_else(|| record.switched_over.clone())
}

/// Advances a switchover if one is wanted and possible. Returns true if the leader is stopping.
pub(super) fn switch_over(ctx: &mut DecisionContext<'_>, primary: &Primary) -> bool {
    let view = ctx.view;
    let terminating = view.terminating;
    let announced = ctx.record().handover.is_some();
    // Damage may wait for a successor for hours, like a user's request.
    let leaves_for_damage = view.wants_to_leave_for_damage()
        && ctx.holds(Rule::DamagedLeaderLeaves)
        && find_successor(ctx, primary, None).is_some();
    let must_leave = terminating || view.settings.is_leaving(&ctx.me().name) || leaves_for_damage;
    if !(must_leave || announced) {
        // A user's request may wait for hours, and that time must not count towards `SWITCHOVER_TIMEOUT`.
        ctx.memory.switchover_since = None;
        if view.settings.switchover_in(ctx.epoch()).is_none() {
            return false;
        }
    }
    let (now, failed) = (ctx.now, ctx.memory.switchover_failed);
    if !terminating
        && let Some(again) = failed.map(|at| at.after(SWITCHOVER_BACKOFF)).filter(|again| now < *again)
    {
        ctx.wait_for(Awaited::NextSwitchover);
        ctx.wake_at(again);
        if announced {
            cancel_switchover(ctx);
        }
        return false;
    }
    let to = ctx.record().handover.as_ref().and_then(|handover| handover.to.as_ref());
    if !terminating && to == Some(&ctx.me().name) {
        // The named successor is already the leader.
        cancel_switchover(ctx);
        return false;
    }
    let since = *ctx.memory.switchover_since.get_or_insert(now);
    let only = ctx.record().handover.as_ref().and_then(Handover::only_successor);
    if announced && (terminating || find_successor(ctx, primary, only).is_some()) {
        ctx.because(Reason::HandingOver);
        ctx.order(ServerAction::Stop { mode: StopMode::Fast });
        return true;
    }
    if announced {
        if now.since(since) >= SWITCHOVER_TIMEOUT {
            ctx.memory.switchover_failed = Some(now);
            cancel_switchover(ctx);
        } else {
            ctx.wake_at(since.after(SWITCHOVER_TIMEOUT));
            wait_for_successor(ctx, primary, only);
        }
        return false;
    }
    if let Some(handover) = plan_handover(ctx, primary, must_leave) {
        if ctx.may_swap() {
            ctx.because(Reason::HandingOver);
            let next = Record { handover: Some(handover), ..ctx.record().clone() };
            ctx.swap(next, Purpose::Handover);
        } else if terminating && now.since(since) >= SWITCHOVER_TIMEOUT {
            ctx.because(Reason::Terminating);
            ctx.order(ServerAction::Stop { mode: StopMode::Fast });
            return true;
        }
        return false;
    }
    if terminating {
        let nobody =
            ctx.electable_peers().next().is_none() || ctx.active_peers().all(|said| said.terminating);
        if nobody || now.since(since) >= SWITCHOVER_TIMEOUT {
            ctx.because(Reason::Terminating);
            ctx.order(RouteAction::Retract);
            ctx.order(ServerAction::Stop { mode: StopMode::Fast });
            return true;
        }
        ctx.wake_at(since.after(SWITCHOVER_TIMEOUT));
    }
    let request = view.settings.switchover_in(ctx.epoch()).filter(|_| !must_leave);
    wait_for_successor(ctx, primary, request.and_then(|request| request.to.as_ref()));
    false
}

/// Empties the write route of a stopped, terminating member if no successor will replace it, because the pod stays
/// while the route points to it (K3). The retraction that comes with the stop is not enough: the driver drops it
/// during another API call, and a named successor may terminate before it has published its own route.
pub(super) fn retract_abandoned_route(ctx: &mut DecisionContext<'_>) {
    let (view, record) = (ctx.view, ctx.record());
    let has_no_successor = record.handover.is_none() && record.leader.as_ref().is_some_and(|it| it.stopped);
    if view.terminating
        && matches!((&view.postgres, &view.route), (Postgres::Stopped(_), Route::Here { .. }))
        && (has_no_successor || view.is_cluster_ending())
    {
        ctx.order(RouteAction::Retract);
    }
}

fn cancel_switchover(ctx: &mut DecisionContext<'_>) {
    if ctx.may_swap() {
        let next = Record { handover: None, ..ctx.record().clone() };
        ctx.swap(next, Purpose::Handover);
    }
}
