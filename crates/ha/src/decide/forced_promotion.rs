//! A promotion that a human forces with `allowDataLoss` when no election can be won (§1, "not covered").
//!
//! The request names a member and the epoch that the human saw, and is void in any other epoch. Every
//! promotion raises the epoch, so a request is granted at most once. A leader that is still serving voids the
//! request by raising the epoch itself.
//!
//! The named member first waits, in case a normal, safe election succeeds. It refuses the request while
//! another member has a longer log. If it forces its promotion, it notes the data loss in the record.
//!
//! After the promotion, only the new leader's copy is valid: a member with WAL beyond the end of that copy
//! has diverged. Until enough standbys have flushed the first WAL of the new epoch, every election needs the
//! new leader's seal. This keeps a second failover from losing the new leader's commits.
//!
//! See the tests `forced_*` and the simulator's mutations `force-*`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::action::Purpose;
use crate::announcement::Condition;
use crate::decision::{Reason, Refusal};
use crate::electorate::Electorate;
use crate::promise::Bootstrap;
use crate::record::{DataLoss, Record};
use crate::rules::Rule;
use crate::settings::Forced;
use crate::types::{Lsn, MemberId, Position};
use crate::view::Standby;
use crate::volume::Fault;

use super::context::DecisionContext;
use super::new_term::new_electorate;
use super::votes::Vote;

/// How long the member named in the request waits, to give a safe election a chance. It may wait twice.
///
/// Normally a member seals only if enough peers suspect the leader, too. If too few do, the named member
/// waits this long and then seals anyway. After that, it waits this long again for the seals of its peers.
/// It forces its promotion only if they still do not elect it.
const SAFE_ELECTION_TIME: Duration = Duration::from_secs(3);

/// Whether a human has forced this member to lead in the current epoch, and the member accepts.
pub(super) fn is_requested(ctx: &mut DecisionContext<'_>, standby: &Standby) -> bool {
    let Some(forced) = ctx.view.settings.forced.clone() else { return false };
    let epoch = ctx.epoch();
    if forced.member != ctx.me().name || !is_for_this_epoch(ctx, &forced) {
        ctx.memory.forced_since = None;
        return false;
    }
    if let Some(refusal) = refusal(ctx, standby) {
        if refusal == Refusal::LeaderServes {
            ctx.memory.force_refused = Some(epoch);
        }
        ctx.memory.forced_since = None;
        ctx.because(Reason::ForceRefused { epoch, refusal });
        return false;
    }
    if ctx.memory.forced_since.is_none_or(|(known, _)| known != epoch) {
        ctx.memory.forced_since = Some((epoch, ctx.now));
    }
    ctx.because(Reason::ForceWaits { epoch });
    true
}

fn is_for_this_epoch(ctx: &DecisionContext<'_>, forced: &Forced) -> bool {
    forced.epoch == ctx.epoch() || (!ctx.holds(Rule::ForceOnce) && forced.epoch <= ctx.epoch())
}

fn refusal(ctx: &DecisionContext<'_>, standby: &Standby) -> Option<Refusal> {
    let promise = &ctx.view.promise;
    if !ctx.is_electable()
        || ctx.view.terminating
        || promise.rewinding
        || promise.bootstrap != Bootstrap::Member
    {
        return Some(Refusal::Unfit);
    }
    let epoch = ctx.epoch();
    let leads = ctx.leader_peer().is_some_and(|peer| {
        ctx.now.since(peer.heard_at) <= ctx.view.settings.detection
            && peer.announcement.leads.is_some_and(|leads| leads >= epoch)
    });
    if leads || ctx.memory.force_refused == Some(epoch) {
        return Some(Refusal::LeaderServes);
    }
    let mine = standby.end.unwrap_or(Position {
        timeline: standby.timeline,
        lsn: standby.received.max(standby.replayed).unwrap_or_default(),
    });
    ctx.fresh_peers()
        .filter(|said| ctx.may_lead(&said.member.name) && !said.terminating)
        .filter(|said| !matches!(said.volume.fault, Some(Fault::Stalled | Fault::IoError)))
        // A standby that admits no clients announces `Starting`, but with its position.
        .filter(|said| matches!(said.condition, Condition::Standby | Condition::Starting))
        .filter_map(|said| {
            let told = said.timeline.zip(said.flushed).map(|(timeline, lsn)| Position { timeline, lsn });
            let is_damaged =
                said.volume.fault == Some(Fault::WalDamaged) && ctx.holds(Rule::ForceCountsReadable);
            let position =
                said.report.as_ref().filter(|_| !is_damaged).map(|report| report.position).or(told)?;
            Some((said.member.clone(), position))
        })
        .max_by_key(|(_, position)| *position)
        .filter(|(_, position)| *position > mine)
        .map(|(member, position)| Refusal::AnotherHoldsMore { member, position })
}

/// Whether `SAFE_ELECTION_TIME` has passed since the later of accepting the request and sealing.
pub(super) fn others_had_time(ctx: &mut DecisionContext<'_>) -> bool {
    let sealed = ctx.memory.sealed_since.map(|(_, at)| at);
    let Some(since) = ctx.memory.forced_since.map(|(_, at)| at).max(sealed) else { return false };
    let due = since.after(SAFE_ELECTION_TIME);
    ctx.wake_at(due);
    ctx.now >= due
}

/// Requests the swap to become leader. Only this member's copy stays valid, so older electorates are dropped.
pub(super) fn swap_to_win(
    ctx: &mut DecisionContext<'_>,
    mut next: Record,
    votes: &BTreeMap<MemberId, Vote>,
    end: Position,
) {
    rely_on_own_copy(ctx, &mut next, votes, end);
    next.may_commit_alone = true;
    let known_bytes = known_lost_bytes(ctx, votes, end.lsn);
    next.data_loss = Some(DataLoss {
        epoch: next.epoch,
        member: ctx.me().clone(),
        kept: end,
        former: ctx.record().leader.as_ref().map(|leader| leader.name.clone()),
        known_bytes,
    });
    ctx.because(Reason::Forcing { epoch: next.epoch, position: end, known_bytes });
    ctx.swap(next, Purpose::Force);
}

pub(super) fn rely_on_own_copy(
    ctx: &DecisionContext<'_>,
    next: &mut Record,
    votes: &BTreeMap<MemberId, Vote>,
    end: Position,
) {
    let electorate = new_electorate(ctx, next, votes, end, 0);
    next.electorates.clear();
    if ctx.holds(Rule::ForceCounts) {
        next.widen(Electorate::new(ctx.me().clone(), BTreeSet::new(), 0));
    }
    next.widen(electorate);
}

/// The bytes between `kept`, the end of this member's log, and the furthest known position in this epoch.
fn known_lost_bytes(ctx: &DecisionContext<'_>, votes: &BTreeMap<MemberId, Vote>, kept: Lsn) -> Option<u64> {
    let leader = ctx.memory.leader_flushed.filter(|(epoch, _)| *epoch == ctx.epoch()).map(|(_, at)| at);
    let recorded = ctx.record().written;
    let others = votes.iter().filter(|(member, _)| *member != ctx.me()).map(|(_, vote)| vote.position.lsn);
    let unreadable = ctx.view.promise.damaged_wal_end.map(|end| end.lsn);
    leader
        .into_iter()
        .chain(recorded)
        .chain(unreadable)
        .chain(others)
        .max()
        .map(|furthest| furthest.0.saturating_sub(kept.0))
}

/// Raises the epoch to void a request for a forced promotion. A leader calls this while it still serves. A
/// request that stayed valid could be granted later, when the promotion would lose more commits.
pub(super) fn end_requested_epoch(ctx: &mut DecisionContext<'_>) {
    let epoch = ctx.epoch();
    if ctx.view.settings.forced.as_ref().is_none_or(|forced| forced.epoch != epoch) || !ctx.may_swap() {
        return;
    }
    ctx.because(Reason::ForceRefused { epoch, refusal: Refusal::LeaderServes });
    let mut next = Record { epoch: epoch.next(), ..ctx.record().clone() };
    next.remember_term(None);
    ctx.swap(next, Purpose::LeadOn);
}
