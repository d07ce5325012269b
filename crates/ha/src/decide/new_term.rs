//! Builds the record of a new term: its epoch, its timeline and its electorate (§4 step 5, I11).

use std::collections::{BTreeMap, BTreeSet};

use crate::electorate::Electorate;
use crate::record::Record;
use crate::rules::Rule;
use crate::settings::DurabilityMode;
use crate::types::{MemberId, Position, Timeline};
use crate::view::Standby;

use super::asynchronous;
use super::context::DecisionContext;
use super::divergence::{Relation, relation};
use super::electorate_change::electable_voters;
use super::placement;
use super::votes::{Vote, is_voter};

/// The record of a new term that this member leads. The new timeline forks at `end`, the end of this member's
/// log. The returned record still has the old electorates.
pub(super) fn next_term(
    ctx: &DecisionContext<'_>,
    standby: &Standby,
    votes: &BTreeMap<MemberId, Vote>,
    end: Position,
) -> Record {
    let record = ctx.record();
    let promise = &ctx.view.promise;
    let epoch = votes
        .values()
        .map(|vote| vote.sealed_below)
        .chain([record.epoch.next(), promise.sealed_below])
        .max()
        .unwrap_or(record.epoch.next());
    let timeline = new_timeline(ctx, votes, standby);
    let mut next = Record {
        epoch,
        leader: Some(ctx.this_life()),
        timeline,
        fork_lsn: Some(end.lsn),
        handover: None,
        switched_over: super::switchover::fulfilled_by(record, &ctx.me().name),
        fence_xid: None,
        lease_millis: asynchronous::lease_millis(ctx),
        written: asynchronous::lease_millis(ctx).map(|_| end.lsn),
        ..record.clone()
    };
    next.remember_term(Some(end.timeline));
    next
}

/// A timeline above every one that was recorded, that a peer reported, or that this member replayed or wrote
/// a history file for (I11, P11).
fn new_timeline(ctx: &DecisionContext<'_>, votes: &BTreeMap<MemberId, Vote>, standby: &Standby) -> Timeline {
    if !ctx.holds(Rule::UniqueTimelines) {
        return Timeline(standby.timeline.0 + 1);
    }
    let highest = votes
        .values()
        .map(|vote| vote.position.timeline)
        .chain(ctx.view.promise.planted.iter().copied())
        .chain(ctx.view.peers.values().filter_map(|peer| peer.announcement.timeline))
        .chain([ctx.record().highest_timeline(), standby.timeline, ctx.view.promise.last_timeline])
        .max()
        .unwrap_or_default();
    Timeline(highest.0.saturating_add(1))
}

/// The standbys that must flush the new leader's commits (§4 step 5). Usually these are the live peers, so
/// that clients do not wait for dead ones. If those are fewer than `required`, the old electorates' members stay.
/// The number of acknowledgements is never inherited, because it was meant for the old leader's node and zone.
pub(super) fn new_electorate(
    ctx: &DecisionContext<'_>,
    next: &Record,
    votes: &BTreeMap<MemberId, Vote>,
    end: Position,
    required: usize,
) -> Electorate {
    let settings = &ctx.view.settings;
    let me = ctx.me().clone();
    if settings.mode == DurabilityMode::Async {
        return Electorate::new(me, BTreeSet::new(), 0);
    }
    let mut members = live_standbys(ctx, next, votes, end);
    let acks = placement::acks_for(ctx, &members);
    if members.len() < required {
        members.extend(electable_voters(ctx));
    }
    Electorate::new(me, members, acks)
}

/// The peers that can flush the new leader's commits at once.
fn live_standbys(
    ctx: &DecisionContext<'_>,
    next: &Record,
    votes: &BTreeMap<MemberId, Vote>,
    end: Position,
) -> BTreeSet<MemberId> {
    let settings = &ctx.view.settings;
    ctx.fresh_peers()
        .filter(|said| !said.terminating && !settings.is_leaving(&said.member.name))
        .filter(|said| ctx.may_lead(&said.member.name) && !said.volume.is_disabled())
        // Keep only the peers whose WAL is a prefix of the new leader's. Any other peer needs a rewind
        // first, and a rewind normally waits until the epoch is committed. So that peer could not help to
        // commit the epoch (I12).
        //
        // A peer's vote says where its WAL ends. If a peer has not voted yet but already suspects the old
        // leader, it is about to seal, so use the WAL position in its announcement instead. Without this, a
        // switchover could leave healthy standbys out: the old leader's seal alone is enough for the
        // election, so this member can win before their votes arrive.
        .filter(|said| match votes.get(&said.member) {
            Some(vote) => relation(next, vote.position) == Relation::InLine,
            None => {
                is_voter(ctx, &said.member)
                    && said.suspects == Some(ctx.epoch())
                    && said.timeline == Some(end.timeline)
                    && said.flushed.is_some_and(|flushed| flushed <= end.lsn)
            }
        })
        .map(|said| said.member.clone())
        .collect()
}
