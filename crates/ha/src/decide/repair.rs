//! Repairs a data directory that cannot follow the leader, by a rewind or a new clone (§4 step 10, I12).
//!
//! A directory cannot follow if its log has diverged, or if it needs WAL that the leader has removed. The WAL
//! archive may still have that WAL, which is cheaper than any new copy. A copy
//! is never discarded if it may be the last one or if an election depends on it (S6).

use std::time::Duration;

use crate::action::{ServerAction, ServerActionKind, StopMode};
use crate::announcement::Condition;
use crate::decision::Reason;
use crate::memory::Repair;
use crate::record::LeaderId;
use crate::rules::Rule;
use crate::types::{Lsn, MemberName, Position};
use crate::view::{Standby, Stopped, Upstream};
use crate::wait_reasons::Awaited;

use super::context::DecisionContext;
use super::decoding::may_clone;
use super::divergence::{Relation, agreement, relation};
use super::upstream::{RETRY_INTERVAL, is_needed, may_follow, serving_leader};

/// Until the new leader has committed its epoch, members begin their rewinds this far apart. That gives each
/// member time to hear that another member has begun to rewind (§4 step 9).
const REWIND_STAGGER: Duration = Duration::from_secs(2);
/// How long a standby must seem to have diverged before it counts as diverged.
const DIVERGENCE_DELAY: Duration = Duration::from_secs(3);
/// After this many failed repairs, the directory is cloned again.
const MAX_REPAIR_ATTEMPTS: u32 = 5;

/// Repairs a stopped directory if necessary. Returns false if the directory should be started as it is.
pub(super) fn repair_stopped(ctx: &mut DecisionContext<'_>, stopped: &Stopped) -> bool {
    let promise = &ctx.view.promise;
    let never_consistent = promise.catching_up.is_some() && ctx.memory.repair_attempts >= MAX_REPAIR_ATTEMPTS;
    if promise.rewinding || is_orphan(ctx) || never_consistent {
        clone_anew(ctx);
        return true;
    }
    match ctx.memory.repair.filter(|(epoch, _)| *epoch == ctx.epoch()) {
        Some((_, Repair::Rewind)) if stopped.clean => {
            let Some(from) = may_follow(ctx).then(|| rewind_source(ctx)).flatten() else {
                // The leader may be lost. Start this copy again, because an election may need it.
                ctx.memory.repair = None;
                return false;
            };
            order_rewind(ctx, from);
        }
        Some((_, Repair::Reclone { diverged })) => {
            let Some(from) = clone_source(ctx) else {
                // A clone is not allowed now. Start this copy again, because an election may need it.
                ctx.memory.repair = None;
                return false;
            };
            order_reclone(ctx, from, diverged);
        }
        Some((_, Repair::ReplaceDamaged)) => {
            ctx.memory.repair = None;
            let Some(from) = clone_source(ctx) else { return false };
            ctx.because(Reason::Copying { leader: from.member.clone() });
            ctx.order(ServerAction::ReplaceDamaged { from });
        }
        _ => return false,
    }
    true
}

/// Replaces an unusable directory with a new clone, as soon as `clone_source` allows that.
pub(super) fn clone_anew(ctx: &mut DecisionContext<'_>) {
    if let Some(from) = clone_source(ctx) {
        order_reclone(ctx, from, true);
    }
}

/// Replaces a copy from before a major upgrade. Its WAL cannot be compared with the leader's, so none is saved.
pub(super) fn replace_former_system(ctx: &mut DecisionContext<'_>) {
    if let Some(from) = clone_source(ctx) {
        order_reclone(ctx, from, false);
    }
}

/// Counts a start of PostgreSQL as a repair attempt if a leader serves and the rewound directory is not yet
/// consistent. Several failed starts mean that this leader cannot make the directory consistent.
pub(super) fn count_start(ctx: &mut DecisionContext<'_>) {
    if ctx.view.promise.catching_up.is_some() && serving_leader(ctx).is_some() {
        ctx.memory.repair_attempts += 1;
    }
}

/// Stops PostgreSQL if the leader has removed the WAL that this rewound directory needs to become consistent.
/// PostgreSQL would request that WAL forever, so the directory must be cloned anew. Returns true if it orders
/// the stop.
pub(super) fn stop_if_never_consistent(ctx: &mut DecisionContext<'_>) -> bool {
    let needs = ctx.view.promise.catching_up.and(ctx.view.rewound_wal_end);
    let removed = needs.zip(leader_wal_begins(ctx)).filter(|(needs, begins)| needs < begins);
    let Some((needs, begins)) = removed else { return false };
    ctx.memory.repair_attempts = MAX_REPAIR_ATTEMPTS;
    explain_clone(ctx, Reason::WalRemoved { needs, begins });
    ctx.order(ServerAction::Stop { mode: StopMode::Immediate });
    true
}

/// Whether this copy was rewound to a leader that was replaced before the copy became consistent. The copy
/// may hold WAL that the new leader lacks, and there is no way to check. So the copy must never stream from
/// the new leader, and is cloned anew as after an unfinished rewind (P12).
fn is_orphan(ctx: &DecisionContext<'_>) -> bool {
    ctx.view.promise.catching_up.is_some_and(|timeline| timeline < ctx.record().timeline)
}

/// Replaces this copy if the leader has removed the WAL that the copy needs next. PostgreSQL would request
/// that WAL forever. Returns true if the caller must not follow the leader.
pub(super) fn needs_removed_wal(ctx: &mut DecisionContext<'_>, standby: &Standby) -> bool {
    if standby.streaming {
        (ctx.memory.repair_attempts, ctx.memory.cannot_follow_since) = (0, None);
        ctx.memory.clone_cause = None;
        return false;
    }
    let Some(begins) = leader_wal_begins(ctx) else { return false };
    let known = standby.end.map(|end| end.lsn).or(standby.received.max(standby.replayed));
    let Some(needs) = known.filter(|at| *at < begins) else { return false };
    if let Some(end) = standby.end {
        // A former primary that returns late may hold the only copy of its last commits.
        let diverged = relation(ctx.record(), end) != Relation::InLine;
        if let Some(from) = serving_leader(ctx).filter(|_| ctx.view.may_fetch_wal && !diverged) {
            ctx.because(Reason::FetchingWal);
            ctx.order(ServerAction::FetchWal { from });
        } else {
            explain_clone(ctx, Reason::WalRemoved { needs, begins });
            replace_copy(ctx, diverged);
        }
        return true;
    }
    // The WAL files may hold more than was replayed. Seal first, because sealing finds the end of the log.
    ctx.because(if ctx.view.may_fetch_wal { Reason::FetchingWal } else { Reason::WaitingForEndOfLog });
    if standby.upstream.is_some() {
        ctx.order(ServerAction::Seal { below: ctx.epoch() });
    }
    true
}

/// Whether this standby has replayed WAL that the leader lacks. PostgreSQL would then request the next WAL
/// forever, and would report now and then that it is streaming. The agent does not read the timeline and the
/// position atomically, so a divergence counts only after it has lasted for `DIVERGENCE_DELAY`.
pub(super) fn has_diverged_for_long(ctx: &mut DecisionContext<'_>, standby: &Standby) -> bool {
    let replayed = standby.replayed.map(|lsn| Position { timeline: standby.timeline, lsn });
    if replayed.is_none_or(|replayed| relation(ctx.record(), replayed) != Relation::Diverged) {
        ctx.memory.diverged_since = None;
        return false;
    }
    let due = ctx.memory.diverged_since.get_or_insert(ctx.now).after(DIVERGENCE_DELAY);
    if ctx.now < due {
        ctx.wake_at(due);
    }
    ctx.now >= due
}

pub(super) fn leader_wal_begins(ctx: &DecisionContext<'_>) -> Option<Lsn> {
    serving_leader(ctx)?;
    ctx.leader_peer()?.announcement.wal_begins
}

/// Rewinds or replaces this copy, which holds WAL that the leader lacks.
pub(super) fn repair_diverged(ctx: &mut DecisionContext<'_>, mine: Position) {
    ctx.because(Reason::Diverged { mine });
    // After a rewind, replay starts before the point where the logs forked. The leader must have that WAL.
    let parted = agreement(ctx.record(), mine);
    if let Some((needs, begins)) = parted.zip(leader_wal_begins(ctx)).filter(|(needs, begins)| needs < begins)
    {
        explain_clone(ctx, Reason::WalRemoved { needs, begins });
        replace_copy(ctx, true);
        return;
    }
    if ctx.memory.repair_attempts >= MAX_REPAIR_ATTEMPTS {
        explain_clone(ctx, Reason::RewindFails { times: ctx.memory.repair_attempts });
        replace_copy(ctx, true);
        return;
    }
    if rewind_source(ctx).is_none() {
        ctx.wait_for(Awaited::CommittedEpoch);
        return;
    }
    ctx.memory.repair = Some((ctx.epoch(), Repair::Rewind));
    ctx.order(ServerAction::Stop { mode: StopMode::Fast });
}

/// Keeps the cause for the hours that the clone may take.
fn explain_clone(ctx: &mut DecisionContext<'_>, cause: Reason) {
    ctx.memory.clone_cause = Some(cause.clone());
    ctx.because(cause);
}

/// Stops PostgreSQL, so that a clone can replace this copy.
///
/// The copy is intact, and an election may depend on it. So this member first waits to be removed from the
/// electorate, like any standby that does not stream. That may never happen if the spec says
/// `whenShort: block` and too few other standbys stream. So the clone begins anyway after a timeout, and the
/// driver keeps the old copy until the new copy is complete.
pub(super) fn replace_copy(ctx: &mut DecisionContext<'_>, diverged: bool) {
    if plan_clone(ctx, diverged) {
        ctx.order(ServerAction::Stop { mode: StopMode::Fast });
    }
}

/// Plans the clone of [`replace_copy`] for when PostgreSQL is stopped. Returns false if it is not due yet.
pub(super) fn plan_clone(ctx: &mut DecisionContext<'_>, diverged: bool) -> bool {
    let since = *ctx.memory.cannot_follow_since.get_or_insert(ctx.now);
    let due = since.after(ctx.view.settings.shrink_after * 3);
    if is_counted(ctx) && ctx.now < due {
        ctx.wake_at(due);
        ctx.wait_for(Awaited::LeaderWithoutMe);
    } else if clone_source(ctx).is_some() {
        ctx.memory.repair = Some((ctx.epoch(), Repair::Reclone { diverged }));
        return true;
    }
    false
}

pub(super) fn is_counted(ctx: &DecisionContext<'_>) -> bool {
    ctx.record().electorates.iter().any(|electorate| electorate.members.contains(ctx.me()))
}

/// Whether this member may rewind before the epoch is committed (before the record has a `fence_xid`).
///
/// Members rewind one at a time, so that only one copy is lost if the leader dies meanwhile. The leader does
/// not assign turns, so each member waits for its own time slot, in order of name. Members of the newest
/// electorate go first, because the leader needs them to commit the epoch.
fn may_rewind_before_commit(ctx: &mut DecisionContext<'_>) -> bool {
    let settings = &ctx.view.settings;
    let leader = ctx.record().leader.as_ref().map(LeaderId::member);
    let needs_no_rewind = |name: &MemberName| {
        ctx.fresh_peers()
            .any(|said| said.member.name == *name && (said.leads.is_some() || said.streams_from == leader))
    };
    let before =
        ctx.electable_peers().filter(|name| **name < ctx.me().name && !needs_no_rewind(name)).count();
    let turn = REWIND_STAGGER.saturating_mul(u32::try_from(before).unwrap_or(u32::MAX));
    let due = ctx.epoch_seen_at().after(settings.shrink_after * if is_needed(ctx) { 1 } else { 3 } + turn);
    if ctx.now < due {
        ctx.wake_at(due);
        return false;
    }
    (is_needed(ctx) || ctx.is_electable())
        && ctx.active_peers().all(|said| said.condition != Condition::Cloning)
}

/// Returns the leader if this member may rewind to it. The leader's control file must show the recorded
/// timeline. Also, the epoch must be committed, unless `may_rewind_before_commit` makes an exception (I12).
fn rewind_source(ctx: &mut DecisionContext<'_>) -> Option<Upstream> {
    let upstream = serving_leader(ctx)?;
    if !ctx.holds(Rule::RewindAfterCommit) {
        return Some(upstream);
    }
    let uncommitted = ctx.record().fence_xid.is_none();
    if uncommitted && !may_rewind_before_commit(ctx) {
        return None;
    }
    let ready = ctx.leader_peer().is_some_and(|peer| peer.announcement.rewind_source);
    ready.then_some(upstream)
}

fn order_rewind(ctx: &mut DecisionContext<'_>, from: Upstream) {
    ctx.because(Reason::Rewinding { leader: from.member.clone() });
    if ctx.memory.paced(ServerActionKind::Rewind, ctx.now, RETRY_INTERVAL) {
        // Forget the plan to rewind now, without waiting for the outcome. When PostgreSQL next
        // starts, its log is compared with the leader's again. If the rewind breaks off halfway, the
        // promise still says `rewinding`, and `repair_stopped` replaces the directory with a clone.
        ctx.memory.repair = None;
        ctx.memory.repair_attempts += 1;
        ctx.order(ServerAction::Rewind { from });
    } else {
        ctx.wake_at(ctx.now.after(RETRY_INTERVAL));
    }
}

/// Returns the leader if this member may replace its directory with a clone of the leader.
///
/// The member first waits until another standby streams from the leader, because the old copy will be
/// discarded: when the clone is complete, or earlier if the volume has no room for both. The driver never
/// discards a usable copy early while this member is a standby in an electorate (S6).
///
/// If no other standby streams, the member goes ahead after a timeout, if
/// [`may_clone_from_leader_alone`]. This loses no acknowledged transaction, because
/// the leader's log holds them all.
///
/// Suppose that an election begins during the clone. That is safe, because this member reports no log
/// position until its new copy is consistent (S6).
pub(super) fn clone_source(ctx: &mut DecisionContext<'_>) -> Option<Upstream> {
    if !may_follow(ctx) {
        return None;
    }
    let leader = ctx.record().leader.as_ref().map(LeaderId::member);
    let third = leader.is_some() && ctx.active_peers().any(|said| said.streams_from == leader);
    let due = ctx.epoch_seen_at().after(ctx.view.settings.shrink_after * 3);
    let alone = may_clone_from_leader_alone(ctx) && ctx.now >= due;
    let fresh = ctx.snapshot.confirmed_at.is_some_and(|at| ctx.now.since(at) <= Duration::from_secs(30));
    if !(third || alone) || !fresh {
        if ctx.now < due {
            ctx.wake_at(due);
        }
        ctx.wait_for(Awaited::AnotherCopy);
        return None;
    }
    let source = rewind_source(ctx);
    if source.is_none() {
        ctx.wait_for(Awaited::LeaderToCopy);
    }
    source.filter(|_| may_clone(ctx))
}

/// Whether this copy may be replaced while no other standby streams. Before the epoch is committed, a copy on which
/// an election depends must stay, unless the leader needs this member. Any other may be the leader's only way to a
/// standby, because under `whenShort: block` it does not commit its epoch without one.
pub(super) fn may_clone_from_leader_alone(ctx: &DecisionContext<'_>) -> bool {
    let record = ctx.record();
    record.fence_xid.is_some() || is_needed(ctx) || record.voters().all(|voter| voter != ctx.me())
}

fn order_reclone(ctx: &mut DecisionContext<'_>, from: Upstream, diverged: bool) {
    ctx.because(Reason::Copying { leader: from.member.clone() });
    if ctx.memory.paced(ServerActionKind::Reclone, ctx.now, RETRY_INTERVAL) {
        (ctx.memory.repair, ctx.memory.cannot_follow_since) = (None, None);
        ctx.memory.repair_attempts = 0;
        ctx.order(ServerAction::Reclone { from, diverged });
    } else {
        ctx.wake_at(ctx.now.after(RETRY_INTERVAL));
    }
}
