//! After the commit of an upgrade: stop the old version, and adopt the converted copy or clone anew (§11).
//!
//! Until a member has both the programs and the data of the recorded system, it neither starts nor seals nor
//! swaps. Timelines have begun anew, so a position of a former system could outrank every valid one.

use std::time::Duration;

use crate::action::{ServerAction, StopMode};
use crate::decide::context::DecisionContext;
use crate::decide::repair;
use crate::decide::standby::RESTART_INTERVAL;
use crate::decision::Reason;
use crate::promise::Bootstrap;
use crate::record::Record;
use crate::rules::{Rule, Rules};
use crate::view::{Postgres, Role, View};
use crate::wait_reasons::Awaited;

use super::{discard, is_abandoned};

/// How long the standbys give the leader's container to restart with the new image.
const TIME_TO_RESTART: Duration = Duration::from_secs(10);

/// The view without what peers say about logs of another system. `None` if there is no such peer.
pub(in crate::decide) fn without_other_systems(view: &View, record: &Record, rules: Rules) -> Option<View> {
    if view.peers.values().all(|peer| peer.announcement.is_of(record)) || !rules.hold(Rule::OneSystem) {
        return None;
    }
    let mut view = view.clone();
    for said in view.peers.values_mut().map(|peer| &mut peer.announcement).filter(|said| !said.is_of(record))
    {
        (said.timeline, said.flushed, said.wal_begins) = (None, None, None);
        (said.report, said.streams_from) = (None, None);
    }
    Some(view)
}

/// Whether it is too early after the commit to suspect the leader.
pub(in crate::decide) fn awaits_first_start(ctx: &mut DecisionContext<'_>) -> bool {
    let until = ctx.epoch_seen_at().after(TIME_TO_RESTART);
    let waits = ctx.record().is_in_epoch_of_upgrade() && ctx.now < until;
    if waits {
        ctx.wake_at(until);
    }
    waits
}

/// Decides for a member that lacks the programs or the data of the recorded system. Otherwise returns false.
pub(super) fn moves_to_it(ctx: &mut DecisionContext<'_>) -> bool {
    let (view, record) = (ctx.view, ctx.record());
    let Some(upgraded) = &record.upgraded else { return false };
    let converted = view.upgrade.converted_to().filter(|system| record.system_identifier == Some(*system));
    let has_former_data = view.promise.bootstrap == Bootstrap::Member
        && view.promise.system_identifier.is_some_and(|system| record.is_former_system(system));
    let has_former_programs = view.upgrade.major.is_some_and(|major| major < upgraded.major);
    let has_arrived = converted.is_none() && !has_former_data && !has_former_programs;
    let has_committed = record.is_in_epoch_of_upgrade() && record.names(ctx.me());
    if has_arrived || (!ctx.holds(Rule::OneSystem) && has_former_programs && !has_committed) {
        return false;
    }
    // The commit's own token must start nothing.
    ctx.memory.won = None;
    let is_held = view.role == Role::Shadow && view.held && has_former_data && !view.promise.rewinding;
    match &view.postgres {
        Postgres::Busy { with } => ctx.because(Reason::PostgresBusy { with: with.clone() }),
        _ if is_held && !view.terminating => keep_held_shadow(ctx, has_former_programs),
        Postgres::Stopped(_) | Postgres::Absent if view.terminating => ctx.wait_for(Awaited::EndOfPod),
        Postgres::Stopped(_) | Postgres::Absent => match converted {
            _ if view.upgrade.major != Some(upgraded.major) => ctx.wait_for(Awaited::NewImage),
            Some(system) => adopt(ctx, system, upgraded.major),
            None => replace_unconverted(ctx),
        },
        _ => stop_old_version(ctx, upgraded.major),
    }
    true
}

/// Keeps a held shadow readable. It releases nothing more, because the record has forgotten the old forks.
fn keep_held_shadow(ctx: &mut DecisionContext<'_>, can_start: bool) {
    ctx.wait_for(Awaited::EndOfHold);
    if can_start && matches!(ctx.view.postgres, Postgres::Stopped(_)) {
        ctx.order_paced(RESTART_INTERVAL, ServerAction::StartStandby);
    }
}

/// A server that is not known to be a standby may be a deposed primary, and is fenced.
fn stop_old_version(ctx: &mut DecisionContext<'_>, major: u16) {
    ctx.because(Reason::Upgrading { major });
    let mode = if ctx.memory.was_primary == Some(false) { StopMode::Fast } else { StopMode::Immediate };
    if matches!(ctx.view.postgres, Postgres::Primary(_) | Postgres::Standby(_)) {
        ctx.order(ServerAction::Stop { mode });
    } else {
        ctx.order_paced(RESTART_INTERVAL, ServerAction::Stop { mode });
    }
}

/// The commit is stored first, so that a lost record is never restored without it.
fn adopt(ctx: &mut DecisionContext<'_>, system_identifier: u64, major: u16) {
    ctx.because(Reason::Upgrading { major });
    let stored = ctx.view.promise.last_record.as_ref();
    if stored.is_some_and(|stored| stored.system_identifier == Some(system_identifier)) {
        ctx.order(ServerAction::Adopt { system_identifier });
    }
}

/// The copy stays until the new system has a committed epoch, unless that epoch waits for this very member.
fn replace_unconverted(ctx: &mut DecisionContext<'_>) {
    ctx.wait_for(Awaited::CloneAfterUpgrade);
    match ctx.view.upgrade.converted_to() {
        Some(system) if is_abandoned(ctx, system) => discard(ctx),
        None if ctx.record().is_standby_site() => crate::decide::site::restore_copy(ctx),
        None if repair::may_clone_from_leader_alone(ctx) => repair::replace_former_system(ctx),
        _ => {}
    }
}
