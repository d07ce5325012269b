//! What a member does about a fault of its own volume (§12).

use std::collections::BTreeSet;

use crate::action::{ServerAction, StopMode};
use crate::announcement::{Announcement, Condition};
use crate::decision::Reason;
use crate::memory::{Memory, Repair};
use crate::promise::Bootstrap;
use crate::rules::{Rule, Rules};
use crate::settings::WhenShort;
use crate::types::MemberId;
use crate::view::{Postgres, Standby, View};
use crate::volume::{Fault, RepairTurn, VolumeNews};
use crate::wait_reasons::Awaited;

use super::context::DecisionContext;
use super::divergence::{Relation, relation};
use super::standby::RESTART_INTERVAL;
use super::{repair, shortened_log};

pub(super) fn own_fault(view: &View, rules: Rules) -> Option<Fault> {
    view.volume
        .fault
        .or(has_damaged_wal(view, rules).then_some(Fault::WalDamaged))
        .or(view.promise.page_damage.map(|_| Fault::PagesDamaged))
}

fn has_damaged_wal(view: &View, rules: Rules) -> bool {
    view.promise.damaged_wal_end.is_some()
        || (rules.hold(Rule::ShortWriterIsDamaged) && shortened_log::lacks_own_wal(view))
}

pub(super) fn news(memory: &Memory, view: &View, repair: Option<RepairTurn>) -> VolumeNews {
    let (fault, promise) = (own_fault(view, memory.rules), &view.promise);
    let is_standby = matches!(view.postgres, Postgres::Standby(_));
    VolumeNews {
        fault,
        steady: is_standby && fault.is_none() && view.volume.is_steady,
        unproven: shortened_log::is_unproven(memory, view),
        unusable: promise.rewinding
            || promise.bootstrap != Bootstrap::Member
            || (promise.catching_up.is_some() && !is_standby),
        repair,
    }
}

/// Whether the volume is too slow just now for a step that would make the cluster depend on it.
pub(super) fn is_late(ctx: &DecisionContext<'_>) -> bool {
    ctx.view.volume.is_late && ctx.holds(Rule::LateVolumeWaits)
}

/// Kills the PostgreSQL of a leader that cannot write, if others can take over. Returns whether it does.
pub(super) fn makes_way(ctx: &mut DecisionContext<'_>) -> bool {
    let Some(fault) = ctx.view.volume.fault else { return false };
    let may_run = !matches!(ctx.view.postgres, Postgres::Stopped(_) | Postgres::Absent);
    if !(may_run && ctx.names_this_life() && ctx.holds(Rule::FaultyLeaderStops) && has_successors(ctx)) {
        return false;
    }
    // Killed processes may stay in the kernel for as long as the volume hangs.
    ctx.out.stands_down = true;
    ctx.memory.won = None;
    ctx.because(Reason::VolumeFaulty { fault });
    ctx.order_paced(RESTART_INTERVAL, ServerAction::Stop { mode: StopMode::Immediate });
    true
}

fn has_successors(ctx: &DecisionContext<'_>) -> bool {
    let steady: BTreeSet<MemberId> = ctx
        .active_peers()
        .filter(|said| (said.volume.steady || !ctx.holds(Rule::SteadySuccessors)) && !said.terminating)
        .map(|said| said.member.clone())
        .collect();
    let electable = steady.iter().filter(|member| ctx.may_lead(&member.name)).count();
    if ctx.record().has_lease() {
        return electable > 0;
    }
    electable > acks_that_block(ctx) && ctx.satisfies_electorates(&steady, false, &BTreeSet::new())
}

/// How many standbys a leader needs to serve at all.
fn acks_that_block(ctx: &DecisionContext<'_>) -> usize {
    let settings = &ctx.view.settings;
    if settings.when_short == WhenShort::Block && !ctx.record().has_lease() {
        settings.acks as usize
    } else {
        0
    }
}

/// Ends the stream of a standby whose WAL is damaged, and replaces its copy. Returns true if it must not follow.
pub(super) fn repairs_wal(ctx: &mut DecisionContext<'_>, standby: &Standby) -> bool {
    let is_damaged = has_damaged_wal(ctx.view, ctx.memory.rules);
    if !(is_damaged || ctx.view.volume.suspects_wal) {
        return false;
    }
    if standby.upstream.is_some() || standby.streaming {
        // The true end of the log is only known once the standby acknowledges nothing more.
        ctx.because(Reason::WaitingForEndOfLog);
        ctx.order(ServerAction::Seal { below: ctx.epoch() });
    } else if is_damaged {
        ctx.because(Reason::VolumeFaulty { fault: Fault::WalDamaged });
        let end = ctx.view.promise.damaged_wal_end.or(standby.end);
        let diverged = end.is_none_or(|end| relation(ctx.record(), end) != Relation::InLine);
        repair::replace_copy(ctx, diverged);
    } else {
        ctx.because(Reason::WaitingForEndOfLog);
    }
    true
}

/// Clones a following standby with damaged pages anew, when the cluster can spare it.
pub(super) fn repair_pages(ctx: &mut DecisionContext<'_>) {
    let is_wanted = ctx.view.promise.page_damage.is_some_and(|damage| !damage.clone_failed)
        && ctx.view.volume.has_room
        && ctx.view.volume.fault.is_none()
        && ctx.holds(Rule::DamagedStandbyIsCloned);
    if !is_wanted {
        return;
    }
    if !has_turn(ctx) {
        ctx.out.volume.repair = Some(RepairTurn::Awaited);
        ctx.wait_for(Awaited::RepairTurn);
        return;
    }
    ctx.out.volume.repair = Some(RepairTurn::Taken);
    ctx.because(Reason::VolumeFaulty { fault: Fault::PagesDamaged });
    if repair::is_counted(ctx) {
        ctx.wait_for(Awaited::LeaderWithoutMe);
    } else if repair::clone_source(ctx).is_some() {
        ctx.memory.repair = Some((ctx.epoch(), Repair::ReplaceDamaged));
        ctx.order(ServerAction::Stop { mode: StopMode::Fast });
    }
}

fn has_turn(ctx: &DecisionContext<'_>) -> bool {
    let Some(leader) = ctx.leader_peer().map(|peer| &peer.announcement) else { return false };
    let goes_first = |said: &Announcement| {
        let is_stopped =
            said.volume.fault == Some(Fault::PagesDamaged) && said.condition != Condition::Standby;
        is_stopped
            || said.condition == Condition::Cloning
            || (said.volume.repair.is_some() && said.member.name < ctx.me().name)
    };
    let streaming =
        ctx.active_peers().filter(|said| said.streams_from.as_ref() == Some(&leader.member)).count();
    leader.volume.fault.is_none() && !ctx.active_peers().any(goes_first) && streaming >= acks_that_block(ctx)
}
