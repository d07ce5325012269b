//! Decides whether this member and enough peers suspect that the recorded leader no longer leads
//! (§4 steps 1 and 2).
//!
//! A suspicion is not binding: the member announces it and withdraws it at the leader's next sign of life. A
//! member seals itself only when the members that suspect the leader or are sealed could win an election.
//! So if an election needs several seals, a single isolated member cannot disturb a healthy cluster (test
//! `a_lonely_suspicion_seals_nothing`).

use std::collections::BTreeSet;
use std::time::Duration;

use crate::decision::Reason;
use crate::record::Record;
use crate::rules::Rule;
use crate::self_report::older_life_may_lead;
use crate::types::{Epoch, MemberId};
use crate::view::Postgres;

use super::context::DecisionContext;
use super::upgrade;

/// How long a live leader may take for a switchover or a promotion. For a promotion, the time starts again
/// whenever the promotion makes progress, because it may have a lot of WAL to replay.
pub(super) const PROMOTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns why this member suspects the leader, if it does. Also remembers the leader's last sign of life.
pub(super) fn suspect_leader(ctx: &mut DecisionContext<'_>) -> Option<Reason> {
    let (record, now) = (ctx.record(), ctx.now);
    let leader = record.leader.as_ref()?;
    if upgrade::awaits_first_start(ctx) {
        return None;
    }
    if let Some(peer) = ctx.leader_peer() {
        let said = &peer.announcement;
        let current = said.record_epoch >= record.epoch;
        // The recorded life no longer leads: it has given up its term, or a later life is running.
        if current && (said.released || said.boot != leader.boot) && ctx.is_fresh(peer) {
            return Some(Reason::LeaderReleased);
        }
        if peer.refused {
            return Some(Reason::LeaderSilent { millis: millis(now.since(peer.heard_at)) });
        }
        let leads = said.leads.is_some_and(|epoch| epoch >= record.epoch);
        if leads && record.handover.is_some() {
            // The leader writes its last checkpoints while it still serves. They do not count towards its stop.
            ctx.memory.switchover_since = ctx.memory.switchover_since.max(Some(peer.heard_at));
        }
        let excused =
            |since: Option<crate::types::Instant>| since.is_some_and(|at| now.since(at) < PROMOTION_TIMEOUT);
        let at_work = excused(ctx.memory.epoch_seen.map(|(_, at)| at))
            || (record.handover.is_some() && excused(ctx.memory.switchover_since))
            || upgrade::excuses_leader(ctx)
            || said.promotion_moved_at.is_some_and(|at| said.sent_at.since(at) < PROMOTION_TIMEOUT);
        if said.boot == leader.boot && current && (leads || at_work) {
            ctx.memory.leader_alive_at = ctx.memory.leader_alive_at.max(Some(peer.heard_at));
        }
    }
    if let Postgres::Standby(standby) = &ctx.view.postgres {
        let from_leader = standby
            .upstream
            .as_ref()
            .is_some_and(|upstream| upstream.member == leader.member() && upstream.boot == leader.boot);
        if from_leader && standby.streaming {
            ctx.memory.leader_alive_at = ctx.memory.leader_alive_at.max(standby.received_at);
        } else if from_leader && switches_over_to_successor(record) {
            return Some(Reason::LeaderReleased);
        }
    }
    let heard = ctx.memory.leader_alive_at.unwrap_or(now);
    let silence = now.since(heard);
    if silence >= ctx.view.settings.detection {
        return Some(Reason::LeaderSilent { millis: millis(silence) });
    }
    ctx.wake_at(heard.after(ctx.view.settings.detection));
    None
}

/// Whether the leader has named a successor and is about to stop. A standby then suspects the leader as soon
/// as the replication stream ends, which is 100 ms before the leader's last process exits. If the stream
/// broke for another reason, the suspicion does no harm, because the switchover is under way anyway.
fn switches_over_to_successor(record: &Record) -> bool {
    record.handover.as_ref().is_some_and(|handover| handover.to.is_some())
}

/// Whether this member and the peers that suspect the leader or are sealed could win an election together.
pub(super) fn is_shared(ctx: &DecisionContext<'_>, epoch: Epoch) -> bool {
    if !ctx.holds(Rule::PreVote) {
        return true;
    }
    let leader_boot = ctx.record().leader.as_ref().map(|leader| leader.boot);
    let mut ready: BTreeSet<MemberId> = BTreeSet::from([ctx.me().clone()]);
    let mut leader_counts = ctx.record().names(ctx.me()) && ctx.excludes_older_lives();
    let mut doubtful = BTreeSet::new();
    if older_life_may_lead(ctx.view) {
        doubtful.insert(ctx.me().clone());
    }
    for said in ctx.active_peers() {
        if said.suspects == Some(epoch) || said.sealed_below > epoch {
            let released = said.released && said.record_epoch >= epoch;
            leader_counts |= ctx.record().names(&said.member) && (released || Some(said.boot) == leader_boot);
            if said.older_life {
                doubtful.insert(said.member.clone());
            }
            ready.insert(said.member.clone());
        }
    }
    for (member, known) in &ctx.memory.reports {
        if known.report.sealed_below > epoch {
            leader_counts |= ctx.record().names(member) && known.of_recorded_life(ctx.record());
            if known.older_life {
                doubtful.insert(member.clone());
            }
            ready.insert(member.clone());
        }
    }
    if !ctx.holds(Rule::DoubtOlderLives) {
        doubtful.clear();
    }
    ctx.satisfies_electorates(&ready, leader_counts, &doubtful)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
