//! Changes the electorate, the set of standbys whose flush a commit waits for (§6).
//!
//! An election must satisfy every electorate in the record, but a commit waits only for the electorate in
//! `synchronous_standby_names` ("the names"). So a change has three steps (I8, I9):
//!
//! 1. Add the new electorate to the record. A standby may join it only while it streams.
//! 2. Set the names to the new electorate.
//! 3. Remove the old electorates from the record. This step waits until the names are certainly in effect,
//!    and until a quorum of the new electorate has flushed all WAL written before they took effect.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::action::Purpose;
use crate::announcement::{Announcement, Condition};
use crate::decision::Reason;
use crate::electorate::Electorate;
use crate::memory::StreamHealth;
use crate::record::Record;
use crate::rules::Rule;
use crate::settings::DurabilityMode;
use crate::types::{Lsn, MemberId};
use crate::view::{Gate, Primary, Walsender};
use crate::volume::RepairTurn;
use crate::wait_reasons::Awaited;

use super::asynchronous;
use super::context::{DecisionContext, names_for};
use super::{faulty_volume, lone_commits, placement};

/// A joining standby first shows that its stream lasts, because commits would stall if they depended on it.
const MIN_STREAMING_TIME: Duration = Duration::from_secs(1);
/// How many bytes a standby may lag when it joins the electorate. A busy primary writes this much in seconds.
const MAX_LAG_TO_JOIN: u64 = 16 << 20;
/// How far behind the replay of a joining standby may be, if it has more than [`MAX_LAG_TO_JOIN`] left.
const MAX_REPLAY_LAG_TO_JOIN: Duration = Duration::from_secs(5);

/// Remembers the health of each standby's stream, and a flush position read after the names took effect.
pub(super) fn observe_standbys(ctx: &mut DecisionContext<'_>, primary: &Primary) {
    let now = ctx.now;
    for (incarnation, sender) in &primary.walsenders {
        let track = ctx.memory.standbys.entry(*incarnation).or_insert(StreamHealth {
            streaming_since: None,
            mark: primary.flushed,
            healthy_at: now,
        });
        if sender.streaming {
            track.streaming_since.get_or_insert(now);
            if sender.flushed.is_some_and(|flushed| flushed >= track.mark) {
                track.mark = primary.flushed;
                track.healthy_at = now;
            }
        } else {
            track.streaming_since = None;
        }
    }
    for (incarnation, track) in &mut ctx.memory.standbys {
        if !primary.walsenders.contains_key(incarnation) {
            track.streaming_since = None;
        }
    }
    if primary.gate == Gate::Open {
        ctx.memory.gate_opened = true;
    }
    match &mut ctx.memory.names_in_force {
        Some((names, at)) if *names == primary.names => {
            // Take the position only when these names are observed for the second time. The first time, the
            // driver may have read the position before the names took effect.
            at.get_or_insert(primary.flushed);
        }
        other => *other = Some((primary.names.clone(), None)),
    }
}

/// The members of the newest electorate that have flushed up to `at`. Each volume (incarnation) counts only
/// once, even if it has moved from one member to another (I10).
pub(super) fn members_flushed_to(
    ctx: &DecisionContext<'_>,
    primary: &Primary,
    at: Lsn,
) -> BTreeSet<MemberId> {
    let Some(newest) = ctx.record().current_electorate() else { return BTreeSet::new() };
    let mut counted = BTreeSet::new();
    newest
        .members
        .iter()
        .filter(|member| {
            primary
                .walsenders
                .get(&member.incarnation)
                .is_some_and(|sender| sender.flushed.is_some_and(|flushed| flushed >= at))
        })
        .filter(|member| counted.insert(member.incarnation))
        .cloned()
        .collect()
}

/// Whether the older electorates can be removed. The names must list the newest electorate. A quorum of that
/// electorate must have flushed this epoch's first WAL record. If the gate has been open, clients may have
/// committed, so the quorum must also have flushed all WAL written before the names took effect (I8).
fn newest_electorate_suffices(ctx: &DecisionContext<'_>, primary: &Primary) -> bool {
    let Some(newest) = ctx.record().current_electorate() else { return false };
    let names = names_for(newest);
    if primary.names != names {
        return false;
    }
    let at = if !ctx.holds(Rule::CommitOwnEpoch) {
        Lsn(0)
    } else if ctx.memory.gate_opened {
        match &ctx.memory.names_in_force {
            Some((known, Some(at))) if *known == names => (*at).max(primary.first_record),
            _ => return false,
        }
    } else {
        primary.first_record
    };
    newest.acknowledged_by(&members_flushed_to(ctx, primary, at))
}

/// Takes at most one step of a change of the electorate, or commits the epoch by writing `fence_xid` into the
/// record (§4 step 9).
pub(super) fn change_electorate(ctx: &mut DecisionContext<'_>, primary: &Primary) {
    if !ctx.may_swap() {
        return;
    }
    let record = ctx.record();
    let Some(newest) = record.current_electorate() else { return };
    let committed = record.fence_xid.is_some();
    if (!committed || record.electorates.len() > 1) && newest_electorate_suffices(ctx, primary) {
        let fence_xid = record.fence_xid.or(primary.fence_xid);
        if fence_xid.is_some() {
            let next = Record { electorates: vec![newest.clone()], fence_xid, ..record.clone() };
            ctx.because(Reason::ElectorateChange { members: newest.members.len(), acks: newest.acks });
            ctx.swap(next, if committed { Purpose::Narrow } else { Purpose::CommitEpoch });
            return;
        }
    }
    let wanted = wanted_electorate(ctx, primary, newest);
    if wanted != *newest || lone_commits::is_permitted(ctx, record) != record.may_commit_alone {
        // The standbys may only seem slow. Without them, nobody could replace a leader whose volume hangs.
        if faulty_volume::is_late(ctx) && !wanted.members.is_superset(&newest.members) {
            return;
        }
        if primary.names != lone_commits::wanted_names(ctx, primary, newest)
            && ctx.holds(Rule::OneChangeAtATime)
        {
            // Start no new change until the names of the previous one are in effect. Without this, a change
            // from electorate A to B could be undone while PostgreSQL is still about to load B's names. The
            // leader would see A's names, conclude that A suffices, and remove B from the record. Then B's
            // names would take effect: commits would wait for B, but an election would not have to satisfy B.
            ctx.wait_for(Awaited::NamesInForce);
            return;
        }
        let mut next = record.clone();
        if !ctx.holds(Rule::JointChange) {
            next.electorates.clear();
        }
        ctx.because(Reason::ElectorateChange { members: wanted.members.len(), acks: wanted.acks });
        next.widen(wanted);
        ctx.swap(next, Purpose::Widen);
        return;
    }
    change_mode(ctx, primary);
}

/// Switches between quorum and asynchronous mode, which is allowed only while every electorate is empty. In
/// asynchronous mode, also renews the leader's time-limited authority (`lease_millis` in the record).
fn change_mode(ctx: &mut DecisionContext<'_>, primary: &Primary) {
    let record = ctx.record();
    let lease_millis = asynchronous::lease_millis(ctx);
    let alone = record.electorates.iter().all(|electorate| electorate.members.is_empty());
    if record.lease_millis.is_some() != lease_millis.is_some() && alone {
        let written = lease_millis.map(|_| primary.flushed);
        let next = Record { lease_millis, written, ..record.clone() };
        ctx.swap(next, Purpose::Renew);
    } else {
        asynchronous::renew_lease(ctx, primary);
    }
}

/// The electorate that the settings and the current health of the standbys call for.
fn wanted_electorate(ctx: &mut DecisionContext<'_>, primary: &Primary, newest: &Electorate) -> Electorate {
    let settings = &ctx.view.settings;
    let me = ctx.me().clone();
    if settings.mode == DurabilityMode::Async || ctx.record().has_lease() {
        return Electorate::new(me, BTreeSet::new(), 0);
    }
    let now = ctx.now;
    let (mut members, mut present) = (BTreeSet::new(), BTreeSet::new());
    let mut wake = Vec::new();
    for member in &newest.members {
        let said = ctx.fresh_peers().find(|said| said.member.name == member.name);
        let replaced = said.is_some_and(|said| said.member.incarnation != member.incarnation);
        let going =
            said.is_some_and(is_going) || settings.is_leaving(&member.name) || !ctx.may_lead(&member.name);
        let healthy_at = ctx.memory.standbys.get(&member.incarnation).map(|track| track.healthy_at);
        // If this agent has never seen the standby, its absence starts when the agent first saw the epoch.
        let healthy_at = healthy_at.or(ctx.memory.epoch_seen.map(|(_, at)| at)).unwrap_or(now);
        let gone_at = healthy_at.after(settings.shrink_after);
        if !replaced && now < gone_at {
            wake.push(gone_at);
            present.insert(member.clone());
            if !going {
                members.insert(member.clone());
            }
        }
    }
    let required = lone_commits::required_acks(ctx);
    // Commits wait anyway, so a standby need not first show that its stream lasts.
    let is_urgent = members.len() < required;
    for said in ctx.fresh_peers() {
        let member = &said.member;
        let streams = primary.walsenders.get(&member.incarnation);
        let since = ctx.memory.standbys.get(&member.incarnation).and_then(|track| track.streaming_since);
        let eligible = *member != me
            && !newest.members.contains(member)
            && ctx.may_lead(&member.name)
            && !settings.is_leaving(&member.name)
            && !is_going(said)
            // A starting standby without a timeline can neither report its WAL position nor be elected.
            && (said.condition != Condition::Starting || said.timeline.is_some())
            && said.sealed_below <= ctx.epoch();
        if !eligible {
            continue;
        }
        if !ctx.holds(Rule::AddOnlyStreaming) {
            members.insert(member.clone());
            continue;
        }
        let needed = streams.and_then(|sender| streaming_time_to_join(sender, primary.flushed));
        if let Some((since, needed)) = since.zip(needed) {
            let is_harmless = needed == MIN_STREAMING_TIME
                && said.streams_from.as_ref() == Some(&me)
                && can_commit_without(ctx, primary, &members, member, newest.acks);
            if is_urgent || is_harmless || now.since(since) >= needed {
                members.insert(member.clone());
            } else {
                wake.push(since.after(needed));
            }
        }
    }
    for at in wake {
        ctx.wake_at(at);
    }
    if members.len() < required {
        // Under `whenShort: block`, commits must wait for `acks` standbys, so keep the missing members. Those of
        // older electorates return, because only a member that is needed may be repaired before the epoch is committed.
        members.extend(newest.members.iter().cloned().chain(electable_voters(ctx)));
        return Electorate::new(me, members, wanted_acks(ctx, primary, &present, newest.acks));
    }
    let acks = wanted_acks(ctx, primary, &members, newest.acks);
    Electorate::new(me, members, acks)
}

/// How long a standby must have streamed before it joins, or `None` if it lags too much.
///
/// New names end every stream, and a standby reconnects only when it has replayed the WAL that it has. If no other
/// standby can acknowledge, commits wait for that replay.
fn streaming_time_to_join(sender: &Walsender, end: Lsn) -> Option<Duration> {
    let is_near = |at: Lsn| end.0.saturating_sub(at.0) <= MAX_LAG_TO_JOIN;
    if !sender.streaming || !sender.flushed.is_some_and(is_near) {
        return None;
    }
    if sender.replayed.is_none_or(is_near) {
        return Some(MIN_STREAMING_TIME);
    }
    // PostgreSQL reports no more lag than the age of the stream, so a younger stream proves nothing.
    let lag = Duration::from_millis(sender.replay_lag_millis?);
    (lag < MAX_REPLAY_LAG_TO_JOIN).then_some(MAX_REPLAY_LAG_TO_JOIN)
}

/// Whether those of `members` that stream are enough for every commit after `joining` has joined them.
fn can_commit_without(
    ctx: &DecisionContext<'_>,
    primary: &Primary,
    members: &BTreeSet<MemberId>,
    joining: &MemberId,
    current_acks: u32,
) -> bool {
    let mut all = members.clone();
    all.insert(joining.clone());
    let streaming = members.iter().filter(|member| is_streaming(primary, member)).count();
    streaming >= wanted_acks(ctx, primary, &all, current_acks) as usize
}

fn is_streaming(primary: &Primary, member: &MemberId) -> bool {
    primary.walsenders.get(&member.incarnation).is_some_and(|sender| sender.streaming)
}

fn is_going(said: &Announcement) -> bool {
    said.terminating || said.volume.is_disabled() || said.volume.repair == Some(RepairTurn::Taken)
}

/// The other members that the record's electorates name, as far as they may still lead.
pub(super) fn electable_voters<'a>(ctx: &'a DecisionContext<'_>) -> impl Iterator<Item = MemberId> + 'a {
    ctx.record().voters().filter(|it| it.name != ctx.me().name && ctx.may_lead(&it.name)).cloned()
}

/// Only streaming standbys raise the number for the sake of nodes and zones, or a winner would wait for the dead
/// leader. A raised number stays until a standby leaves the electorate, so that a short break of a stream lets no
/// commit stay in one place. It also stays while a restarted agent has not heard where its standbys are.
fn wanted_acks(
    ctx: &DecisionContext<'_>,
    primary: &Primary,
    members: &BTreeSet<MemberId>,
    current: u32,
) -> u32 {
    let streams = |member: &&MemberId| is_streaming(primary, member);
    let raised = current.max(placement::acks_for(ctx, members.iter().filter(streams)));
    let has_heard_all = members.iter().all(|member| ctx.view.peers.contains_key(&member.name));
    if has_heard_all { raised.min(placement::acks_for(ctx, members)) } else { raised }
}
