//! The decisions of the member that the record names as the leader (§4 "every start as primary").
//!
//! The member starts PostgreSQL as a primary only if two things hold. It has just won a swap, and so holds a
//! fence token. And PostgreSQL's control file shows the timeline that the record names.
//!
//! That swap need not be part of an election. Suppose that the leader's PostgreSQL has stopped, and no
//! standby has taken over. Then the leader raises the epoch in the record, and this swap gives it the token.
//!
//! The member may do this only if it is sure that none of its older lives still leads. Suppose that its pod
//! was replaced by one on another node. Then PostgreSQL may still be running on the old node. And a later
//! life must be sure that its volume has lost no WAL (`shortened_log.rs`).
//!
//! A member that may not start as a primary starts as a standby. To lead again, it must win an election and
//! be promoted to a new timeline.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::action::{Purpose, RouteAction, ServerAction, StopMode};
use crate::decision::Reason;
use crate::promise::Bootstrap;
use crate::record::{LeaderId, Record};
use crate::rules::Rule;
use crate::types::MemberId;
use crate::view::{Gate, Postgres, Route, Standby, Stopped};
use crate::wait_reasons::Awaited;

use super::asynchronous;
#[cfg(any(test, feature = "switchable-rules"))]
use super::broken_rules::start_without_authority;
use super::campaign;
use super::context::{DecisionContext, names_for};
use super::faulty_volume;
use super::leader;
use super::shortened_log;
use super::standby::order_start;
use super::suspicion::PROMOTION_TIMEOUT;
use super::switchover;

/// How long a crashed leader waits for its standbys to elect a successor before it restarts.
const CRASH_GRACE: Duration = Duration::from_secs(1);
/// Used instead of `CRASH_GRACE` when enough standbys are already sealed to elect a successor.
const ELECTION_GRACE: Duration = Duration::from_secs(3);
/// How long a standby's seal may wait for one slow WAL record, before its PostgreSQL is restarted.
pub const MAX_SEAL_PATIENCE: Duration = Duration::from_secs(120);

pub(super) fn decide_as_recorded_leader(ctx: &mut DecisionContext<'_>) {
    let view = ctx.view;
    if !matches!(view.postgres, Postgres::Primary(_)) {
        ctx.memory.names_in_force = None;
        ctx.memory.changes_names_since = None;
        ctx.memory.gate_opened = false;
        ctx.memory.standbys.clear();
    }
    match &view.postgres {
        Postgres::Primary(primary) => {
            let leads = ctx.names_this_life()
                && primary.timeline == ctx.record().timeline
                && ctx.record().leader.as_ref().is_some_and(|leader| !leader.stopped);
            if leads {
                leader::serve_as_leader(ctx, primary);
            } else {
                ctx.because(Reason::Superseded { epoch: ctx.epoch() });
                ctx.order(ServerAction::Stop { mode: StopMode::Immediate });
            }
        }
        Postgres::Unknown { why } => ctx.because(Reason::PostgresUnknown { why: why.clone() }),
        Postgres::Busy { with } => ctx.because(Reason::PostgresBusy { with: with.clone() }),
        Postgres::Starting => ctx.wait_for(Awaited::Recovery),
        Postgres::Absent => ctx.wait_for(Awaited::HumanForLostData),
        Postgres::Stopped(stopped) => decide_while_stopped(ctx, stopped),
        Postgres::Standby(standby) => decide_in_recovery(ctx, standby),
    }
}

/// Whether this life holds a fence token for the record's epoch and may still use it.
///
/// The member must not use the token in three cases:
/// - It has already led in this epoch. Every successful swap yields a token, even one that only renews the
///   lease. Suppose that the leader sends a renewal, and then its PostgreSQL goes down. The leader tells its
///   peers to elect a successor. Then the response to the renewal arrives. If the member started PostgreSQL
///   with that token, there could be two primaries.
/// - It sealed itself while it waited for the response to its swap. With that seal it promised to acknowledge
///   nothing of this epoch, and the next election may rely on the promise (I2).
/// - A major upgrade has begun in this epoch. A primary would change the files of the converted copies (§11).
fn holds_token(ctx: &DecisionContext<'_>) -> bool {
    let bound = !ctx.holds(Rule::SealBindsToken) || ctx.view.promise.sealed_below <= ctx.epoch();
    let fresh = ctx.memory.led < Some(ctx.epoch()) || !ctx.holds(Rule::StartOnce);
    ctx.names_this_life()
        && bound
        && fresh
        && ctx.record().upgrade.is_none()
        && ctx.memory.won.as_ref().is_some_and(|token| token.epoch() == ctx.epoch())
}

/// Whether the fence token may still arrive. A watch can show this member as the leader before the response
/// to its swap arrives. The member must then wait. If it sealed itself instead, it would void the token and
/// force another election. If it told its peers to elect a successor, there could be two leaders.
fn awaits_token(ctx: &DecisionContext<'_>) -> bool {
    ctx.view.swapping
        && ctx.names_this_life()
        && ctx.memory.led < Some(ctx.epoch())
        && ctx.holds(Rule::WaitForProof)
}

fn decide_while_stopped(ctx: &mut DecisionContext<'_>, stopped: &Stopped) {
    let (view, now, record) = (ctx.view, ctx.now, ctx.record());
    let since = *ctx.memory.down_since.get_or_insert(now);
    ctx.memory.acting = None;
    let completed = stopped.timeline == record.timeline
        && !view.promise.rewinding
        && view.promise.bootstrap != Bootstrap::Empty;
    if holds_token(ctx) && completed && !view.terminating {
        if faulty_volume::is_late(ctx) {
            ctx.wait_for(Awaited::Volume);
        } else if asynchronous::lease_is_over(ctx) {
            // The swap's response came so late that the lease from that swap has expired. Swap again.
            raise_epoch(ctx);
        } else {
            start_primary(ctx);
        }
        return;
    }
    if ctx.memory.starting_primary.take() == Some(record.epoch) {
        ctx.memory.start_failed = true;
    }
    #[cfg(any(test, feature = "switchable-rules"))]
    if !ctx.holds(Rule::StartAsStandby) && completed && ctx.names_this_life() {
        start_without_authority(ctx);
        return;
    }
    if awaits_token(ctx) {
        ctx.wait_for(Awaited::AnsweredSwap);
        return;
    }
    if view.promise.last_epoch > record.epoch {
        ctx.wait_for(Awaited::NewerRecord);
        return;
    }
    let leaving = view.terminating || record.handover.is_some();
    // A clean stop without a switchover or pod termination is a brief restart, which needs no election.
    // So is the change of the image after a major upgrade.
    let is_planned =
        (stopped.clean && stopped.end.is_some() && ctx.names_this_life()) || record.is_in_epoch_of_upgrade();
    let restarting = !leaving && is_planned;
    ctx.out.released = ctx.excludes_older_lives() && !restarting;
    let may_resume = ctx.excludes_older_lives() && shortened_log::may_resume(ctx, stopped);
    // A volume that only looks unused may hold an old record, and the next life would take its seal for a proof.
    let may_seal =
        may_resume && (ctx.names_this_life() || view.promise.bootstrap == crate::Bootstrap::Member);
    if leaving && stopped.clean && stopped.end.is_some() && may_seal {
        ctx.because(Reason::HandingOver);
        if view.promise.sealed_below <= record.epoch {
            ctx.order(ServerAction::Seal { below: record.epoch.next() });
            return;
        }
        if view.terminating {
            record_clean_stop(ctx, since);
        } else if now.since(since) >= switchover::SWITCHOVER_TIMEOUT {
            ctx.memory.switchover_failed = Some(now);
            raise_epoch(ctx);
        } else {
            ctx.wake_at(since.after(switchover::SWITCHOVER_TIMEOUT));
        }
        return;
    }
    if view.terminating {
        ctx.wait_for(Awaited::EndOfPod);
        return;
    }
    // Every start as a primary needs a new epoch, so a server that keeps failing would use up one epoch per
    // attempt. After a failed start, the server therefore starts as a standby, which needs no new epoch.
    if !completed || !may_resume || ctx.memory.start_failed {
        if view.promise.rewinding {
            ctx.wait_for(Awaited::HumanForHalfRewound);
        } else {
            // The promotion or the last start failed, an older process may still run, or WAL may be missing.
            // The member must win an election as a standby.
            order_start(ctx);
        }
        return;
    }
    let due = if restarting { now } else { since.after(time_for_election(ctx)) };
    if now >= due && !restarting && awaits_slow_seals(ctx, since) {
        ctx.wait_for(Awaited::SlowSeals);
    } else if now >= due {
        raise_epoch(ctx);
    } else {
        ctx.wake_at(due);
        ctx.wait_for(Awaited::Standbys);
    }
}

/// How long to wait for the standbys' election, depending on how many of them are sealed. After a recorded clean
/// stop they have had their time, and this member needs no crash recovery.
fn time_for_election(ctx: &DecisionContext<'_>) -> Duration {
    let record = ctx.record();
    if record.current_electorate().is_none_or(|newest| newest.members.is_empty())
        || record.leader.as_ref().is_some_and(|leader| leader.stopped)
    {
        return Duration::ZERO;
    }
    let sealed: BTreeSet<MemberId> = ctx
        .active_peers()
        .filter(|said| said.sealed_below > record.epoch)
        .map(|said| said.member.clone())
        .collect();
    if ctx.satisfies_electorates(&sealed, false, &BTreeSet::new()) { ELECTION_GRACE } else { CRASH_GRACE }
}

/// Whether enough standbys for an election are still sealing, or were a moment ago. They are done sooner than this
/// member's crash recovery would be, during which they would not elect.
fn awaits_slow_seals(ctx: &mut DecisionContext<'_>, down_since: crate::types::Instant) -> bool {
    let epoch = ctx.epoch();
    let coming = ctx.active_peers().filter(|said| said.sealing || said.sealed_below > epoch);
    let coming: BTreeSet<MemberId> = coming.map(|said| said.member.clone()).collect();
    if ctx.active_peers().any(|said| said.sealing)
        && ctx.satisfies_electorates(&coming, false, &BTreeSet::new())
        && ctx.now.since(down_since) < MAX_SEAL_PATIENCE
    {
        ctx.memory.awaited_seals_at = Some(ctx.now);
    }
    ctx.memory.awaited_seals_at.is_some_and(|at| at >= down_since && ctx.now.since(at) < ELECTION_GRACE)
}

/// Raises the epoch on the same timeline. Safe because this member's WAL has every acknowledged commit (§4).
fn raise_epoch(ctx: &mut DecisionContext<'_>) {
    if faulty_volume::is_late(ctx) {
        ctx.wait_for(Awaited::Volume);
        return;
    }
    if super::site::awaits_listing(ctx) {
        return;
    }
    let sealed = ctx.fresh_peers().map(|said| said.sealed_below).max().unwrap_or_default();
    let epoch = ctx.epoch().next().max(ctx.view.promise.sealed_below).max(sealed);
    ctx.because(Reason::RaisingEpoch { to: epoch });
    let mut next = Record {
        epoch,
        leader: Some(ctx.this_life()),
        handover: None,
        fence_xid: None,
        ..ctx.record().clone()
    };
    next.remember_term(None);
    ctx.swap(next, Purpose::LeadOn);
}

fn start_primary(ctx: &mut DecisionContext<'_>) {
    let Some(fence) = ctx.memory.won.take() else { return };
    let Some(newest) = ctx.record().current_electorate() else { return };
    ctx.memory.acting = Some((ctx.epoch(), ctx.now));
    ctx.memory.authority_at = Some(ctx.now);
    ctx.memory.keeps_gate_closed = true;
    ctx.memory.starting_primary = Some(ctx.epoch());
    let names = names_for(newest);
    ctx.because(Reason::Promoting { epoch: ctx.epoch() });
    leader::retract_for_consumers(ctx);
    ctx.order(ServerAction::StartPrimary { fence, names });
}

/// Records that this leader has stopped cleanly without a successor. A later life with this volume may then
/// lead on any node.
fn record_clean_stop(ctx: &mut DecisionContext<'_>, since: crate::types::Instant) {
    let said = ctx.record().leader.as_ref().is_none_or(|leader| leader.stopped);
    let alone = ctx.record().current_electorate().is_none_or(|newest| newest.members.is_empty());
    // A peer that has ended earlier may have a new pod by now, which needs to hear this member's position.
    let all_end_now = ctx.view.is_cluster_ending()
        && ctx.view.peers.values().all(|peer| peer.announcement.passive || ctx.is_fresh(peer));
    let due = if alone || all_end_now { since } else { since.after(ELECTION_GRACE) };
    if said || !ctx.names_this_life() {
        ctx.wait_for(Awaited::EndOfPod);
    } else if ctx.now >= due && ctx.may_swap() {
        let leader = ctx.record().leader.clone().map(|leader| LeaderId { stopped: true, ..leader });
        let next = Record { leader, ..ctx.record().clone() };
        ctx.swap(next, Purpose::Handover);
    } else {
        ctx.wake_at(due);
    }
}

fn decide_in_recovery(ctx: &mut DecisionContext<'_>, standby: &Standby) {
    let (view, now, record) = (ctx.view, ctx.now, ctx.record());
    if view.terminating {
        ctx.out.released = ctx.excludes_older_lives();
        ctx.because(Reason::Terminating);
        ctx.order(ServerAction::Stop { mode: StopMode::Fast });
        return;
    }
    if holds_token(ctx) {
        promote(ctx, standby);
        return;
    }
    if awaits_token(ctx) {
        ctx.wait_for(Awaited::AnsweredSwap);
        return;
    }
    // Wait only while the promotion is running and making progress. If it has failed, hold a new election.
    if let Some((epoch, at)) = ctx.memory.acting
        && epoch == record.epoch
        && view.promoting
        && let moved_at = view.promotion_moved_at.map_or(at, |moved_at| moved_at.max(at))
        && now.since(moved_at) < PROMOTION_TIMEOUT
    {
        ctx.wake_at(moved_at.after(PROMOTION_TIMEOUT));
        ctx.wait_for(Awaited::Promotion);
        if standby.gate == Gate::Closed && view.route != (Route::Here { epoch }) && view.logical.is_none() {
            // Point the write Service at this pod early, because kube-proxy needs longer to apply the change
            // than the promotion needs to finish. The closed gate rejects clients that arrive too soon.
            ctx.order(RouteAction::Publish { epoch });
        }
        return;
    }
    ctx.memory.acting = None;
    ctx.memory.down_since.get_or_insert(now);
    ctx.out.released = ctx.excludes_older_lives();
    let why = Reason::Waiting { what: Awaited::FreshWin };
    campaign::run_campaign(ctx, standby, Some(why));
}

/// Promotes this standby, at most once per fence token, and only if its WAL still ends where it did at the
/// election (§4 steps 6 and 7).
fn promote(ctx: &mut DecisionContext<'_>, standby: &Standby) {
    let record = ctx.record();
    if standby.upstream.is_some() || standby.streaming {
        ctx.memory.won = None;
        ctx.wait_for(Awaited::ElectionAfterStream);
        return;
    }
    let Some(end) = standby.end else {
        ctx.because(Reason::WaitingForEndOfLog);
        return;
    };
    if record.fork_lsn != Some(end.lsn) || end.timeline >= record.timeline {
        ctx.memory.won = None;
        ctx.wait_for(Awaited::ElectionAfterMove);
        return;
    }
    let (Some(fence), Some(newest)) = (ctx.memory.won.take(), record.current_electorate()) else { return };
    ctx.memory.acting = Some((record.epoch, ctx.now));
    ctx.memory.keeps_gate_closed = true;
    ctx.memory.authority_at = Some(ctx.now);
    let names = names_for(newest);
    ctx.because(Reason::Promoting { epoch: record.epoch });
    leader::retract_for_consumers(ctx);
    ctx.order(ServerAction::Promote { fence, timeline: record.timeline, names });
}
