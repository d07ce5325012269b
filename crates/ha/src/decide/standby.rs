//! The decisions of a member that is not the recorded leader: clone, start and follow (§4 step 10, I11, S7).
//!
//! A member follows only the recorded life of the recorded leader, and only if its own log has not diverged
//! from the leader's. `repair.rs` handles diverged logs.

use std::time::Duration;

use crate::action::{ServerAction, StopMode};
use crate::announcement::Condition;
use crate::decision::Reason;
use crate::promise::Bootstrap;
use crate::types::Instant;
use crate::view::{Postgres, Standby, Stopped, Upstream};
use crate::wait_reasons::Awaited;

use super::context::DecisionContext;
use super::divergence::{Relation, relation};
use super::upstream::{RETRY_INTERVAL, may_follow, serving_leader};
use super::{campaign, faulty_volume, repair};

pub(super) const RESTART_INTERVAL: Duration = Duration::from_secs(1);
/// How long members outside the electorate wait at most for a new leader to open its gate.
const GATE_HEAD_START: Duration = Duration::from_secs(1);
/// How long a terminating standby waits at most for the leader to remove it from the electorate.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn decide_as_standby(ctx: &mut DecisionContext<'_>) {
    let view = ctx.view;
    if let Postgres::Primary(_) = &view.postgres {
        ctx.because(Reason::Superseded { epoch: ctx.epoch() });
        ctx.order(ServerAction::Stop { mode: StopMode::Immediate });
        return;
    }
    ctx.memory.down_since = None;
    if view.terminating && stop_for_termination(ctx) {
        return;
    }
    match &view.postgres {
        Postgres::Primary(_) => {}
        Postgres::Unknown { why } => ctx.because(Reason::PostgresUnknown { why: why.clone() }),
        Postgres::Busy { with } => {
            ctx.because(Reason::PostgresBusy { with: with.clone() });
            if let Some(cause) = ctx.memory.clone_cause.clone() {
                ctx.because(cause);
            }
        }
        Postgres::Starting => {
            if ctx.memory.acting.take().is_some() {
                // PostgreSQL was started as a primary for an epoch that has since ended.
                ctx.because(Reason::Superseded { epoch: ctx.epoch() });
                ctx.order(ServerAction::Stop { mode: StopMode::Immediate });
            }
            if !repair::stop_if_never_consistent(ctx) {
                stop_if_source_is_replaced(ctx);
            }
            ctx.wait_for(Awaited::Recovery);
        }
        Postgres::Absent => clone_leader(ctx),
        Postgres::Stopped(stopped) => start_stopped_standby(ctx, stopped),
        Postgres::Standby(standby) => {
            ctx.memory.acting = None;
            if !ctx.is_passive() && campaign::run_campaign(ctx, standby, None) {
                return;
            }
            follow_leader(ctx, standby);
        }
    }
}

/// Stops a terminating member, after giving the leader time to remove it from the electorate. Returns true if
/// the caller has nothing left to decide.
pub(super) fn stop_for_termination(ctx: &mut DecisionContext<'_>) -> bool {
    let since = ctx.memory.terminating_since.unwrap_or(ctx.now);
    match &ctx.view.postgres {
        Postgres::Standby(_) | Postgres::Starting => {
            // Commits may wait for an older electorate until the leader has removed it from the record.
            let is_listed = !ctx.is_passive()
                && ctx.record().electorates.iter().any(|electorate| electorate.members.contains(ctx.me()));
            // Once the leader of an ending cluster has stopped, no commit or election can need this member.
            let is_over = ctx.view.is_cluster_ending()
                && ctx.leader_peer().is_some_and(|peer| is_no_primary(peer.announcement.condition));
            if is_listed && !is_over && (ctx.now.since(since) < LEAVE_TIMEOUT || leader_is_ending(ctx)) {
                ctx.wake_at(since.after(LEAVE_TIMEOUT));
                return false;
            }
            ctx.because(Reason::Terminating);
            ctx.order(ServerAction::Stop { mode: StopMode::Fast });
            true
        }
        Postgres::Stopped(_) | Postgres::Absent => {
            ctx.wait_for(Awaited::EndOfPod);
            true
        }
        _ => false,
    }
}

/// Whether the leader's pod terminates, and its PostgreSQL has not stopped yet. Its clean stop waits for the commits
/// under way, and these wait for the standbys. The supervisor ends this wait before the grace period is over.
fn leader_is_ending(ctx: &DecisionContext<'_>) -> bool {
    ctx.leader_peer().filter(|peer| ctx.is_fresh(peer)).is_some_and(|peer| {
        let said = &peer.announcement;
        (said.terminating || said.terminates_soon) && !is_no_primary(said.condition)
    })
}

fn is_no_primary(condition: Condition) -> bool {
    matches!(condition, Condition::Stopped | Condition::Empty | Condition::Standby)
}

/// Fills an empty volume from the leader. Once the cluster has had data, initdb never runs again (K15).
pub(super) fn clone_leader(ctx: &mut DecisionContext<'_>) {
    if ctx.view.promise.rewinding {
        // A repair has already removed the old directory, but its new copy is not in place yet.
        repair::clone_anew(ctx);
        return;
    }
    if ctx.view.promise.bootstrap == Bootstrap::Member {
        ctx.wait_for(Awaited::HumanForLostData);
        return;
    }
    if !may_follow(ctx) {
        return;
    }
    match serving_leader(ctx) {
        Some(_) if !super::decoding::may_clone(ctx) => {}
        Some(from) => {
            ctx.because(Reason::Copying { leader: from.member.clone() });
            ctx.order_paced(RETRY_INTERVAL, ServerAction::Clone { from });
        }
        None => ctx.wait_for(Awaited::LeaderToCopy),
    }
}

pub(super) fn start_stopped_standby(ctx: &mut DecisionContext<'_>, stopped: &Stopped) {
    ctx.memory.acting = None;
    if ctx.view.promise.bootstrap == Bootstrap::Unrecorded {
        // Another member became the first leader. This initdb result never served a client, so wipe it.
        ctx.because(Reason::NeverRecorded);
        ctx.order_paced(RETRY_INTERVAL, ServerAction::WipeUnrecorded);
        return;
    }
    if repair::repair_stopped(ctx, stopped) {
        return;
    }
    if waits_for_gate_of_leader(ctx) {
        return;
    }
    if order_start(ctx) {
        repair::count_start(ctx);
    }
}

/// Returns whether a start as a standby was ordered.
pub(super) fn order_start(ctx: &mut DecisionContext<'_>) -> bool {
    if faulty_volume::is_late(ctx) {
        ctx.wait_for(Awaited::Volume);
        return false;
    }
    ctx.because(Reason::StartingAsStandby);
    ctx.order_paced(RESTART_INTERVAL, ServerAction::StartStandby)
}

/// Until this time, members postpone work that does not help the new leader to open its gate.
pub(super) fn leader_opens_first_until(ctx: &DecisionContext<'_>) -> Instant {
    ctx.epoch_seen_at().after(GATE_HEAD_START)
}

/// Whether this member should wait before it starts PostgreSQL. A member outside the electorate waits for up
/// to `GATE_HEAD_START` after it sees a new epoch. This leaves shared disks and CPUs to the new leader while
/// that leader works to open its gate.
///
/// Suppose that the leader is short of standbys: its electorate has fewer `acks` than the settings ask for.
/// Then this member stops waiting as soon as the epoch is committed (§4 step 9). So does a member of the
/// electorate, such as the old leader after a switchover. It waits only if the running standbys suffice.
///
/// An agent that has started in a committed epoch, as in a roll-out, does not wait: that epoch may be days old.
fn waits_for_gate_of_leader(ctx: &mut DecisionContext<'_>) -> bool {
    let record = ctx.record();
    let newest = record.current_electorate();
    let running = ctx.fresh_peers().filter(|said| said.condition == Condition::Standby && !said.backlog);
    let running = running.map(|said| said.member.clone()).collect();
    let needed = newest.is_none_or(|newest| {
        newest.members.contains(ctx.me()) && (record.fence_xid.is_some() || !newest.acknowledged_by(&running))
    });
    let short = newest.is_none_or(|newest| newest.acks < ctx.view.settings.acks);
    let due = leader_opens_first_until(ctx);
    let started_in_epoch = ctx.memory.first_decision_at == Some(ctx.epoch_seen_at());
    if needed || ((short || started_in_epoch) && record.fence_xid.is_some()) || ctx.now >= due {
        return false;
    }
    ctx.wait_for(Awaited::OpenGate);
    ctx.wake_at(due);
    true
}

/// Stops PostgreSQL if it is still recovering from a rewind and the epoch has changed. Until its directory is
/// consistent, a running server cannot switch to a new leader, so it must be restarted or repaired. The stop
/// is delayed, because the server may already have enough WAL to become consistent.
fn stop_if_source_is_replaced(ctx: &mut DecisionContext<'_>) {
    let promise = &ctx.view.promise;
    if promise.catching_up.is_none() || promise.last_epoch >= ctx.epoch() {
        return;
    }
    let due = ctx.epoch_seen_at().after(ctx.view.settings.shrink_after * 3);
    if ctx.now < due {
        ctx.wake_at(due);
        return;
    }
    ctx.because(Reason::Superseded { epoch: ctx.epoch() });
    ctx.order(ServerAction::Stop { mode: StopMode::Immediate });
}

/// Follows the leader. If this log has diverged, ends the stream and repairs the directory instead.
fn follow_leader(ctx: &mut DecisionContext<'_>, standby: &Standby) {
    if !may_follow(ctx) {
        return;
    }
    let record = ctx.record();
    let Some(leader) = record.leader.as_ref() else { return };
    if faulty_volume::repairs_wal(ctx, standby) || repair::needs_removed_wal(ctx, standby) {
        return;
    }
    let serving = serving_leader(ctx);
    if let Some(upstream) = &standby.upstream {
        let same_life = upstream.member == leader.member() && upstream.boot == leader.boot;
        if same_life && upstream.epoch == record.epoch {
            if repair::has_diverged_for_long(ctx, standby) {
                ctx.because(Reason::WaitingForEndOfLog);
                ctx.order(ServerAction::Seal { below: record.epoch });
                return;
            }
            let moved = serving.filter(|now| now.address != upstream.address);
            ctx.because(Reason::Following { leader: leader.member(), epoch: record.epoch });
            if let Some(upstream) = moved {
                ctx.order(ServerAction::Follow { upstream });
            } else {
                faulty_volume::repair_pages(ctx);
            }
            return;
        }
        // Same leader and timeline, but a new life or epoch: the log has not forked, so just follow.
        if upstream.member == leader.member() && standby.timeline == record.timeline {
            if let Some(upstream) = serving {
                follow_upstream(ctx, upstream);
            }
            return;
        }
        // `Seal` ends the stream from the previous leader. This member then acknowledges nothing of the old
        // epoch. Its log also stops growing, so the agent can find the end of the log.
        ctx.because(Reason::Superseded { epoch: record.epoch });
        ctx.order(ServerAction::Seal { below: record.epoch });
        return;
    }
    let Some(upstream) = serving else {
        ctx.wait_for(Awaited::LeaderServes);
        return;
    };
    if standby.timeline == record.timeline {
        follow_upstream(ctx, upstream);
        return;
    }
    let Some(end) = standby.end else {
        ctx.because(Reason::WaitingForEndOfLog);
        return;
    };
    match relation(record, end) {
        Relation::InLine => follow_upstream(ctx, upstream),
        Relation::Ahead => ctx.wait_for(Awaited::RecordOfTimeline),
        // A rewind needs all WAL to be replayed, so let the running server finish its replay first.
        Relation::Diverged if standby.has_backlog() => ctx.wait_for(Awaited::Recovery),
        Relation::Diverged => repair::repair_diverged(ctx, end),
    }
}

fn follow_upstream(ctx: &mut DecisionContext<'_>, upstream: Upstream) {
    ctx.because(Reason::Following { leader: upstream.member.clone(), epoch: upstream.epoch });
    ctx.order(ServerAction::Follow { upstream });
}
