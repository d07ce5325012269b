//! Decides what one agent does next, from its view (all that it knows now) and its memory of earlier calls.
//!
//! There is no state machine: each call evaluates the whole view again. A long-running action appears in the
//! view as [`Postgres::Busy`]. The rules depend mainly on whether the record names this member as the leader.
//!
//! A member acts as the leader only if the record names its current life. A member never discards data that
//! may be the last copy. The simulator `matriarch-sim` checks these two properties under thousands of faults.

mod asynchronous;
mod bootstrap;
#[cfg(any(test, feature = "switchable-rules"))]
mod broken_rules;
mod campaign;
mod context;
mod decoding;
mod divergence;
mod electorate_change;
mod faulty_volume;
mod fencing;
mod forced_promotion;
mod leader;
mod lone_commits;
mod new_term;
mod passive;
mod placement;
mod recorded_leader;
mod repair;
mod shadow;
mod shortened_log;
mod site;
mod standby;
mod suspicion;
mod switchover;
mod upgrade;
mod upstream;
mod votes;

#[cfg(test)]
mod tests;

use crate::action::{ServerAction, StopMode};
use crate::announcement::Announcement;
use crate::decision::{Decision, Reason};
use crate::memory::{Memory, Reported};
use crate::record::{Record, is_older};
use crate::rules::Rule;
use crate::types::{Epoch, Instant};
use crate::view::{Postgres, RecordView, View};
use crate::wait_reasons::Awaited;

use context::{DecisionContext, Snapshot};

pub use context::names_for;
pub(crate) use decoding::with_failover;
pub use recorded_leader::MAX_SEAL_PATIENCE;
pub(crate) use site::{SiteMemory, site_news};
pub(crate) use switchover::is_request_due;
pub use switchover::{PROXY_QUIET_TIMEOUT, lags_for_switchover};

/// Decides what to do now. Most decisions contain no action, only the reason for doing nothing.
pub fn decide(memory: &mut Memory, view: &View, now: Instant) -> Decision {
    let staying = switchover::without_leave_request_until_checkpointed(view);
    let mut decision = decide_on(memory, staying.as_ref().unwrap_or(view), now);
    if staying.is_some() {
        decision.because.push(Reason::Waiting { what: Awaited::Checkpoints });
        decision.writes_checkpoints = true;
    }
    decision.volume = faulty_volume::news(memory, view, decision.volume.repair);
    decision
}

fn decide_on(memory: &mut Memory, view: &View, now: Instant) -> Decision {
    let mut out = Decision::default();
    let newest_known = newest_known(memory, view);
    match &view.record {
        RecordView::Known { record, version, confirmed_at, .. } => {
            if let Some(why) = tampered(memory, record, newest_known.as_ref()) {
                out.because.push(Reason::RecordTampered { why });
                without_record(memory, view, now, &mut out, newest_known);
            } else if let Some(why) = heard_of_newer(memory, view, record) {
                out.because.push(Reason::RecordUnknown { why });
                let snapshot = Snapshot { record, version: None, confirmed_at: None };
                with_record(memory, view, now, &mut out, snapshot);
                memory.record = Some(Record::clone(record));
            } else {
                let snapshot = Snapshot { record, version: Some(version), confirmed_at: Some(*confirmed_at) };
                with_record(memory, view, now, &mut out, snapshot);
                memory.record = Some(Record::clone(record));
            }
        }
        RecordView::Unknown { why } => {
            out.because.push(Reason::RecordUnknown { why: why.clone() });
            without_record(memory, view, now, &mut out, newest_known);
        }
        RecordView::Missing => {
            out.because.push(Reason::RecordMissing);
            without_record(memory, view, now, &mut out, newest_known);
        }
        RecordView::Tampered { why } => {
            out.because.push(Reason::RecordTampered { why: why.clone() });
            without_record(memory, view, now, &mut out, newest_known);
        }
    }
    out.wants_clone_since = memory.wants_clone_since;
    out
}

/// The newest record that this member has ever seen, from memory or from its promise.
pub(crate) fn newest_known(memory: &Memory, view: &View) -> Option<Record> {
    let kept = view.promise.last_record.as_ref();
    let seen = memory.record.as_ref();
    match (kept, seen) {
        (Some(kept), Some(seen)) => Some(if seen.is_older_than(kept) { kept } else { seen }.clone()),
        (one, other) => one.or(other).cloned(),
    }
}

/// Returns a reason if `record` cannot be trusted, because the Lease was restored from a backup or edited by
/// hand. Versions of the record compare by epoch, then by generation (a write counter). There are two signs
/// of tampering (§2, K20):
/// - This member has seen a newer version than `record`.
/// - This member has seen the same version with different content.
fn tampered(memory: &Memory, record: &Record, newest_known: Option<&Record>) -> Option<String> {
    let known = newest_known?;
    let rules = &memory.rules;
    if rules.hold(Rule::NewestRecord) && record.epoch < known.epoch {
        return Some(format!("epoch {} is older than one that was seen before", record.epoch));
    }
    if !rules.hold(Rule::NewestGeneration) {
        return None;
    }
    let (epoch, generation) = (record.epoch, record.generation);
    if epoch == known.epoch && record.is_older_than(known) {
        return Some(format!("write {generation} of epoch {epoch} is older than one that was seen before"));
    }
    record.contradicts(known).then(|| format!("write {generation} of epoch {epoch} has changed since"))
}

/// Returns a message if a peer has seen a newer version than `record`. Decisions that need the newest record
/// must then wait. The next read normally ends the wait, unless the Lease was restored from a backup.
fn heard_of_newer(memory: &Memory, view: &View, record: &Record) -> Option<String> {
    if !memory.rules.hold(Rule::HeardGeneration) {
        return None;
    }
    let read = (record.epoch, record.generation);
    let heard = |said: &Announcement| (said.record_epoch, said.record_generation);
    let newer =
        view.peers.values().map(|peer| &peer.announcement).find(|said| is_older(read, heard(said)))?;
    Some(format!(
        "{} has seen write {} of epoch {}",
        newer.member, newer.record_generation, newer.record_epoch
    ))
}

/// Decides what to do while the record cannot be read or trusted. No member becomes the leader. An existing
/// leader continues as long as its peers confirm its announcements. A standby keeps following (§2).
fn without_record(
    memory: &mut Memory,
    view: &View,
    now: Instant,
    out: &mut Decision,
    newest_known: Option<Record>,
) {
    if let Some(record) = newest_known.filter(|record| record.phase.has_data()) {
        let snapshot = Snapshot { record: &record, version: None, confirmed_at: None };
        with_record(memory, view, now, out, snapshot);
    } else if matches!(view.postgres, Postgres::Primary(_)) {
        out.actions.push(ServerAction::Stop { mode: StopMode::Immediate }.into());
    }
}

fn with_record(memory: &mut Memory, view: &View, now: Instant, out: &mut Decision, snapshot: Snapshot<'_>) {
    let comparable = upgrade::without_other_systems(view, snapshot.record, memory.rules);
    let view = comparable.as_ref().unwrap_or(view);
    let mut ctx = DecisionContext { memory, view, now, snapshot, out };
    observe(&mut ctx);
    if !snapshot.record.phase.has_data() {
        bootstrap::initialise_cluster(&mut ctx);
        return;
    }
    if !upgrade::overrides_role(&mut ctx) && !site::overrides_role(&mut ctx) {
        decide_by_role(&mut ctx);
        upgrade::work_when_idle(&mut ctx);
    }
}

fn decide_by_role(ctx: &mut DecisionContext<'_>) {
    let (view, snapshot) = (ctx.view, ctx.snapshot);
    if let (Some(ours), Some(theirs)) = (view.promise.system_identifier, snapshot.record.system_identifier)
        && ours != theirs
        && ctx.holds(Rule::OneSystem)
        && view.promise.bootstrap != crate::promise::Bootstrap::Unrecorded
    {
        ctx.because(Reason::RecordTampered {
            why: format!("it is of system {theirs}, the data here of system {ours}"),
        });
        if matches!(view.postgres, Postgres::Primary(_)) {
            ctx.order(ServerAction::Stop { mode: StopMode::Immediate });
        }
        return;
    }
    if view.settings.paused && view.settings.leaving.contains(&view.member.name) {
        ctx.because(Reason::Paused);
    }
    if faulty_volume::makes_way(ctx) || fencing::fence_unresponsive_server(ctx) {
        return;
    }
    if ctx.is_passive() {
        passive::decide_as_passive(ctx);
    } else if snapshot.record.names(&view.member) {
        recorded_leader::decide_as_recorded_leader(ctx);
    } else {
        standby::decide_as_standby(ctx);
    }
    switchover::retract_abandoned_route(ctx);
}

/// Updates the memory from the view, for example with the peers' seals and the leader's WAL position.
fn observe(ctx: &mut DecisionContext<'_>) {
    let (view, now, record) = (ctx.view, ctx.now, ctx.record());
    match &view.postgres {
        Postgres::Primary(_) => ctx.memory.was_primary = Some(true),
        Postgres::Unknown { .. } | Postgres::Starting => {}
        _ => ctx.memory.was_primary = Some(false),
    }
    if matches!(view.postgres, Postgres::Primary(_) | Postgres::Standby(_)) {
        (ctx.memory.starting_primary, ctx.memory.start_failed) = (None, false);
    }
    ctx.memory.first_decision_at.get_or_insert(now);
    ctx.memory.decision_count += 1;
    if ctx.memory.epoch_seen.is_none_or(|(epoch, _)| epoch != record.epoch) {
        ctx.memory.epoch_seen = Some((record.epoch, now));
        ctx.memory.leader_alive_at = Some(now);
        ctx.memory.satisfied_since = None;
        ctx.memory.could_win_since = None;
        ctx.memory.switchover_since = None;
        if ctx.memory.repair.is_some_and(|(epoch, _)| epoch != record.epoch) {
            ctx.memory.repair = None;
        }
    }
    // A write that this member has missed may have cancelled one switchover before the next was announced.
    let generation_seen = std::mem::replace(&mut ctx.memory.generation_seen, record.generation);
    let has_missed_write = record.generation.saturating_sub(generation_seen) > 1;
    if (record.handover.is_none() || has_missed_write) && !record.names(&view.member) {
        ctx.memory.switchover_since = None;
    }
    if record.handover.is_some() {
        ctx.memory.switchover_since.get_or_insert(now);
    }
    if view.terminating && ctx.memory.terminating_since.is_none() {
        ctx.memory.terminating_since = Some(now);
    }
    asynchronous::observe_lease(ctx);
    decoding::observe_own_stream(ctx);
    upgrade::observe(ctx);
    for peer in view.peers.values() {
        let said = &peer.announcement;
        if let Some(report) = &said.report {
            let newer = ctx
                .memory
                .reports
                .get(&said.member)
                .is_none_or(|known| known.report.sealed_below <= report.sealed_below);
            if newer {
                let reported = Reported {
                    report: report.clone(),
                    system_identifier: said.system_identifier,
                    boot: said.boot,
                    released: said.released.then_some(said.record_epoch),
                    older_life: said.older_life && ctx.holds(Rule::DoubtOlderLives),
                    unproven: said.volume.unproven,
                };
                ctx.memory.reports.insert(said.member.clone(), reported);
            }
        }
        if let (Some(epoch), Some(flushed)) = (said.leads, said.flushed)
            && epoch == record.epoch
            && record.names(&said.member)
        {
            ctx.memory.leader_flushed = Some((epoch, flushed));
        }
        if said.leads.is_some_and(|epoch| epoch >= record.epoch) {
            ctx.memory.heard_leading = ctx.memory.heard_leading.max(Some(peer.heard_at));
        }
    }
    shortened_log::observe_proof(ctx);
    let oldest = if ctx.holds(Rule::FreshSeals) { record.epoch } else { Epoch(0) };
    ctx.memory.reports.retain(|_, known| known.report.sealed_below > oldest);
    let sealed = view.promise.sealed_below;
    if sealed > record.epoch {
        if ctx.memory.sealed_since.is_none_or(|(below, _)| below != sealed) {
            ctx.memory.sealed_since = Some((sealed, now));
        }
    } else {
        ctx.memory.sealed_since = None;
    }
}
