//! Keeps a volume that has lost WAL between two lives from losing commits that other members hold (§12).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::announcement::Condition;
use crate::decision::Reason;
use crate::memory::Memory;
use crate::promise::Bootstrap;
use crate::rules::Rule;
use crate::settings::WhenShort;
use crate::types::{MemberId, Position};
use crate::view::{Postgres, Stopped, View};
use crate::volume::Fault;

use super::context::DecisionContext;
use super::divergence::fork_from;
use super::votes::Vote;

const WAIT_FOR_VOTERS: Duration = Duration::from_secs(30);
const WAIT_FOR_RUNNING_VOTERS: Duration = Duration::from_secs(120);

/// Whether the recorded leader may start as a primary without an election, as far as its own log is concerned.
pub(super) fn may_resume(ctx: &DecisionContext<'_>, stopped: &Stopped) -> bool {
    let (promise, record) = (&ctx.view.promise, ctx.record());
    // Every later start raises the epoch, so an older state of the volume has no such seal.
    let is_sealed_stop = stopped.end.is_some() && promise.sealed_below > record.epoch;
    let has_never_served = promise.bootstrap == Bootstrap::Unrecorded && !record.shows_a_primary();
    // A standby that is being removed may still have commits that this volume has lost.
    let heeds_voters = ctx.view.settings.when_short == WhenShort::Block
        && record.voters().any(|voter| voter.name != ctx.me().name);
    ctx.names_this_life()
        || is_sealed_stop
        || has_never_served
        || (ctx.electable_peers().next().is_none() && !heeds_voters)
        || record.is_in_epoch_of_upgrade()
        || !(ctx.view.settings.compares_logs && ctx.holds(Rule::LaterLifeIsStandby))
}

/// Notes when this member's log is proven to hold all that it ever acknowledged.
pub(super) fn observe_proof(ctx: &mut DecisionContext<'_>) {
    ctx.memory.is_proven |= ctx.names_this_life() || ctx.view.volume.was_proven;
    let Postgres::Standby(standby) = &ctx.view.postgres else { return };
    // A winner whose server has restarted at a damaged record no longer has the WAL with which it was elected.
    // Its seal stays proven if it reports the true end, which lies behind the damage.
    let reported = standby.end.max(ctx.view.promise.damaged_wal_end);
    if ctx.names_this_life() && reported.is_some_and(|end| Some(end.lsn) < ctx.record().fork_lsn) {
        ctx.memory.is_proven = false;
    }
    if ctx.memory.is_proven || !standby.streaming {
        return;
    }
    let epoch = ctx.epoch();
    if ctx.memory.proof_target.is_none_or(|(of, _)| of != epoch) {
        ctx.memory.proof_target = ctx.memory.leader_flushed.filter(|(of, _)| *of == epoch);
    }
    let follows = standby.upstream.as_ref().is_some_and(|upstream| upstream.epoch == epoch);
    let reached = standby.received.max(standby.replayed);
    ctx.memory.is_proven = follows && ctx.memory.proof_target.is_some_and(|(_, at)| reached >= Some(at));
}

/// A stopped server reports only a sealed stop, which is a proof of its own.
pub(super) fn is_unproven(memory: &Memory, view: &View) -> bool {
    !memory.is_proven
        && matches!(view.postgres, Postgres::Standby(_))
        && memory.rules.hold(Rule::UnprovenSeals)
}

/// Whether an election treats unproven seals differently from others.
pub(super) fn needs_proofs(ctx: &DecisionContext<'_>) -> bool {
    ctx.view.settings.compares_logs && !ctx.record().is_in_epoch_of_upgrade()
}

/// Whether a candidate that needs an unproven seal still waits for a voter whose log may end after `end`.
///
/// To a member, a volume that has gone back looks like any restart, so only the other voters can reveal the loss.
/// Under `whenShort: block`, the wait therefore ends only when they have reported, or when a human forces a promotion.
pub(super) fn awaits_voters(
    ctx: &mut DecisionContext<'_>,
    votes: &BTreeMap<MemberId, Vote>,
    end: Position,
) -> bool {
    let record = ctx.record();
    let is_reading = |voter: &MemberId| ctx.fresh_peers().any(|said| said.member == *voter && said.sealing);
    if record.voters().any(|voter| !votes.contains_key(voter) && is_reading(voter)) {
        // The longest log takes longest to read. The driver ends a search that makes no progress.
        ctx.memory.could_win_since = None;
    }
    let since = *ctx.memory.could_win_since.get_or_insert(ctx.now);
    let is_limited =
        ctx.view.settings.when_short == WhenShort::Continue || !ctx.holds(Rule::AwaitVotersWithoutLimit);
    let (awaited, patience): (BTreeSet<_>, Vec<_>) = record
        .voters()
        .filter(|voter| votes.get(voter).is_none_or(|vote| vote.position > end))
        .filter_map(|voter| Some((voter.name.clone(), patience_for(ctx, voter, is_limited)?)))
        .unzip();
    let Some(patience) = patience.into_iter().max().filter(|_| ctx.holds(Rule::AwaitAllVoters)) else {
        return false;
    };
    if is_limited {
        if ctx.now.since(since) >= patience {
            return false;
        }
        ctx.wake_at(since.after(patience));
    }
    // Users are told to force a member that awaits voters, so only the one with the longest log says that.
    let rivals =
        ctx.fresh_peers().filter(|said| ctx.may_lead(&said.member.name) && !said.volume.is_disabled());
    let longest = rivals.filter_map(|said| Some((votes.get(&said.member)?.position, &said.member))).max();
    ctx.because(match longest.filter(|(position, _)| *position > end) {
        Some((position, member)) => Reason::AnotherIsBetter { member: member.clone(), position },
        None => Reason::AwaitsVoters { voters: awaited.into_iter().collect(), is_limited },
    });
    true
}

/// How long a limited wait lasts. `None` for a voter whose copy is of no use. A limited wait also skips one that
/// could not take over in that time.
fn patience_for(ctx: &DecisionContext<'_>, voter: &MemberId, is_limited: bool) -> Option<Duration> {
    if voter.name == ctx.me().name {
        return None;
    }
    let Some(said) = ctx.fresh_peers().find(|said| said.member.name == voter.name) else {
        return Some(WAIT_FOR_VOTERS);
    };
    let is_usable = said.member == *voter
        && said.is_of(ctx.record())
        && said.condition != Condition::Empty
        && !said.volume.unusable
        && said.volume.fault != Some(Fault::WalDamaged);
    let is_held_up = said.passive || said.volume.is_disabled();
    let runs = matches!(said.condition, Condition::Starting | Condition::Standby);
    (is_usable && !(is_limited && is_held_up)).then_some(if runs {
        WAIT_FOR_RUNNING_VOTERS
    } else {
        WAIT_FOR_VOTERS
    })
}

/// Asynchronous mode: whether a leader that `maxLag` bars has given the others enough time to take over.
pub(super) fn has_outwaited_bar(ctx: &mut DecisionContext<'_>, end: Position) -> bool {
    let record = ctx.record();
    // On another node, the missing WAL may be on the old one. A human decides about that.
    let has_stayed = record.leader.as_ref().is_some_and(|leader| leader.node == ctx.view.node);
    let could_resume =
        record.names(ctx.me()) && has_stayed && ctx.excludes_older_lives() && end.timeline == record.timeline;
    let Some((millis, (_, since))) =
        record.lease_millis.zip(ctx.memory.sealed_since).filter(|_| could_resume)
    else {
        return false;
    };
    let due = since.after(Duration::from_millis(millis.saturating_mul(2)));
    ctx.wake_at(due);
    ctx.now >= due
}

/// Whether the leader has WAL that this member wrote as a primary and no longer has. The member's pages may then
/// be newer than its log.
pub(super) fn lacks_own_wal(view: &View) -> bool {
    let (Postgres::Standby(standby), Some(record)) = (&view.postgres, view.newest_record()) else {
        return false;
    };
    let fork = view.promise.wrote.and_then(|timeline| fork_from(record, timeline));
    view.promise.system_identifier == record.system_identifier
        && standby.end.zip(fork).is_some_and(|(end, fork)| end < fork)
}
